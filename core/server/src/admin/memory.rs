//! Reports the server's memory use in the terms of Redis: the INFO section, MEMORY STATS and MEMORY
//! DOCTOR.
//!
//! These reports count no keys (see [`crate::admin::info`]) and do not query the allocator. Fields
//! that would need either are omitted, not estimated.

use pinion_metrics::counters::Counters;
use pinion_protocol::resp::Encoder;
use pinion_runtime::budget::exceeds_maxmemory;

use crate::admin::info::human;
use crate::settings::Settings;

/// Below this MEMORY DOCTOR has nothing to look at, as in Redis.
const EMPTY_BYTES: u64 = 5 << 20;

/// What is held, in bytes, by all cores together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Buffers that are there whatever clients do.
    pub buffers: u64,
    /// Rows that are not flushed.
    pub dirty: u64,
    /// Clean rows and cached blocks.
    pub cache: u64,
    /// Writes that wait or are in flight.
    pub proposals: u64,
    /// Incomplete commands, and replies that clients have not taken.
    pub clients: u64,
    /// What the process occupies, as the system counts it.
    pub resident: u64,
    /// The most that it ever occupied.
    pub resident_max: u64,
    /// `maxmemory`; 0: no limit of its own.
    pub limit: u64,
    /// What the whole server is laid out for.
    pub budget: u64,
}

impl Memory {
    /// Of what all cores counted.
    #[must_use]
    pub fn of(counters: &Counters, settings: &Settings) -> Self {
        let process = settings.vitals.figures();
        Self {
            buffers: settings.buffer_bytes,
            dirty: counters.memtable_bytes,
            cache: counters.cache_bytes,
            proposals: counters.proposal_bytes,
            clients: counters.input_held_bytes + counters.unsent_bytes,
            resident: process.resident_bytes,
            resident_max: process.resident_bytes_max,
            limit: settings.live.newest().maxmemory,
            budget: settings.memory_bytes_max,
        }
    }

    /// All that is accounted for.
    #[must_use]
    pub const fn used(&self) -> u64 {
        self.buffers + self.dirty + self.cache + self.proposals + self.clients
    }

    /// What requests and replies hold. Writes are refused while it exceeds `maxmemory`.
    #[must_use]
    pub const fn counted(&self) -> u64 {
        self.proposals + self.clients
    }

    const fn rows(&self) -> u64 {
        self.dirty + self.cache
    }

    fn peak(&self) -> u64 {
        self.resident_max.max(self.used())
    }

