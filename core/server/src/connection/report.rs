//! The kinds of replies that are built from the answers of all cores.

use pinion_command::{Grid, LatencyAsk};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    Stages,
    /// Something that every core has done: PINION STAGES RESET, PINION FLUSH.
    Done,
    /// INFO, with the sections that were asked for.
    Info(Vec<Vec<u8>>),
    /// SLOWLOG, PINION SLOWEST.
    Slowness(Slowness),
    /// PINION LATENCY, of these families; none: of all.
    Latency(Vec<Vec<u8>>),
    Storage,
    /// PINION GROUPS, from this one on.
    Groups(u32),
    Group,
    /// LATENCY, with its words.
    Spikes(LatencyAsk, Vec<Vec<u8>>),
    /// MONITOR: every core knows of the monitor.
    Monitor,
    /// CLIENT LIST, KILL, UNBLOCK.
    Clients(Told),
    /// Something that every core has done, which is answered with these words.
    Said(&'static str),
    /// The same, with this number.
    Counted(usize),
    /// ACL LOG.
    Denials {
        count: usize,
    },
    /// The result of a blocking job.
    BlockingJob,
    MemoryStats,
    MemoryDoctor,
    /// PINION KEYVIZ.
    HeatMap(Grid),
}

/// How the answers of all cores about their clients become one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Their lines are concatenated.
    Lines,
    /// How many clients were concerned.
    Count,
    /// Whether one was: the old form of CLIENT KILL.
    AnyKilled,
}

/// What is made of the slow requests of all cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowness {
    /// SLOWLOG GET.
    Log { count: usize },
    /// SLOWLOG LEN.
    Len,
    /// PINION SLOWEST.
    Slowest { count: usize },
}
