//! Orders CPUs by how well they suit the cores of a server that cannot use all of them.
//!
//! Whole physical cores come first, because SMT siblings share their execution units. Among these, one NUMA
//! node is filled before the next, because the cores exchange messages through shared memory.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::path::Path;

use super::cgroup::Read;

/// Parses a file in the kernel's list format, such as `0-3,8`. A missing file is an empty list.
fn list(read: Read<'_>, name: &str) -> Vec<RangeInclusive<usize>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    read(&Path::new("/sys/devices/system").join(name))
        .unwrap_or_default()
        .trim()
        .split(',')
        .filter_map(range)
        .collect()
}

/// Takes ascending CPUs, and returns them with the best first.
pub(super) fn preferred(cpus: &[usize], read: Read<'_>) -> Vec<usize> {
    let usable = |name: String| {
        let ranges = list(read, &name);
        Vec::from_iter(cpus.iter().copied().filter(|cpu| ranges.iter().any(|range| range.contains(cpu))))
    };
    let online = list(read, "node/online").into_iter().flatten();
    let mut nodes = Vec::from_iter(online.map(|node| usable(format!("node/node{node}/cpulist"))));
    nodes.sort_by_key(|node| Reverse(node.len()));
    let mut ranked = Vec::from_iter(cpus.iter().map(|&cpu| {
        let siblings = usable(format!("cpu/cpu{cpu}/topology/thread_siblings_list"));
        (
            siblings.partition_point(|&other| other < cpu),
            nodes.iter().position(|node| node.contains(&cpu)),
            cpu,
        )
    }));
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., cpu)| cpu).collect()
}
