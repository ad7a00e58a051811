//! Reports which io_uring features the host needs and this kernel lacks, for checks before a start.

use io_uring::{Probe, opcode};

use super::super::RingError;
use super::uring::set_up;

/// Operations that the host submits.
const OPERATIONS: &[(&str, u8)] = &[
    ("accept", opcode::AcceptMulti::CODE),
    ("cancel", opcode::AsyncCancel::CODE),
    ("close", opcode::Close::CODE),
    ("fallocate", opcode::Fallocate::CODE),
    ("fsync", opcode::Fsync::CODE),
    ("linkat", opcode::LinkAt::CODE),
    ("mkdirat", opcode::MkDirAt::CODE),
    ("message to a ring", opcode::MsgRingData::CODE),
    ("nop", opcode::Nop::CODE),
    ("openat", opcode::OpenAt::CODE),
    ("poll", opcode::PollAdd::CODE),
    ("read", opcode::Read::CODE),
    ("read into a registered buffer", opcode::ReadFixed::CODE),
    ("receive", opcode::RecvMulti::CODE),
    ("receive once", opcode::Recv::CODE),
    ("receive with a timestamp", opcode::RecvMsgMulti::CODE),
    ("renameat", opcode::RenameAt::CODE),
    ("send", opcode::Send::CODE),
    ("symlinkat", opcode::SymlinkAt::CODE),
    ("unlinkat", opcode::UnlinkAt::CODE),
    ("write", opcode::Write::CODE),
    ("write from a registered buffer", opcode::WriteFixed::CODE),
];

/// Sets a ring up as a core does, and answers which operations of the host the kernel does not know.
///
/// # Errors
/// When a core could have no ring here.
pub fn missing_operations() -> Result<Vec<&'static str>, RingError> {
    let ring = set_up()?;
    let mut probe = Probe::new();
    // A seccomp filter may deny only some of the three system calls.
    ring.submitter().register_probe(&mut probe).map_err(RingError::from_setup)?;
    ring.submit().map_err(RingError::from_setup)?;
    let lacks = |&&(_, code): &&(&str, u8)| !probe.is_supported(code);
    Ok(OPERATIONS.iter().filter(lacks).map(|&(name, _)| name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_of_the_tests_knows_every_operation() {
        match missing_operations() {
            Ok(missing) => assert_eq!(missing, Vec::<&str>::new()),
            Err(why) => pinion_testkit::skip::not_run(&why.to_string()),
        }
    }

    /// An operation that the host submits and that nobody asks the kernel about is missed only by a running server.
    #[test]
    fn every_operation_of_the_host_is_probed() {
        let (source, here) = (include_str!("uring.rs"), include_str!("probe.rs"));
        let mut seen = 0;
        for (at, mark) in source.match_indices("opcode::") {
            let name: String =
                source[at + mark.len()..].chars().take_while(|c| c.is_alphanumeric()).collect();
            seen += 1;
            assert!(here.contains(&format!("opcode::{name}::CODE")), "{name} is not probed");
        }
        assert!(seen >= OPERATIONS.len() - 1, "only {seen} uses were found");
    }
}
