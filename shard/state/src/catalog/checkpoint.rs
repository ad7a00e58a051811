//! The name of the checkpoint that carries the rows of a hand-over.

const CHECKPOINT_PREFIX: &str = "handover-";

/// The rows of a fenced source, as a directory of hard links. The target's replica removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checkpoint {
    pub job: u64,
    pub source: u32,
    pub target: u32,
}

impl Checkpoint {
    pub fn dir(self) -> String {
        format!("{CHECKPOINT_PREFIX}{:08}-{:08}-{:08}", self.job, self.source, self.target)
    }

    pub fn of_dir(name: &str) -> Option<Self> {
        let (job, groups) = name.strip_prefix(CHECKPOINT_PREFIX)?.split_once('-')?;
        let (source, target) = groups.split_once('-')?;
        Some(Self { job: job.parse().ok()?, source: source.parse().ok()?, target: target.parse().ok()? })
    }
}
