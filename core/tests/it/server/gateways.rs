//! Authentication, threads and connection limits of the gateways of the real server.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::admin::{admin_of, get, path};
use super::gateway_memory::{create_table, ok, operation};
use super::listen_sockets::free_port;
use super::process::{Scratch, Server, outcome, pinion};

pub(super) fn address_of(server: &Server, gateway: &str) -> SocketAddr {
    let (_, rest) = server.said.split_once(&format!("{gateway} gateway on http://")).expect("it says where");
    rest.split_whitespace().next().and_then(|at| at.parse().ok()).expect("an address")
}

/// The status line and the rest of the response to ListTables.
pub(super) fn list_tables(server: &Server, headers: &str) -> (String, String) {
    let address = address_of(server, "dynamodb");
    let fixed = "X-Amz-Target: DynamoDB_20120810.ListTables\r\nContent-Type: application/x-amz-json-1.0\r\nConnection: close";
    get(address, &format!("POST / HTTP/1.1\r\n{headers}\r\n{fixed}\r\nContent-Length: 2\r\n\r\n{{}}"))
}

/// O6
#[test]
fn a_gateway_takes_any_credentials_only_on_loopback_without_a_password() {
    let scratch = Scratch::new("gateway");
    let cpu = super::cpus(1).expect("a CPU");
    let flags = ["--cores", &cpu, "--memory", "128MiB", "--dynamodb-port", "0", "--admin-port", "0"];
    let (code, text) = outcome(pinion(&scratch).args(flags).args(["--gateway-bind", "0.0.0.0"]));
    assert!(code != Some(0) && text.contains("access-keys-file"), "{text}");

    let (server, local) = (Server::start(&scratch, &flags), "Host: localhost:1\r\nAuthorization: any");
    let (status, text) = list_tables(&server, local);
    assert!(status.contains("200") && text.contains("\"TableNames\":[]"), "{status} {text}");
    for headers in ["Host: localhost", "Host: rebound.example\r\nAuthorization: any"] {
        assert!(list_tables(&server, headers).0.contains(" 40"), "{headers}");
    }
    let counted =
        "pinion_gateway_responses_total{gateway=\"dynamodb\",operation=\"ListTables\",status=\"2xx\"} 1\n";
    assert!(path(admin_of(&server), "/metrics").1.contains(counted));
    assert_eq!(server.connect().ask(&["CONFIG", "SET", "requirepass", "secret"]), "OK");
    assert!(list_tables(&server, local).0.contains(" 40"));
}

#[test]
fn the_threads_of_a_gateway_share_its_connections_and_data() {
    let (scratch, cpu) = (Scratch::new("gateway-threads"), super::cpus(1).expect("a CPU"));
    let server = Server::start(&scratch, &["--cores", &cpu, "--sqs-port", "0", "--gateway-threads", "3"]);
    let address = address_of(&server, "sqs");
    let ask = |action: &str| {
        let body = format!("Action={action}");
        let head = "POST / HTTP/1.1\r\nHost: localhost\r\nAuthorization: any\r\nConnection: close\r\n\
            Content-Type: application/x-www-form-urlencoded";
        let (status, text) = get(address, &format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
        assert!(status.contains(" 200 "), "{status} {text}");
        text
    };
    let writes_by_thread = || {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).expect("it runs");
        let read =
            |task: &std::path::Path, name| std::fs::read_to_string(task.join(name)).unwrap_or_default();
        let tasks =
            tasks.map(|task| task.expect("it runs").path()).filter(|task| read(task, "comm") == "sqs\n");
        let written =
            |io: String| io.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok());
        Vec::from_iter(tasks.map(|task| written(read(&task, "io")).expect("the kernel counts writes")))
    };
    ask("CreateQueue&QueueName=q");
    for _ in 0..3 {
        let received = std::thread::scope(|scope| {
            let receiver = scope.spawn(|| ask("ReceiveMessage&QueueUrl=q&WaitTimeSeconds=20"));
            ask("SendMessage&QueueUrl=q&MessageBody=hello");
            receiver.join().expect("it is answered")
        });
        assert!(received.contains("<Body>hello</Body>"), "{received}");
    }
    let written = writes_by_thread();
    assert!(written.len() == 3 && written.iter().all(|bytes| *bytes > 500), "{written:?}");
}

