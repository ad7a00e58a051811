//! `pinionctl range`, `job` and `keyviz` against a real server.

use std::process::Command;
use std::time::Duration;

use pinion_tools::client::Client;
use pinion_tools::cluster::survey::within;
use pinion_tools::process::{Server, free_port};

use crate::{built, oracle};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn ranges_are_split_merged_and_drawn() {
    let Some(program) = built::program("pinion") else { return };
    let (dir, port) = (oracle::fresh_dir("ranges"), free_port().expect("a port is free"));
    let arguments = ["--memory", "128MiB", "--groups", "1"].map(str::to_owned).to_vec();
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let mut running = server.start(&pinion_runtime::pin::available()[0].to_string()).expect("it starts");
    running.wait_until_ready(TIMEOUT).expect("it serves");
    let address = format!("127.0.0.1:{port}");
    // The output with single blanks between its words, as an error if the command fails.
    let ask = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        command.current_dir(&dir).args(line.split(' ')).args(["--address", &address]);
        let output = command.output().expect("it runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        if output.status.success() { Ok(said) } else { Err(said) }
    };
    let says = |line: &str, expected: &str| {
        let said = ask(line).unwrap_or_else(|why| format!("failed: {why}"));
        assert!(
            said.contains(expected) && said.starts_with("failed") == expected.starts_with("failed"),
            "{line}: {said}"
        );
    };
    let mut client = Client::connect(&address, TIMEOUT).expect("it listens");
    // Its slot is 12182, so its range is the larger one in the merge.
    client.call(&[b"SET", b"{foo}<&>", &[b'v'; 100_000]]).expect("it answers");

    says("job list", "no jobs");
    says("range split 4000", "job 2: split at slot 4000, slots 4000-16383 from group 16 to 17");
    says("range split 8000", "job 3 is done");
    says("range merge 8000", "slots 4000-7999 from group 17 to 18");
    let ranges: serde_json::Value =
        serde_json::from_str(&ask("range list --json").expect("it lists")).expect("JSON");
    let fields = |at: usize| ["first_slot", "last_slot", "group"].map(|name| ranges[at][name].as_u64());
    assert_eq!([0, 1, 2].map(fields), [[0, 3_999, 16].map(Some), [4_000, 16_383, 18].map(Some), [None; 3]]);
    says("range list", "4000-16383 18");
    says("job list", "4 done merge at slot 8000");

    says("range split 4000", "failed: pinionctl: a range begins at slot 4000 already");
    says("range merge 8000", "failed: pinionctl: no range begins at slot 8000");
    says("range split 16384", "failed: error: invalid value '16384'");
    says("range move 1", "failed: error: the following required arguments");
    says("range move 1 --core 1", &format!("failed: pinionctl: {address} has no core 1"));
    says("range move 1 --core 0", "group 16 runs on core 0");
    says("job abandon 4", "failed: pinionctl: job 4 is not running");

    // Group 17 is gone, so the ids are no longer consecutive.
    let is_gone = |why: &String| why.contains("there is no group 17");
    let transfer =
        || ask("group transfer 17 any --seconds 0").err().filter(is_gone).ok_or("it exists".to_owned());
    // A group without slots stays for 30 seconds.
    within(30 + TIMEOUT.as_secs(), transfer).expect("group 17 retires");
    says("cluster status", "all groups are healthy");
    says("group transfer 18 any", "group 18 is led by");
    ["status", "storage"].into_iter().for_each(|line| says(line, ""));

    let has_key = |text: &String| text.contains("12182 \"{foo}<&>\"");
    within(TIMEOUT.as_secs(), || {
        Some(ask("keyviz --svg load.svg")?).filter(has_key).ok_or("no key".to_owned())
    })
    .expect("the key is listed");
    let svg = std::fs::read_to_string(dir.join("load.svg")).expect("it was written");
    assert!(svg.contains("{foo}&lt;&amp;&gt;"), "{svg}");
    says("keyviz --svg gone/load.svg", "failed: pinionctl: cannot write gone/load.svg");
    drop(running);
    std::fs::remove_dir_all(dir).expect("it can be removed");
}
