//! Fits the cores and the memory budget into the limits of the machine, the cgroup and the process.

use super::values::{bytes, parse_bytes, parse_cpus, show_bytes};
use super::{ConfigError, Given, Hardware, MEMORY_BYTES_PER_CORE_MIN, SAFE_MEMORY_BYTES_PER_CORE};

/// The default memory budget, in fifths of the tightest limit.
const MEMORY_FIFTHS: u64 = 2;
/// The minimum budgets of the default cores take at most this percentage of the limit.
const MINIMUM_BUDGETS_PERCENT: u64 = 75;
/// Address space per default core. Besides its budget, a core reserves about 200 MiB for stacks,
/// allocator arenas and mappings that it fills later.
const ADDRESS_SPACE_BYTES_PER_CORE: u64 = 480 << 20;

/// Everything that limits a server.
#[derive(Clone, Debug)]
pub struct Resources {
    /// The CPUs of the affinity mask with the best first, and the tightest hard limit on memory.
    pub hardware: Hardware,
    /// The name of that limit, for messages.
    pub memory_limit: &'static str,
    /// The largest accepted `memory`: the machine's memory, or the limit of the process's own v2 cgroup.
    pub budget_bytes_max: u64,
    /// The memory use above which the cgroup throttles the process.
    pub memory_high_bytes: Option<u64>,
    /// The limit on virtual memory.
    pub address_space_bytes: Option<u64>,
    /// The CPUs that `cores` may name. They include isolated CPUs outside the affinity mask.
    pub permitted_cpus: Vec<usize>,
    /// The CPU time that the cgroup allows, as a number of CPUs.
    pub cpu_quota: Option<f64>,
}

impl From<Hardware> for Resources {
    fn from(hardware: Hardware) -> Self {
        Self {
            permitted_cpus: hardware.cpus.clone(),
            budget_bytes_max: hardware.memory_bytes,
            hardware,
            memory_limit: "the machine's memory",
            memory_high_bytes: None,
            address_space_bytes: None,
            cpu_quota: None,
        }
    }
}

impl Resources {
    /// The memory that defaults are derived from.
    fn usable_bytes(&self) -> u64 {
        self.hardware.memory_bytes.min(self.memory_high_bytes.unwrap_or(u64::MAX))
    }

    /// The best CPUs in ascending order, as many as every limit and the `memory` setting allow.
    pub fn default_cpus(&self, budget_bytes: Option<u64>, warnings: &mut Vec<String>) -> Vec<usize> {
        let minimum_budgets_bytes = self.usable_bytes() / 100 * MINIMUM_BUDGETS_PERCENT;
        let memory_limit = match budget_bytes {
            Some(bytes) => (bytes / SAFE_MEMORY_BYTES_PER_CORE, "the memory setting"),
            None => (minimum_budgets_bytes / MEMORY_BYTES_PER_CORE_MIN, "the available memory"),
        };
        let limits = [
            // Rounded down: a cgroup that exhausts its quota is paused for the rest of the period.
            self.cpu_quota.map(|cpus| (cpus as u64, "the cgroup's CPU quota")),
            Some(memory_limit),
            self.address_space_bytes
                .map(|bytes| (bytes / ADDRESS_SPACE_BYTES_PER_CORE, "the address space limit")),
        ];
        let mut cpus = self.hardware.cpus.clone();
        if let Some((count, limit)) = limits.into_iter().flatten().min()
            && let count = usize::try_from(count.max(1)).unwrap_or(usize::MAX)
            && count < cpus.len()
        {
            warnings.push(format!(
                "using {count} of {} CPUs to fit {limit}. Choose the CPUs with --cores, \
                 especially if several servers share this machine",
                cpus.len()
            ));
            cpus.truncate(count);
        }
        cpus.sort_unstable();
        cpus
    }
}

