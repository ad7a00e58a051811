//! The least that a cold read can take: random sectors through a bare ring, one read at a time, awaited awake. Nobody looks at them.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use io_uring::{IoUring, opcode, types};

use crate::Outcome;
use crate::ring::Block;

/// About what a million rows take.
const FILE_MIB: u64 = 96;
/// A compressed block fits.
const READ_BYTES: u32 = 4096;
const READS: u32 = 50_000;

/// Where to read, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The file's directory
    #[arg(long)]
    dir: PathBuf,
}

/// Writes a file, reads in it on CPU 0, and prints the rate.
pub fn run(options: &Options) -> Outcome<()> {
    affinity::set_thread_affinity([0]).map_err(|e| e.to_string())?;
    let path = options.dir.join("sectors");
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path)?;
    let (mut block, mut rng) = (Block::zeroed(1 << 20), fastrand::Rng::with_seed(1));
    rng.fill(block.bytes_mut());
    (0..FILE_MIB).try_for_each(|_| file.write_all(block.bytes_mut()))?;
    file.sync_all()?;
    let mut ring: IoUring =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().build(4)?;
    let begun = Instant::now();
    for _ in 0..READS {
        let offset = rng.u64(..FILE_MIB << 20) / u64::from(READ_BYTES) * u64::from(READ_BYTES);
        let read = opcode::Read::new(types::Fd(file.as_raw_fd()), block.bytes_mut().as_mut_ptr(), READ_BYTES);
        // SAFETY: block and file live until the completion, which is awaited below.
        unsafe { ring.submission().push(&read.offset(offset).build())? };
        ring.submit()?;
        while !ring.submission().taskrun() && ring.completion().is_empty() {
            std::hint::spin_loop();
        }
        ring.submit_and_wait(1)?;
        let result = ring.completion().next().map(|entry| entry.result());
        if result != Some(READ_BYTES.cast_signed()) {
            return Err(format!("a read answered {result:?}").into());
        }
    }
    println!("rate={:.0}", f64::from(READS) / begun.elapsed().as_secs_f64());
    Ok(std::fs::remove_file(path)?)
}
