//! `pinionctl locks`: lists the old locks of transactions on all nodes, with their owners.

use clap::Args;
use pinion_protocol::handshake::member_id;
use pinion_protocol::resp::reply::Value;

use crate::cluster::survey::{Contact, Member};

/// Whom to ask, and which locks to list.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Whom to ask
    #[command(flatten)]
    pub contact: Contact,
    /// List only locks that are at least this many milliseconds old
    #[arg(long, default_value_t = 1_000, value_name = "MS")]
    pub older_than: u64,
}

/// Returns one line for each lock, and whether every node has answered.
///
/// # Errors
/// Why the first node cannot be asked.
pub fn run(Options { contact, older_than }: &Options) -> Result<(String, bool), String> {
    let (members, mut lines, mut is_complete) = (contact.survey()?.members, Vec::new(), true);
    for member in &members {
        match member.silence.clone().map_or_else(|| ask(contact, &member.address), Err) {
            Ok(text) => lines.extend(text.lines().filter_map(|line| describe(line, *older_than, &members))),
            Err(why) => {
                is_complete = false;
                lines.push(format!("node {:012x} did not answer: {why}", member.id));
            }
        }
    }
    if lines.is_empty() {
        lines.push(format!("no lock is older than {older_than} ms"));
    }
    Ok((lines.join("\n"), is_complete))
}

fn ask(contact: &Contact, address: &str) -> Result<String, String> {
    match contact.login.connect(address)?.call(&[b"PINION", b"LOCKS"]).map_err(|error| error.to_string())? {
        Value::Bulk(Some(text)) => Ok(String::from_utf8_lossy(&text).into_owned()),
        other => Err(format!("PINION LOCKS was answered with {other:?}: upgrade that node")),
    }
}

/// Adds the address of the owner to a line of PINION LOCKS. `None` if the lock is too young.
fn describe(line: &str, older_than: u64, members: &[Member]) -> Option<String> {
    let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
    let owner = members.iter().find(|member| field("owner=").and_then(member_id) == Some(member.id));
    let address = owner.map_or("", |owner| &owner.address);
    (field("age_ms=")?.parse::<u64>().ok()? >= older_than).then(|| format!("{line} owner_address={address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_locks_are_listed_with_the_address_of_their_owner() {
        let members = [Member { id: 0xab, address: "127.0.0.1:7001".to_owned(), ..Member::default() }];
        let line = "age_ms=1500 group=16 state=prepared owner=0000000000ab";
        assert_eq!(describe(line, 1_500, &members), Some(format!("{line} owner_address=127.0.0.1:7001")));
        assert_eq!(describe(line, 1_501, &members), None);
    }
}