#[test]
fn the_threads_of_a_gateway_take_turns_on_a_hot_item_and_leave_room_for_other_clients() {
    let (scratch, cpu) = (Scratch::new("gateway-turns"), super::cpus(1).expect("a CPU"));
    let flags = ["--cores", &cpu, "--dynamodb-port", "0", "--gateway-threads", "4", "--maxclients", "256"];
    let server = Server::start(&scratch, &flags);
    let address = address_of(&server, "dynamodb");
    create_table(address);
    let add = r#"{"TableName":"tab","Key":{"p":{"N":"0"}},"UpdateExpression":"ADD n :a",
        "ExpressionAttributeValues":{":a":{"N":"1"}}}"#;
    // Each of these items needs a link of its own.
    let put =
        |key| format!(r#"{{"PutRequest":{{"Item":{{"p":{{"N":"{key}"}},"v":{{"S":"{:3000}"}}}}}}}}"#, "");
    let batch = format!(r#"{{"RequestItems":{{"tab":[{}]}}}}"#, Vec::from_iter((1..26).map(put)).join(","));
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                assert!(!ok(address, &operation("BatchWriteItem", &batch)).contains("PutRequest"));
                (0..10).for_each(|_| drop(ok(address, &operation("UpdateItem", add))));
            });
        }
    });
    let item = ok(address, &operation("GetItem", r#"{"TableName":"tab","Key":{"p":{"N":"0"}}}"#));
    assert!(item.contains(r#"{"N":"160"}"#), "{item}");
    let mut clients = Vec::from_iter((0..180).map(|_| server.connect()));
    assert!(clients.iter_mut().all(|client| client.ask(&["PING"]) == "PONG"));
    let errors = clients[0].ask(&["INFO", "errorstats"]);
    assert!(errors.contains("Errorstats") && !errors.contains("CONFLICT"), "{errors}");
}

fn start_with_open_files(scratch: &Scratch, limit: usize, flags: &str) -> Server {
    let (plain, mut limited) = (pinion(scratch), Command::new("sh"));
    limited
        .args(["-c", &format!(r#"ulimit -n {limit} && exec "$0" "$@""#)])
        .arg(plain.get_program())
        .args(plain.get_args());
    limited.args(["--port", "0", "--cores", &super::cpus(1).expect("a CPU"), "--memory", "128MiB"]);
    limited.args(flags.split_whitespace());
    limited.current_dir(scratch.path()).env_clear().stdout(Stdio::piped()).stderr(Stdio::piped());
    Server::spawn(&mut limited)
}

/// Sends a request, waits for the first byte of its answer, and keeps the connection open.
fn ask_and_stay(address: SocketAddr, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    stream.write_all(request).expect("it reads");
    stream.read_exact(&mut [0]).expect("it answers");
    stream
}

#[test]
fn a_low_open_file_limit_is_divided_by_port_and_lowers_the_threads() {
    let scratch = Scratch::new("gateway-shares");
    let flags = "--dynamodb-port 0 --s3-port 0 --sqs-port 0 --grpc-port 0 --gateway-threads 8";
    let server = start_with_open_files(&scratch, 1024, flags);
    for warning in ["gateway-threads is lowered to 1 for the sqs gateway", "Raise memory to 256MiB"] {
        assert!(server.said.contains(warning), "{}", server.said);
    }
    let list = b"GET / HTTP/1.1\r\nHost: localhost\r\nAuthorization: any\r\n\r\n";
    let _answered = Vec::from_iter((0..30).map(|_| ask_and_stay(address_of(&server, "s3"), list)));
}

#[test]
fn idle_connections_of_other_nodes_do_not_fill_the_s3_peer_port() {
    let (scratch, node, port) =
        (Scratch::new("gateway-peers"), format!("127.0.0.1:{}", free_port()), free_port());
    let flags =
        format!("--s3-port 0 --s3-peer-port {port} --nodes {node} --node {node} --cluster-name peers");
    let _server = start_with_open_files(&scratch, 512, &flags);
    let (address, empty_call) = (format!("127.0.0.1:{port}").parse().expect("an address"), [0; 8]);
    let _answered = Vec::from_iter((0..100).map(|_| ask_and_stay(address, &empty_call)));
}

#[test]
fn idle_connections_of_a_gateway_leave_descriptors_for_the_data() {
    let scratch = Scratch::new("gateway-descriptors");
    let server = start_with_open_files(&scratch, 256, "--dynamodb-port 0");
    let (address, mut client) = (address_of(&server, "dynamodb"), server.connect());
    assert_eq!(client.ask(&["PING"]), "PONG");
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok();
    let idle = Vec::from_iter((0..400).map_while(connect));
    assert_eq!(client.ask(&["SET", "k", "v"]), "OK");
    let open = std::fs::read_dir(format!("/proc/{}/fd", server.process_id())).expect("it runs").count();
    assert!(idle.len() > 100 && open < 160, "{} connections, {open} descriptors", idle.len());
    drop(idle);
    ok(address, &operation("ListTables", "{}"));
}