impl Given {
    /// The CPU of each core, and the memory budget in bytes.
    pub(super) fn cores_and_memory(
        &self,
        resources: &Resources,
        warnings: &mut Vec<String>,
    ) -> Result<(Vec<usize>, u64), ConfigError> {
        let budget_bytes = self.values.get("memory").and_then(|(_, text)| bytes(text));
        let cpus = self.value("cores", |text| parse_cpus(text, &resources.permitted_cpus))?;
        let is_member = matches!(self.listed_nodes(), Ok(Some(_)));
        let cpus = cpus.unwrap_or_else(|| match resources.hardware.cpus[..] {
            // One core orders pipelines in its own log. A second costs more than it adds, and clients need CPU time too.
            [best, _] if !is_member => vec![best],
            _ => resources.default_cpus(budget_bytes, warnings),
        });
        let (least, most) = (MEMORY_BYTES_PER_CORE_MIN * cpus.len() as u64, resources.hardware.memory_bytes);
        let bounds = format!(
            "Each core needs {}, and {} is {}",
            show_bytes(MEMORY_BYTES_PER_CORE_MIN),
            resources.memory_limit,
            show_bytes(most)
        );
        let too_small = format!("{bounds}: raise the limit, or name fewer CPUs with --cores");
        let memory =
            self.value("memory", |text| match parse_bytes(text, least, resources.budget_bytes_max) {
                Err(_) if least > resources.budget_bytes_max => {
                    Err(format!("at least {}. {too_small}", show_bytes(least)))
                }
                parsed => parsed.map_err(|expected| format!("{expected}. {bounds}")),
            })?;
        if least > most {
            warnings.push(format!("the server may run out of memory. {too_small}"));
        } else if let Some(bytes) = memory.filter(|&bytes| bytes > most) {
            warnings.push(format!(
                "the server may run out of memory. The memory setting is {}, but {} is {}: lower the setting or raise the limit",
                show_bytes(bytes),
                resources.memory_limit,
                show_bytes(most)
            ));
        }
        let share = resources.usable_bytes() / 5 * MEMORY_FIFTHS;
        Ok((cpus, memory.unwrap_or(share.max(least))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn machine(cpus: usize, memory_mib: u64) -> Resources {
        Resources::from(Hardware { cpus: (0..cpus).collect(), memory_bytes: memory_mib * MIB })
    }

    /// The CPUs, the budget in MiB and the warnings.
    fn fit(resources: &Resources, flags: &[(&str, &str)]) -> Result<(Vec<usize>, u64, String), String> {
        let flags = flags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let given = Given::collect(&flags, &BTreeMap::new(), &|_| unreachable!("no file is named")).unwrap();
        let mut warnings = Vec::new();
        let (cpus, bytes) = given.cores_and_memory(resources, &mut warnings).map_err(|e| e.to_string())?;
        Ok((cpus, bytes / MIB, warnings.concat()))
    }

    #[test]
    fn defaults_fit_the_tightest_limit() {
        let large = || machine(64, 100 << 10);
        for (resources, cores, budget_mib, warning) in [
            (large(), 64, 40 << 10, ""),
            (Resources { cpu_quota: Some(2.5), ..large() }, 2, 40 << 10, "CPU quota"),
            (Resources { cpu_quota: Some(0.1), ..large() }, 1, 40 << 10, "CPU quota"),
            (Resources { cpu_quota: Some(99.0), ..large() }, 64, 40 << 10, ""),
            (machine(2, 1024), 1, 409, ""),
            (machine(3, 1024), 3, 409, ""),
            (machine(64, 1000), 7, 672, "available memory"),
            (Resources { memory_high_bytes: Some(1000 * MIB), ..large() }, 7, 672, "available memory"),
            (Resources { address_space_bytes: Some(1 << 30), ..machine(8, 1024) }, 2, 409, "address space"),
            (machine(1, 64), 1, 96, "may run out of memory"),
        ] {
            let (cpus, budget, warnings) = fit(&resources, &[]).unwrap();
            assert_eq!((cpus.len(), budget), (cores, budget_mib), "{resources:?}");
            assert!(warnings.contains(warning) && warnings.is_empty() == warning.is_empty(), "{warnings}");
        }
    }

    #[test]
    fn a_member_uses_both_of_two_cpus() {
        assert_eq!(fit(&machine(2, 1024), &[("nodes", "127.0.0.1:7400")]).unwrap().0, [0, 1]);
    }

    #[test]
    fn memory_above_an_inherited_limit_causes_only_a_warning() {
        let resources =
            Resources { budget_bytes_max: 4096 * MIB, memory_limit: "ulimit -v", ..machine(2, 1024) };
        let (_, budget_mib, warning) = fit(&resources, &[("memory", "2GiB")]).unwrap();
        assert!(budget_mib == 2048 && warning.contains("is 2GiB, but ulimit -v is 1GiB"), "{warning}");
        assert!(fit(&resources, &[("memory", "5GiB")]).unwrap_err().contains("4GiB"));
    }

    #[test]
    fn explicit_cores_and_memory_are_checked_against_hard_limits_only() {
        let resources = Resources {
            permitted_cpus: (0..16).collect(),
            cpu_quota: Some(1.0),
            memory_high_bytes: Some(256 * MIB),
            memory_limit: "the cgroup's memory limit",
            ..machine(2, 1024)
        };
        assert_eq!(
            fit(&resources, &[("cores", "4,5"), ("memory", "1GiB")]),
            Ok((vec![4, 5], 1024, String::new()))
        );
        assert_eq!(fit(&machine(8, 4096), &[("memory", "256MiB")]).unwrap().0, [0, 1]);
        assert_eq!(fit(&machine(8, 4096), &[("memory", "384MiB")]).unwrap().0, [0, 1, 2]);
        for (flags, cause) in [
            (&[("memory", "2GiB")][..], "the cgroup's memory limit is 1GiB"),
            (&[("memory", "1GiB"), ("cores", "0-15")], "name fewer CPUs"),
            (&[("cores", "16")], "distinct CPUs"),
        ] {
            let error = fit(&resources, flags).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
