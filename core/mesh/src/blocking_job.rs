//! Jobs that run outside the cores, because they use files or may take long.
//!
//! A core submits a job with a ticket (`Outbox::blocking_job`) and continues. The thread that
//! started the cores runs the jobs one at a time, and each result returns as an event. Meanwhile
//! the reply keeps its position in the connection's reply order. At most [`WAITING_MAX`] jobs wait
//! on a node. Further ones are refused at once.

/// The maximum number of waiting jobs, over all cores of a node.
pub const WAITING_MAX: usize = 64;

/// The ticket of an answer that nobody asked for: the core is to look at what is published.
pub const NOBODY: u32 = u32::MAX;

/// What is answered when too many wait.
pub const TOO_MANY: &str = "too many operations on files wait; try again";

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockingJob {
    /// CONFIG REWRITE: the settings in force go to the configuration file.
    RewriteConfig,
    /// ACL LOAD: the users of the ACL file take the place of those in force.
    LoadUsers,
    /// ACL SAVE: those in force go to the ACL file.
    SaveUsers,
    /// MEMORY PURGE: the allocator gives free pages back, which can take longer than a turn.
    TrimMemory,
    /// CONFIG SET of settings that name files: these names and values, all of them or none.
    SetConfig(Vec<(String, String)>),
}

/// How it ended: done, or why not.
pub type Answer = Result<(), String>;

/// An answer as bytes, for an event.
#[must_use]
pub fn write_answer(answer: &Answer) -> Vec<u8> {
    match answer {
        Ok(()) => vec![0],
        Err(why) => [&[1], why.as_bytes()].concat(),
    }
}

/// What [`write_answer`] wrote.
///
/// # Panics
/// When it did not.
pub fn read_answer(bytes: &[u8]) -> Answer {
    match bytes.split_first().expect("an answer has a first byte") {
        (0, _) => Ok(()),
        (_, why) => Err(String::from_utf8_lossy(why).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_survive_their_way() {
        for answer in [Ok(()), Err(String::new()), Err("no space".to_owned())] {
            assert_eq!(read_answer(&write_answer(&answer)), answer);
        }
    }
}
