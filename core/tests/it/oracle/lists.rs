//! Checks of lists beyond single replies: their whole content, and their reported size.

use pinion_server_testkit::NodeOptions;

use super::simulated::Simulated;
use super::wire::{Peer, Value};

pub(super) fn compare(pair: &mut [&mut dyn Peer; 2], key: &[u8]) -> Result<(), String> {
    let request = [b"lrange", key, b"0", b"-1"].map(Vec::from);
    let [left, right] = pair.each_mut().map(|peer| peer.ask(&request));
    if left != right {
        return Err(format!("the list '{}' is {left:?} and {right:?}", key.escape_ascii()));
    }
    Ok(())
}

#[test]
fn memory_usage_of_a_large_list_is_near_its_bytes() {
    let mut node = Simulated::start(&NodeOptions::small(1, 1, 1));
    let mut push = ["rpush", "list"].map(Vec::from).to_vec();
    push.resize(2 + 5_000, b"nine more".to_vec());
    node.ask(&push);
    let usage = node.ask(&["memory", "usage", "list"].map(Vec::from));
    assert!(matches!(usage, Value::Int(50_000..55_000)), "{usage:?}");
}
