//! Authentication and access rights at the gateways of the real server.

use std::net::SocketAddr;

use super::admin::{admin_of, get, path};
use super::process::{Scratch, Server, outcome, pinion};

/// The status line and the rest of the response to ListTables.
pub(super) fn list_tables(server: &Server, headers: &str) -> (String, String) {
    let (_, rest) = server.said.split_once("dynamodb gateway on http://").expect("it says where");
    let address: SocketAddr =
        rest.split_whitespace().next().and_then(|at| at.parse().ok()).expect("an address");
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
    let (_, rest) = server.said.split_once("sqs gateway on http://").expect("it says where");
    let address = rest.split_whitespace().next().and_then(|at| at.parse().ok()).expect("an address");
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
