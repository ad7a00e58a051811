//! The sparse form of the registers: a sequence of runs of equal values.
//!
//! | bits | run |
//! |---|---|
//! | `00llllll` | 1 to 64 registers that are 0 |
//! | `01llllll llllllll` | 1 to 16,384 registers that are 0 |
//! | `1vvvvvll` | 1 to 4 registers with a value from 1 to 32 |
//!
//! Lengths and values are stored less 1. The same registers have many encodings. [`raise`] splits and
//! joins runs exactly where Redis does, so both arrive at the same bytes.

use std::ops::Range;

use super::sketch::{Corrupted, HEADER_BYTES, REGISTERS};

const VALUE_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const VALUE_RUN_MAX: usize = 4;
/// A sketch does not grow beyond this size in the sparse form. It is Redis's default for
/// `hll-sparse-max-bytes`. It decides what a command writes, so changing it needs a new exec level.
const SKETCH_BYTES_MAX: usize = 3000;
/// The number of steps that look for runs to join after a change.
const JOIN_STEPS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Clone)]
pub(super) struct Run {
    pub value: u8,
    pub len: usize,
    /// Where the run is encoded. It ends beyond a sketch that is cut off.
    pub extent: Range<usize>,
}

/// What [`raise`] did.
pub(super) enum Raised {
    Unchanged,
    Changed,
    /// Nothing has changed, because only the dense form can hold the result.
    NeedsDense,
}

fn run_at(sketch: &[u8], at: usize) -> Option<Run> {
    let byte = *sketch.get(at)?;
    let (value, len, size) = match byte {
        0..0x40 => (0, usize::from(byte), 1),
        0x40..0x80 => {
            (0, usize::from(u16::from_be_bytes([byte & 0x3f, *sketch.get(at + 1).unwrap_or(&0)])), 2)
        }
        _ => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 3), 1),
    };
    Some(Run { value, len: len + 1, extent: at..at + size })
}

/// The runs of a sparse sketch. They need not add up to the number of registers.
pub(super) fn runs(sketch: &[u8]) -> impl Iterator<Item = Run> {
    std::iter::successors(run_at(sketch, HEADER_BYTES), |run| run_at(sketch, run.extent.end))
}

/// Passes the registers and the value of each run to `each`.
pub(super) fn for_each_run(sketch: &[u8], mut each: impl FnMut(Range<usize>, u8)) -> Result<(), Corrupted> {
    let covered = runs(sketch).try_fold(0, |first, run| {
        let end = Some(first + run.len).filter(|&end| end <= REGISTERS)?;
        each(first..end, run.value);
        Some(end)
    });
    if covered == Some(REGISTERS) { Ok(()) } else { Err(Corrupted) }
}

const fn value_run(value: u8, len: usize) -> u8 {
    0x80 | (value - 1) << 2 | (len - 1) as u8
}

/// Appends the shortest encoding of a run.
pub(super) fn put_run(out: &mut Vec<u8>, value: u8, len: usize) {
    match (value, len) {
        (_, 0) => {}
        (0, ..=SHORT_ZEROS_MAX) => out.push((len - 1) as u8),
        (0, _) => out.extend_from_slice(&(0x4000 | (len - 1) as u16).to_be_bytes()),
        _ => out.push(value_run(value, len)),
    }
}

/// The run of a register, the number of its registers before that one, and the offset of the previous run.
fn locate(sketch: &[u8], mut before: usize) -> Option<(Run, usize, usize)> {
    const STRIDE: usize = 16;
    let (mut at, mut previous) = (HEADER_BYTES, HEADER_BYTES);
    loop {
        // Nearly all runs of a long sketch have one byte, so vector instructions can add up their lengths.
        if let Some(bytes) = sketch.get(at..)?.first_chunk::<STRIDE>() {
            let lens = bytes.map(|byte| byte & if byte < 0x80 { 0x7f } else { 3 });
            let registers = usize::from(lens.iter().map(|&len| u16::from(len)).sum::<u16>()) + bytes.len();
            if registers <= before && lens.iter().fold(0, |all, len| all | len) < 0x40 {
                (before, previous, at) = (before - registers, at + bytes.len() - 1, at + bytes.len());
                continue;
            }
        }
        for _ in 0..STRIDE {
            let run = run_at(sketch, at).filter(|run| run.extent.end <= sketch.len())?;
            if before < run.len {
                return Some((run, before, previous));
            }
            (before, previous, at) = (before - run.len, at, run.extent.end);
        }
    }
}

/// Raises a register to `value` if it is lower.
pub(super) fn raise(sketch: &mut Vec<u8>, index: usize, value: u8) -> Result<Raised, Corrupted> {
    if value > VALUE_MAX {
        return Ok(Raised::NeedsDense);
    }
    let (run, before, previous) = locate(sketch, index).ok_or(Corrupted)?;
    if run.value >= value {
        return Ok(Raised::Unchanged);
    }
    let mut replacement = Vec::new();
    for (value, len) in [(run.value, before), (value, 1), (run.value, run.len - before - 1)] {
        put_run(&mut replacement, value, len);
    }
    let growth = replacement.len().saturating_sub(run.extent.len());
    if growth > 0 && sketch.len() + growth > SKETCH_BYTES_MAX {
        return Ok(Raised::NeedsDense);
    }
    sketch.splice(run.extent, replacement);
    join_runs(sketch, previous);
    Ok(Raised::Changed)
}

/// Joins neighboring runs of the same nonzero value, beginning with the run at offset `at`.
fn join_runs(sketch: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Some(run) = run_at(sketch, at) else { return };
        match run_at(sketch, run.extent.end) {
            Some(next) if run.value > 0 && next.value == run.value && run.len + next.len <= VALUE_RUN_MAX => {
                sketch[at] = value_run(run.value, run.len + next.len);
                sketch.remove(at + 1);
            }
            _ => at = run.extent.end,
        }
    }
}
