//! The memory and CPU limits that cgroup v1 and v2 put on this process.
//!
//! A limit applies to a group and to all groups below it, so every visible ancestor is read.

use std::path::{Path, PathBuf};

/// Reads a file of the kernel. Tests pass a table of files.
pub type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The tightest limits of all groups that contain this process.
#[derive(Debug, PartialEq)]
pub struct Limits {
    /// Above this, the kernel kills the process.
    pub memory_bytes: Option<u64>,
    /// Above this, the kernel throttles the process (`memory.high`).
    pub memory_high_bytes: Option<u64>,
    /// CPU time, as a number of CPUs.
    pub cpus: Option<f64>,
}

/// Reads the limits. A file that is missing or says `max` or -1 sets none.
pub fn limits(read: Read<'_>) -> Limits {
    let number = |group: &Path, name: &str| read(&group.join(name))?.trim().parse::<u64>().ok();
    // In cgroup v1, this also covers the ancestors that a container cannot see.
    let inherited = |group: &Path| {
        let stat = read(&group.join("memory.stat"))?;
        stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse::<u64>().ok())
    };
    let quota = |group: &PathBuf| {
        let (quota, period) = match read(&group.join("cpu.max")) {
            Some(text) => {
                let (quota, period) = text.trim().split_once(' ')?;
                (quota.parse().ok()?, period.parse().ok()?)
            }
            None => (number(group, "cpu.cfs_quota_us")?, number(group, "cpu.cfs_period_us")?),
        };
        Some(quota as f64 / period as f64)
    };
    let memory = groups(read, "memory");
    let hard = |group: &PathBuf| {
        [number(group, "memory.max"), number(group, "memory.limit_in_bytes"), inherited(group)]
    };
    Limits {
        memory_bytes: memory.iter().flat_map(hard).flatten().min(),
        memory_high_bytes: memory.iter().filter_map(|group| number(group, "memory.high")).min(),
        cpus: groups(read, "cpu").iter().filter_map(quota).min_by(f64::total_cmp),
    }
}

/// The `memory.max` of this process's own v2 group, or of the top group that it can see.
pub fn own_memory_bytes(read: Read<'_>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let own = memberships.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let limit = |group| read(Path::new(&format!("/sys/fs/cgroup{group}/memory.max")))?.trim().parse().ok();
    [own, ""].into_iter().filter_map(limit).min()
}

/// The directories of this process's groups and of their ancestors, in the v2 hierarchy and in the v1
/// hierarchy of `controller`.
fn groups(read: Read<'_>, controller: &str) -> Vec<PathBuf> {
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let below_mount = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3).map(unescape);
        let (root, point) = (fields.next()?, PathBuf::from(fields.next()?));
        let is_v2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => true,
            ["cgroup", _, options, ..] if has_controller(options) => false,
            _ => return None,
        };
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            (if is_v2 { controllers.is_empty() } else { has_controller(controllers) }).then_some(path)
        })?;
        // A container sees only a subtree, whose top is `root`.
        let own = Path::new(own).strip_prefix(root).unwrap_or(Path::new(""));
        Some(own.ancestors().map(|group| point.join(group)).collect::<Vec<_>>())
    };
    mounts.lines().filter_map(below_mount).flatten().collect()
}

/// The kernel writes blanks and backslashes in mount paths as octal escapes.
fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits_of(files: &[(&str, &str)]) -> Limits {
        limits(&|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).into()))
    }

    #[test]
    fn the_tightest_of_nested_v2_limits_applies() {
        let limits = limits_of(&[
            ("/proc/self/cgroup", "0::/pods/pod/app\n"),
            ("/proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n"),
            ("/sys/fs/cgroup/pods/memory.max", "8589934592\n"),
            ("/sys/fs/cgroup/pods/cpu.max", "150000 100000\n"),
            ("/sys/fs/cgroup/pods/pod/memory.max", "1073741824\n"),
            ("/sys/fs/cgroup/pods/pod/cpu.max", "400000 100000\n"),
            ("/sys/fs/cgroup/pods/pod/app/memory.max", "max\n"),
            ("/sys/fs/cgroup/pods/pod/app/memory.high", "536870912\n"),
            ("/sys/fs/cgroup/pods/pod/app/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/pods/other/memory.max", "1\n"),
        ]);
        let expected =
            Limits { memory_bytes: Some(1 << 30), memory_high_bytes: Some(1 << 29), cpus: Some(1.5) };
        assert_eq!(limits, expected);
    }

    #[test]
    fn the_own_limit_ignores_parent_groups() {
        let read = |path: &Path| match path.to_str()? {
            "/proc/self/cgroup" => Some("0::/pod/app\n".to_owned()),
            "/sys/fs/cgroup/pod/memory.max" => Some("1024\n".to_owned()),
            "/sys/fs/cgroup/pod/app/memory.max" => Some("2048\n".to_owned()),
            _ => None,
        };
        assert_eq!(own_memory_bytes(&read), Some(2048));
    }

    #[test]
    fn v1_limits_are_found_on_a_host_and_in_a_container() {
        let memberships = "5:cpuset:/\n4:memory:/docker/a\\x2db\n3:cpu,cpuacct:/docker/a\\x2db\n0::/\n";
        let on_host = limits_of(&[
            ("/proc/self/cgroup", memberships),
            (
                "/proc/self/mountinfo",
                "1 0 0:1 / /cg/memory rw - cgroup cgroup rw,memory\n\
                 2 0 0:2 / /cg/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                 3 0 0:3 / /cg/unified rw - cgroup2 cgroup2 rw\n",
            ),
            ("/cg/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/cg/memory/docker/a\\x2db/memory.limit_in_bytes", "1073741824\n"),
            ("/cg/cpu,cpuacct/docker/cpu.cfs_quota_us", "50000\n"),
            ("/cg/cpu,cpuacct/docker/cpu.cfs_period_us", "100000\n"),
            ("/cg/cpu,cpuacct/docker/a\\x2db/cpu.cfs_quota_us", "-1\n"),
            ("/cg/cpu,cpuacct/docker/a\\x2db/cpu.cfs_period_us", "100000\n"),
        ]);
        assert_eq!(on_host, Limits { memory_bytes: Some(1 << 30), memory_high_bytes: None, cpus: Some(0.5) });
        let in_container = limits_of(&[
            ("/proc/self/cgroup", "4:memory:/docker/a\\x2db/service\n"),
            ("/proc/self/mountinfo", "1 0 0:1 /docker/a\\134x2db /cg/memory ro - cgroup cgroup rw,memory\n"),
            ("/cg/memory/memory.limit_in_bytes", "2147483648\n"),
            ("/cg/memory/service/memory.stat", "cache 0\nhierarchical_memory_limit 1073741824\n"),
        ]);
        assert_eq!(in_container.memory_bytes, Some(1 << 30));
        assert_eq!(limits_of(&[]), Limits { memory_bytes: None, memory_high_bytes: None, cpus: None });
    }
}
