//! A group that writes little, in one log with a group that writes much.

use pinion_io::disk::OpKind;
use pinion_testkit::disk::{Fault, Rule};

use super::*;

const SMALL: GroupId = GroupId(17);
const RETAINED_BYTES: u64 = 1 << 20;

fn options() -> SimOptions {
    let mut options = SimOptions::small(2, 1);
    options.groups_options.wal.retained_bytes_max = RETAINED_BYTES;
    options.rows.dirty_bytes_seal = 256 << 10;
    options
}

/// Writes one row of the small group, and then more than the log keeps. Answers how often the small one was flushed so far.
fn round(node: &mut SimNode, number: u32) -> u64 {
    assert_eq!(write_to(node, SMALL, 1, &[(&format!("{{a}}{number}"), "v")]), ok());
    let value = "x".repeat(7_000);
    for _ in 0..RETAINED_BYTES / 7_000 {
        assert_eq!(write(node, 2, &[("b", &value)]), ok());
        assert!(node.cores()[0].log().retained_bytes() <= RETAINED_BYTES * 3 / 2);
    }
    node.cores()[0].machine(SMALL).expect("it lives here").tree().metrics().work.flushes
}

/// D1: its entries are copied forward until that has cost as much as a flush, and a start finds them.
#[test]
fn a_small_group_is_not_flushed_in_every_round_of_the_log() {
    let mut node = start(SimDisk::new(1, Faults::default()), options());
    let mut flushes = Vec::new();
    for number in 0..12 {
        flushes.push(round(&mut node, number));
        let image = node.disk_mut().crashed(Pattern::Nothing, 1);
        let mut again = start(SimDisk::from_image(image, 2, Faults::default()), options());
        (0..=number).for_each(|key| assert_eq!(ask_of(&mut again, SMALL, &format!("{{a}}{key}")), bulk("v")));
    }
    assert!(flushes[1] == 0 && (1..=3).contains(&flushes[11]), "{flushes:?}");
}

#[test]
fn a_small_group_whose_entries_cannot_be_read_is_flushed() {
    let mut node = start(SimDisk::new(1, Faults::default()), options());
    let (kind, path_part) = (Some(OpKind::Read), "segment".to_owned());
    let rule = Rule { kind, path_part, nth: 1, for_ever: true, fault: Fault::Error(5) };
    node.disk_mut().set_faults(Faults { rules: vec![rule], ..Faults::default() });
    assert_eq!(round(&mut node, 0), 1);
}
