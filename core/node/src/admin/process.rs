//! What the system says about the process, under the names that all servers use: CPU, memory, threads, files, its start.

use std::fmt;

use pinion_metrics::vitals::Figures;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use rustix::process::{Resource, getrlimit};

/// Linux counts starts of processes in hundredths of a second towards programs.
const CLOCK_TICKS_PER_SECOND: u64 = 100;

/// The process at one moment. What could not be read is zero, and not shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// CPU and memory.
    pub figures: Figures,
    /// Threads.
    pub threads: u64,
    /// Descriptors that are open.
    pub files: u64,
    /// Descriptors that may be open.
    pub files_max: u64,
    /// When it started, in seconds since 1970.
    pub started_seconds: u64,
}

impl Process {
    /// Asks the system.
    #[must_use]
    pub fn look() -> Self {
        let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let of_proc =
            Self::of_proc(&text("/proc/self/status"), &text("/proc/self/stat"), &text("/proc/stat"));
        // Since Linux 6.2 the directory knows how many there are; before, they have to be counted.
        let known = std::fs::metadata("/proc/self/fd").map_or(0, |directory| directory.len());
        let count = || std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64);
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(0);
        Self { files: if known > 0 { known } else { count() }, files_max, ..of_proc }
    }

    /// From the texts of `/proc/self/status`, `/proc/self/stat` and `/proc/stat`.
    fn of_proc(status: &str, stat: &str, machine: &str) -> Self {
        let number = |text: &str, name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|rest| rest.trim().parse::<u64>().ok()).unwrap_or(0)
        };
        // The second field is a name in parentheses, which may hold anything; the start is the 22nd.
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        let ticks = fields.split_whitespace().nth(19).and_then(|ticks| ticks.parse::<u64>().ok());
        let booted = number(machine, "btime ");
        Self {
            figures: Figures::of_proc(status, stat),
            threads: number(status, "Threads:"),
            started_seconds: ticks.map_or(0, |ticks| booted + ticks / CLOCK_TICKS_PER_SECOND),
            ..Self::default()
        }
    }

    /// As metrics in the OpenMetrics text format, without its end: others follow.
    #[must_use]
    pub fn metrics(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        text::encode_registry(&mut text, &registry).expect("writing to memory does not fail");
        text
    }
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let gauge = |number: u64| ConstGauge::new(i64::try_from(number).unwrap_or(i64::MAX));
        let mut put = |name: &str, help: &str, unit: Option<&Unit>, metric: &dyn Shown| {
            metric.put(&mut encoder, name, help, unit)
        };
        let micros = self.figures.user_micros + self.figures.system_micros;
        let help = "CPU time of all threads, user and system";
        put("process_cpu", help, Some(&Unit::Seconds), &ConstCounter::new(micros as f64 / 1e6))?;
        let gauges = [
            ("process_resident_memory", "Resident memory", Some(&Unit::Bytes), self.figures.resident_bytes),
            ("process_threads", "Threads", None, self.threads),
            ("process_open_fds", "Open file descriptors", None, self.files),
            ("process_max_fds", "Limit of open file descriptors", None, self.files_max),
            (
                "process_start_time",
                "Start time of the process, since the Unix epoch",
                Some(&Unit::Seconds),
                self.started_seconds,
            ),
        ];
        for (name, help, unit, number) in gauges.into_iter().filter(|gauge| gauge.3 > 0) {
            put(name, help, unit, &gauge(number))?;
        }
        Ok(())
    }
}

/// A metric that is one number without labels.
trait Shown {
    fn put(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
    ) -> fmt::Result;
}

impl<M: EncodeMetric> Shown for M {
    fn put(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
    ) -> fmt::Result {
        self.encode(encoder.encode_descriptor(name, help, unit, self.metric_type())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_is_shown_under_the_usual_names() {
        let status = "Name:\tpinion\nVmRSS:\t    1024 kB\nThreads:\t3\n";
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 3 0 12300 1000 256";
        let of_proc = Process::of_proc(status, stat, "cpu 1 2\nbtime 1700000000\n");
        let text = Process { files: 12, files_max: 1024, ..of_proc }.metrics();
        for line in [
            "process_cpu_seconds_total 3.0",
            "process_resident_memory_bytes 1048576",
            "process_threads 3",
            "process_open_fds 12",
            "process_max_fds 1024",
            "process_start_time_seconds 1700000123",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line} is missing in:\n{text}");
        }
        assert!(!text.contains("# EOF"));
        let now = Process::look();
        assert!(
            now.threads > 0 && now.files > 2 && now.files_max >= now.files && now.started_seconds > 1 << 30,
            "{now:?}"
        );
    }
}