    /// The fields of INFO memory.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = Vec::new();
        let mut add = |name, bytes: u64| fields.push((name, bytes.to_string()));
        add("used_memory", self.used());
        add("used_memory_rss", self.resident);
        add("used_memory_peak", self.peak());
        add("used_memory_overhead", self.used() - self.rows());
        add("used_memory_startup", self.buffers);
        add("used_memory_dataset", self.rows());
        add("mem_not_counted_for_evict", self.used() - self.counted());
        add("mem_clients_normal", self.clients);
        add("mem_clients_slaves", 0);
        add("mem_aof_buffer", self.proposals);
        add("maxmemory", self.limit);
        add("memory_budget", self.budget);
        add("memtable_bytes", self.dirty);
        add("cache_bytes", self.cache);
        add("proposal_bytes", self.proposals);
        let percent = |part: u64, whole: u64| format!("{:.2}%", 100.0 * part as f64 / whole.max(1) as f64);
        fields.extend([
            ("used_memory_peak_perc", percent(self.used(), self.peak())),
            ("used_memory_dataset_perc", percent(self.rows(), self.used() - self.buffers)),
            ("mem_fragmentation_bytes", (i128::from(self.resident) - i128::from(self.used())).to_string()),
            ("mem_allocator", "mimalloc".to_owned()),
            ("maxmemory_policy", "noeviction".to_owned()),
            ("mem_fragmentation_ratio", format!("{:.2}", self.resident as f64 / self.used().max(1) as f64)),
            ("used_memory_human", human(self.used())),
            ("used_memory_rss_human", human(self.resident)),
            ("used_memory_peak_human", human(self.peak())),
            ("maxmemory_human", human(self.limit)),
        ]);
        fields
    }

    /// Writes the answer to MEMORY STATS.
    pub fn stats(&self, encoder: &mut Encoder<'_>) {
        let (used, peak, rows) = (self.used(), self.peak(), self.rows());
        let whole = [
            ("peak.allocated", peak),
            ("total.allocated", used),
            ("startup.allocated", self.buffers),
            ("replication.backlog", 0),
            ("clients.slaves", 0),
            ("clients.normal", self.clients),
            ("cluster.links", 0),
            ("aof.buffer", self.proposals),
            ("lua.caches", 0),
            ("functions.caches", 0),
            ("overhead.total", used - rows),
            ("dataset.bytes", rows),
            ("memtables.bytes", self.dirty),
            ("cache.bytes", self.cache),
        ];
        let part = |part: u64, of: u64| if of == 0 { 0.0 } else { part as f64 / of as f64 };
        let parts = [
            ("dataset.percentage", 100.0 * part(rows, used - self.buffers)),
            ("peak.percentage", 100.0 * part(used, peak)),
            ("fragmentation", part(self.resident, used)),
        ];
        encoder.map(whole.len() + parts.len() + 1);
        for (name, bytes) in whole {
            encoder.bulk(name.as_bytes());
            encoder.integer(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        for (name, number) in parts {
            encoder.bulk(name.as_bytes());
            encoder.double(number);
        }
        encoder.bulk(b"fragmentation.bytes");
        encoder.integer((self.resident as i64).saturating_sub(used as i64));
    }

    /// The answer to MEMORY DOCTOR: what is conspicuous, and what to do about it.
    #[must_use]
    pub fn doctor(&self) -> String {
        let mut found = Vec::new();
        if exceeds_maxmemory(self.limit, self.counted()) {
            found.push(format!(
                "Writes are refused: requests and replies use {}, and maxmemory is {}. Raise it with CONFIG SET maxmemory, or set it \
                 to 0: rows go to the disk and need no limit of their own.",
                human(self.counted()),
                human(self.limit)
            ));
        }
        if found.is_empty() && self.used() - self.buffers < EMPTY_BYTES {
            return "This server holds next to nothing: there is nothing to diagnose yet.\n".to_owned();
        }
        if self.clients > self.used() / 4 {
            found.push(format!(
                "Clients hold {} with commands that are not complete and replies that they do not take. CLIENT LIST shows whose \
                 omem and qbuf are large.",
                human(self.clients)
            ));
        }
        if self.budget > 0 && self.resident > self.budget {
            found.push(format!(
                "The process occupies {}, more than the {} of the setting memory. MEMORY PURGE gives free pages back to the system.",
                human(self.resident),
                human(self.budget)
            ));
        }
        if self.budget > 0 && self.dirty > self.budget / 3 {
            found.push(format!(
                "Rows that are not on the disk as tables take {}, nearly all that there is for them: writes come faster than the disk \
                 takes them.",
                human(self.dirty)
            ));
        }
        if found.is_empty() {
            return "Nothing about the memory of this server is conspicuous.\n".to_owned();
        }
        found.iter().map(|problem| format!(" * {problem}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use pinion_protocol::resp::Protocol;

    use super::*;

    const BUSY: Memory = Memory {
        buffers: 1 << 20,
        dirty: 30 << 20,
        cache: 60 << 20,
        proposals: 2 << 20,
        clients: 7 << 20,
        resident: 120 << 20,
        resident_max: 130 << 20,
        limit: 0,
        budget: 256 << 20,
    };

    #[test]
    fn the_doctor_names_what_is_wrong_and_nothing_else() {
        assert!(Memory::default().doctor().contains("next to nothing"));
        assert!(
            Memory { buffers: 2, limit: 1, ..Memory::default() }
                .doctor()
                .starts_with(" * Writes are refused")
        );
        assert!(BUSY.doctor().contains("Nothing about"), "{}", BUSY.doctor());
        let cases = [
            (
                Memory { limit: 8 << 20, ..BUSY },
                "Writes are refused: requests and replies use 9.00M, and maxmemory is 8.00M",
            ),
            (Memory { clients: 60 << 20, ..BUSY }, "Clients hold 60.00M"),
            (Memory { resident: 300 << 20, ..BUSY }, "more than the 256.00M"),
            (Memory { dirty: 90 << 20, ..BUSY }, "writes come faster"),
        ];
        for (memory, expected) in cases {
            let text = memory.doctor();
            assert!(text.contains(expected) && text.lines().count() == 1, "{text}");
        }
        // The dirty rows and the cache do not count, because they shrink. Nor do the fixed buffers.
        assert!(Memory { limit: 9 << 20, ..BUSY }.doctor().contains("Nothing about"));
    }

    #[test]
    fn stats_and_info_agree() {
        let mut out = Vec::new();
        BUSY.stats(&mut Encoder::new(&mut out, Protocol::Resp3));
        let text = String::from_utf8(out).expect("it is text");
        assert!(text.contains("total.allocated\r\n:104857600\r\n"), "{text}");
        assert!(text.contains("fragmentation\r\n,1.2\r\n"), "{text}");
        let entries = text.lines().next().and_then(|head| head.strip_prefix('%')?.parse::<usize>().ok());
        assert_eq!(entries, Some(text.matches("\r\n$").count()), "{text}");
        let used = BUSY.fields().into_iter().find(|(name, _)| *name == "used_memory").map(|(_, value)| value);
        assert_eq!(used.as_deref(), Some("104857600"));
    }
}
