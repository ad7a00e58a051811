//! Compares the whole content of a list.

use super::wire::Peer;

pub(super) fn compare(pair: &mut [&mut dyn Peer; 2], key: &[u8]) -> Result<(), String> {
    let request = [b"lrange", key, b"0", b"-1"].map(Vec::from);
    let [left, right] = pair.each_mut().map(|peer| peer.ask(&request));
    if left != right {
        return Err(format!("the list '{}' is {left:?} and {right:?}", key.escape_ascii()));
    }
    Ok(())
}
