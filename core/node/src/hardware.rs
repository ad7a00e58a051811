//! What this process may use of the machine.

use std::path::Path;

use pinion_config::{Hardware, Resources};
use pinion_metrics::vitals::Facts;
use pinion_runtime::pin;
use rustix::process::{Resource, getrlimit};

use super::{Supervisor, cgroup, topology};

/// The CPUs of the affinity mask, and the tightest limit on memory.
#[must_use]
pub fn look() -> Hardware {
    Hardware { cpus: pin::available(), ..resources().hardware }
}

/// All limits of the machine, the control groups and the process.
#[must_use]
pub fn resources() -> Resources {
    let address_space =
        [Resource::As, Resource::Data].into_iter().filter_map(|of| getrlimit(of).current).min();
    Resources {
        permitted_cpus: pin::permitted(),
        ..combine(&pin::available(), address_space, &|path| std::fs::read_to_string(path).ok())
    }
}

/// What INFO says about the process and its machine.
pub(crate) fn facts(config_file: Option<&Path>) -> Facts {
    Facts {
        executable: std::env::current_exe().unwrap_or_default(),
        config_file: config_file.and_then(|path| std::path::absolute(path).ok()).unwrap_or_default(),
        is_supervised: Supervisor::of_environment().is_present(),
        machine_bytes: total_bytes(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
    }
}

fn combine(cpus: &[usize], address_space_bytes: Option<u64>, read: cgroup::Read<'_>) -> Resources {
    let group = cgroup::limits(read);
    let machine = total_bytes(&read(Path::new("/proc/meminfo")).unwrap_or_default());
    let mut resources =
        Resources::from(Hardware { cpus: topology::preferred(cpus, read), memory_bytes: machine });
    for (limit, name) in [
        (group.memory_bytes, "the cgroup's memory limit"),
        (address_space_bytes, "the address space limit (ulimit -v, ulimit -d)"),
    ] {
        if let Some(bytes) = limit.filter(|&bytes| bytes < resources.hardware.memory_bytes) {
            (resources.hardware.memory_bytes, resources.memory_limit) = (bytes, name);
        }
    }
    Resources {
        budget_bytes_max: machine.min(cgroup::own_memory_bytes(read).unwrap_or(u64::MAX)),
        memory_high_bytes: group.memory_high_bytes,
        address_space_bytes,
        cpu_quota: group.cpus,
        ..resources
    }
}

/// The total of `/proc/meminfo`; one gibibyte when it does not say.
fn total_bytes(meminfo: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kibibytes =
        line.and_then(|rest| rest.split_whitespace().next()).and_then(|word| word.parse::<u64>().ok());
    kibibytes.map_or(1 << 30, |kibibytes| kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_has_cpus_and_memory() {
        let hardware = look();
        assert!(!hardware.cpus.is_empty() && hardware.memory_bytes > 64 << 20, "{hardware:?}");
        assert_eq!(total_bytes("MemFree: 5 kB\nMemTotal:   2048 kB\n"), 2 << 20);
    }

    #[test]
    fn default_cores_avoid_smt_siblings_and_then_a_second_numa_node() {
        let adjacent = (["0-3", "4-7"], 1);
        let interleaved = (["0,2,4,6", "1,3,5,7"], 4);
        for ((nodes, sibling_bit), mask, expected) in [
            (adjacent, 0..8, &[0, 2][..]),
            (adjacent, 0..8, &[0, 1, 2, 4, 6]),
            (adjacent, 3..8, &[4, 6]),
            (adjacent, 3..8, &[3, 4, 6]),
            (interleaved, 0..8, &[0, 2]),
            (interleaved, 0..8, &[0, 1, 2, 3]),
            (interleaved, 0..8, &[0, 1, 2, 3, 4, 5, 6, 7]),
            ((["", "unknown"], 0), 0..8, &[0, 1]),
        ] {
            let read = |path: &Path| match path.to_str()?.strip_prefix("/sys/devices/system/")? {
                "node/online" => Some("0-1\n".to_owned()),
                "node/node0/cpulist" => Some(nodes[0].to_owned()),
                "node/node1/cpulist" => Some(nodes[1].to_owned()),
                name => {
                    let cpu = name.strip_prefix("cpu/cpu")?.strip_suffix("/topology/thread_siblings_list")?;
                    Some(format!("{cpu},{}\n", cpu.parse::<usize>().ok()? ^ sibling_bit))
                }
            };
            let budget = expected.len() as u64 * pinion_config::SAFE_MEMORY_BYTES_PER_CORE;
            let resources = combine(&Vec::from_iter(mask), None, &read);
            assert_eq!(resources.default_cpus(Some(budget), &mut Vec::new()), expected, "{nodes:?}");
        }
    }

    #[test]
    fn the_tightest_memory_limit_is_chosen_and_named() {
        for (group_gib, address_space_gib, expected_gib, name) in
            [(1_u64, 2, 1, "cgroup"), (4, 2, 2, "ulimit -v"), (64, 32, 16, "machine")]
        {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal: 16777216 kB\n".to_owned()),
                "/proc/self/cgroup" => Some("4:memory:/app\n".to_owned()),
                "/proc/self/mountinfo" => Some("1 0 0:1 / /cg rw - cgroup cgroup rw,memory\n".to_owned()),
                "/cg/app/memory.limit_in_bytes" => Some((group_gib << 30).to_string()),
                _ => None,
            };
            let resources = combine(&[0], Some(address_space_gib << 30), &read);
            assert_eq!(resources.hardware.memory_bytes, expected_gib << 30);
            assert_eq!(resources.budget_bytes_max, 16 << 30);
            assert!(resources.memory_limit.contains(name), "{resources:?}");
        }
    }
}
