//! What a server answers to PINION STORAGE.

use std::collections::BTreeMap;

use pinion_protocol::resp::reply::Value;

/// Tables of one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level {
    /// How many.
    pub tables: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Their rows.
    pub rows: u64,
}

/// What a group takes and asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Its number.
    pub group: u64,
    /// Bytes of its tables.
    pub bytes: u64,
    /// What it found in the block cache.
    pub hits: u64,
    /// What had to be read from the disk.
    pub misses: u64,
}

/// What the rows of one core take and cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreStorage {
    /// Every number by its name.
    pub figures: BTreeMap<String, u64>,
    /// By level.
    pub levels: Vec<Level>,
    /// By group.
    pub groups: Vec<Group>,
    /// Damage, in words.
    pub damages: Vec<String>,
}

/// What the rows of all cores take and cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// By core.
    pub cores: Vec<CoreStorage>,
}

impl Sample {
    /// Reads what a server answered.
    ///
    /// # Errors
    /// A sentence that says what it answered.
    pub fn read(reply: &Value) -> Result<Self, String> {
        let cores = match reply {
            Value::Array(cores) => cores.iter().map(core).collect::<Option<Vec<_>>>(),
            _ => None,
        };
        let cores = cores.filter(|cores| !cores.is_empty()).ok_or_else(|| {
            format!("PINION STORAGE was answered with {reply:?}: is this a Pinion server of this version?")
        })?;
        Ok(Self { cores })
    }
}

fn core(value: &Value) -> Option<CoreStorage> {
    let Value::Array(fields) = value else { return None };
    let mut core = CoreStorage::default();
    for pair in fields.as_chunks::<2>().0 {
        match (pair[0].text()?, &pair[1]) {
            (name, Value::Int(number)) => drop(core.figures.insert(name, u64::try_from(*number).ok()?)),
            (name, Value::Array(rows)) => match &name[..] {
                "levels" => core.levels = rows.iter().map(level).collect::<Option<_>>()?,
                "groups" => core.groups = rows.iter().map(group).collect::<Option<_>>()?,
                "damages" => core.damages = rows.iter().map(Value::text).collect::<Option<_>>()?,
                // A newer server may tell more.
                _ => {}
            },
            _ => {}
        }
    }
    core.figures.contains_key("core").then_some(core)
}

fn numbers<const N: usize>(value: &Value) -> Option<[u64; N]> {
    let Value::Array(numbers) = value else { return None };
    numbers.iter().map(Value::number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn level(value: &Value) -> Option<Level> {
    let [tables, bytes, rows] = numbers(value)?;
    Some(Level { tables, bytes, rows })
}

fn group(value: &Value) -> Option<Group> {
    let [group, bytes, hits, misses] = numbers(value)?;
    Some(Group { group, bytes, hits, misses })
}

impl CoreStorage {
    /// The share of the point reads that the pool answered.
    #[must_use]
    pub fn pool_hit_ratio(&self) -> Option<f64> {
        let [dirty, other, reads] = ["dirty_hits", "row_hits", "table_reads"].map(|name| self.figure(name));
        ratio(dirty + other, dirty + reads)
    }

    /// A number; 0 if the server does not tell it.
    #[must_use]
    pub fn figure(&self, name: &str) -> u64 {
        self.figures.get(name).copied().unwrap_or(0)
    }

    /// Bytes of all tables.
    #[must_use]
    pub fn table_bytes(&self) -> u64 {
        self.levels.iter().map(|level| level.bytes).sum()
    }

    /// Bytes written to tables for each byte that was flushed; `None`: nothing was since the start.
    #[must_use]
    pub fn write_amplification(&self) -> Option<f64> {
        let flushed = self.figure("flush_bytes");
        ratio(flushed + self.figure("compaction_bytes"), flushed)
    }

    /// Bytes of tables for each byte of the deepest levels, which hold no superseded rows, or few; `None`: there are no tables.
    /// Files of large values count as well, against what tables refer to.
    #[must_use]
    pub fn space_amplification(&self) -> Option<f64> {
        let stored = self.table_bytes() + self.figure("blob_bytes");
        ratio(stored, self.figure("deepest_level_bytes") + self.figure("blob_live_bytes"))
    }

    /// Data blocks looked at for each key that tables were asked for; `None`: none was.
    #[must_use]
    pub fn read_amplification(&self) -> Option<f64> {
        ratio(self.figure("data_hits") + self.figure("data_misses"), self.figure("table_reads"))
    }

    /// The share of `filter`, `index`, `data` or `value` that was found in the block cache; `None`: nobody looked.
    #[must_use]
    pub fn hit_ratio(&self, class: &str) -> Option<f64> {
        let hits = self.figure(&format!("{class}_hits"));
        ratio(hits, hits + self.figure(&format!("{class}_misses")))
    }

    /// The share of the large values on the disk that tables refer to; `None`: there are none.
    #[must_use]
    pub fn blobs_in_use(&self) -> Option<f64> {
        ratio(self.figure("blob_live_bytes"), self.figure("blob_bytes"))
    }

    /// The share of this pass over all tables that scrubbing has read.
    #[must_use]
    pub fn scrubbed(&self) -> Option<f64> {
        let all = self.figure("scrub_pass_bytes");
        ratio(all.saturating_sub(self.figure("scrub_left_bytes")), all)
    }
}

impl Group {
    /// The share of what it looked for that was found in the block cache; `None`: it looked for nothing.
    #[must_use]
    pub fn hit_ratio(&self) -> Option<f64> {
        ratio(self.hits, self.hits + self.misses)
    }
}

fn ratio(of: u64, all: u64) -> Option<f64> {
    (all > 0).then(|| of as f64 / all as f64)
}
