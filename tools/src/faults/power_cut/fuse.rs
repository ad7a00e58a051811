//! The wire format of FUSE requests and replies (FUSE 7.31 and later, `linux/fuse.h`).
//!
//! | message | bytes |
//! |---|---|
//! | request | length u32, operation u32, number u64, node u64, then 16 bytes not used here; then the arguments |
//! | answer | length u32, errno as a negative i32, number u64; then the result |
//!
//! Everything is in the byte order of the machine. Only what a data directory needs is understood.

/// The minor version that is spoken; the kernel speaks the lower one of both.
const MINOR: u32 = 38;
/// The most bytes of one write.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// A buffer that holds every request.
pub const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX + 4096;
const HEADER_BYTES: usize = 40;

/// Reads and writes of one file may be under way together, many of them, in pieces of up to `WRITE_BYTES_MAX`.
const ABILITIES: u32 = ASYNC_READ | BIG_WRITES | ASYNC_DIO | PARALLEL_DIROPS | MAX_PAGES;
const ASYNC_READ: u32 = 1;
const BIG_WRITES: u32 = 1 << 5;
const ASYNC_DIO: u32 = 1 << 15;
const PARALLEL_DIROPS: u32 = 1 << 18;
const MAX_PAGES: u32 = 1 << 22;
/// The kernel keeps no pages of an open file, and lets several writes of it through at once.
const FILE_FLAGS: u32 = DIRECT_IO | PARALLEL_DIRECT_WRITES;
const DIRECT_IO: u32 = 1;
const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
/// The flags of a write: those its file was opened with, and `O_DSYNC` also for a write with `RWF_DSYNC`. `O_SYNC`
/// includes this bit.
const O_DSYNC: u32 = 0o10000;
/// `fuse_setattr_in.valid`: the size is to be changed.
const WITH_SIZE: u32 = 1 << 3;

/// What the kernel wants.
#[derive(Debug, PartialEq, Eq)]
pub enum Ask<'a> {
    /// The first request.
    Begin,
    /// What a name stands for.
    Find(&'a str),
    /// Size and kind.
    Describe,
    /// A change of the size, or of what no data directory needs.
    Change(Option<u64>),
    /// A new directory.
    MakeDir(&'a str),
    /// A new file, opened.
    Create(&'a str),
    /// A new symbolic link.
    Symlink {
        name: &'a str,
        target: &'a str,
    },
    /// What a symbolic link points to.
    ReadLink,
    /// A name is to go.
    Remove(&'a str),
    /// A name in the node's directory is to change, into one in another.
    Rename {
        name: &'a str,
        dir: u64,
        new: &'a str,
    },
    /// The file with this number gets a name in the node's directory.
    Link {
        file: u64,
        name: &'a str,
    },
    Open,
    OpenDir,
    Read {
        offset: u64,
        len: usize,
    },
    /// Durable ones are answered when a power failure cannot undo them.
    Write {
        offset: u64,
        data: &'a [u8],
        durable: bool,
    },
    /// The file is to be as long as this.
    Reserve {
        bytes: u64,
    },
    /// `fsync` or `fdatasync`, of a file or a directory.
    Sync,
    /// Names from the one with this place on, in so many bytes.
    List {
        from: u64,
        len: usize,
    },
    Space,
    /// An open file was closed.
    Close,
    /// Nothing to do, but it wants an answer.
    Nothing,
    /// Wants no answer.
    Silent,
    /// What this file system does not do.
    Other,
}

/// One request.
#[derive(Debug)]
pub struct Request<'a> {
    /// To be repeated in the answer.
    pub number: u64,
    /// The file or directory it is about.
    pub node: u64,
    /// What is wanted.
    pub ask: Ask<'a>,
}

impl<'a> Request<'a> {
    /// The request in `bytes`; `None` when it is not one.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let operation = u32_at(bytes, 4)?;
        let (number, node) = (u64_at(bytes, 8)?, u64_at(bytes, 16)?);
        let ask = parse_ask(operation, bytes.get(HEADER_BYTES..)?)?;
        Some(Self { number, node, ask })
    }
}

fn parse_ask(operation: u32, args: &[u8]) -> Option<Ask<'_>> {
    let size = |at| u32_at(args, at).map(|size| size as usize);
    Some(match operation {
        1 => Ask::Find(name(args)?.0),
        // FORGET, INTERRUPT, BATCH_FORGET
        2 | 36 | 42 => Ask::Silent,
        3 => Ask::Describe,
        4 => Ask::Change((u32_at(args, 0)? & WITH_SIZE != 0).then_some(u64_at(args, 16)?)),
        5 => Ask::ReadLink,
        6 => Ask::Symlink { name: name(args)?.0, target: name(name(args)?.1)?.0 },
        9 => Ask::MakeDir(name(args.get(8..)?)?.0),
        // UNLINK, RMDIR
        10 | 11 => Ask::Remove(name(args)?.0),
        // RENAME, and RENAME2 whose flags (exchange, no replacement) are not known here
        12 => rename(args, 8)?,
        45 if u32_at(args, 8)? == 0 => rename(args, 16)?,
        13 => Ask::Link { file: u64_at(args, 0)?, name: name(args.get(8..)?)?.0 },
        14 => Ask::Open,
        15 => Ask::Read { offset: u64_at(args, 8)?, len: size(16)? },
        16 => Ask::Write {
            offset: u64_at(args, 8)?,
            data: args.get(40..40 + size(16)?)?,
            durable: u32_at(args, 32)? & O_DSYNC != 0,
        },
        17 => Ask::Space,
        18 => Ask::Close,
        // FSYNC, FSYNCDIR
        20 | 30 => Ask::Sync,
        // FLUSH, RELEASEDIR, ACCESS
        25 | 29 | 34 => Ask::Nothing,
        26 => Ask::Begin,
        27 => Ask::OpenDir,
        28 => Ask::List { from: u64_at(args, 8)?, len: size(16)? },
        35 => Ask::Create(name(args.get(16..)?)?.0),
        // FALLOCATE without a mode
        43 if u32_at(args, 24)? == 0 => Ask::Reserve { bytes: u64_at(args, 8)? + u64_at(args, 16)? },
        _ => Ask::Other,
    })
}

fn rename(args: &[u8], names: usize) -> Option<Ask<'_>> {
    let (old, rest) = name(args.get(names..)?)?;
    Some(Ask::Rename { name: old, dir: u64_at(args, 0)?, new: name(rest)?.0 })
}

/// A name up to its final zero, and what follows.
fn name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|&byte| byte == 0)?;
    Some((std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_ne_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

/// What the kernel is told of a file or directory.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    /// Its number.
    pub node: u64,
    /// Its size; `None` is a directory.
    pub bytes: Option<u64>,
    /// For a symbolic link, the number of its names.
    pub link_names: Option<u32>,
}

/// A result in the making. Names and attributes are told with no time for which they may be kept: a power failure changes
/// them behind the kernel's back.
#[derive(Debug, Default)]
pub struct Answer(Vec<u8>);

impl Answer {
    /// The whole answer to request `number`, or its failure with an `errno`.
    pub fn seal(number: u64, outcome: Result<Self, i32>) -> Vec<u8> {
        let (errno, result) = match outcome {
            Ok(Self(result)) => (0, result),
            Err(errno) => (errno, Vec::new()),
        };
        let mut whole = Self(Vec::with_capacity(16 + result.len()));
        let length = u32::try_from(16 + result.len()).expect("answers are below 4 GiB");
        whole.u32s(&[length, errno.wrapping_neg().cast_unsigned()]);
        whole.u64s(&[number]);
        whole.0.extend_from_slice(&result);
        whole.0
    }

    fn u16s(&mut self, numbers: &[u16]) {
        numbers.iter().for_each(|number| self.0.extend_from_slice(&number.to_ne_bytes()));
    }

    fn u32s(&mut self, numbers: &[u32]) {
        numbers.iter().for_each(|number| self.0.extend_from_slice(&number.to_ne_bytes()));
    }

    fn u64s(&mut self, numbers: &[u64]) {
        numbers.iter().for_each(|number| self.0.extend_from_slice(&number.to_ne_bytes()));
    }

    /// The answer to [`Ask::Begin`].
    pub fn begin() -> Self {
        let mut answer = Self::default();
        answer.u32s(&[7, MINOR, 0, ABILITIES]);
        // At most 64 requests in the background, congested from 48 on.
        answer.u16s(&[64, 48]);
        answer.u32s(&[WRITE_BYTES_MAX as u32, 1]);
        answer.u16s(&[(WRITE_BYTES_MAX / 4096) as u16]);
        answer.0.resize(64, 0);
        answer
    }

    fn attributes(&mut self, Attributes { node, bytes, link_names }: Attributes) {
        let size = bytes.unwrap_or(4096);
        self.u64s(&[node, size, size.div_ceil(512), 0, 0, 0]);
        let mode = match (link_names, bytes) {
            (Some(_), _) => 0o120_777,
            (None, Some(_)) => 0o100_644,
            (None, None) => 0o40_755,
        };
        // Times in nanoseconds; mode, links, owner, group, device, block size, flags.
        self.u32s(&[0, 0, 0, mode, link_names.unwrap_or(1), 0, 0, 0, 4096, 0]);
    }

    /// The answer to [`Ask::Describe`] and [`Ask::Change`].
    pub fn description(of: Attributes) -> Self {
        let mut answer = Self::default();
        answer.u64s(&[0, 0]);
        answer.attributes(of);
        answer
    }

    /// The answer to what names a file or directory.
    pub fn entry(of: Attributes) -> Self {
        let mut answer = Self::default();
        answer.u64s(&[of.node, 0, 0, 0, 0]);
        answer.attributes(of);
        answer
    }

    /// Adds that the file is open, or answers [`Ask::Open`].
    pub fn opened(mut self) -> Self {
        self.u64s(&[0]);
        self.u32s(&[FILE_FLAGS, 0]);
        self
    }

    /// The answer to [`Ask::OpenDir`].
    pub fn opened_dir() -> Self {
        Self(vec![0; 16])
    }

    /// The answer to [`Ask::Read`].
    pub const fn bytes(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// The answer to [`Ask::Write`].
    pub fn written(bytes: usize) -> Self {
        let mut answer = Self::default();
        answer.u32s(&[u32::try_from(bytes).expect("writes are below 4 GiB"), 0]);
        answer
    }

    /// The answer to [`Ask::Space`]: so many free blocks of 4 KiB among `blocks`.
    pub fn space(blocks: u64, free: u64) -> Self {
        let mut answer = Self::default();
        answer.u64s(&[blocks, free, free, 1 << 20, 1 << 20]);
        answer.u32s(&[4096, 255, 4096, 0, 0, 0, 0, 0, 0, 0]);
        answer
    }

    /// Adds a name to the answer to [`Ask::List`], if there is room within `len`: the next one has the place `next`.
    pub fn name(&mut self, name: &str, of: Attributes, next: u64, len: usize) -> bool {
        let end = (self.0.len() + 24 + name.len()).next_multiple_of(8);
        let fits = end <= len;
        if fits {
            self.u64s(&[of.node, next]);
            let kind = if of.link_names.is_some() {
                10
            } else if of.bytes.is_some() {
                8
            } else {
                4
            };
            self.u32s(&[u32::try_from(name.len()).expect("names are short"), kind]);
            self.0.extend_from_slice(name.as_bytes());
            self.0.resize(end, 0);
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(operation: u32, args: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&((HEADER_BYTES + args.len()) as u32).to_ne_bytes());
        bytes.extend_from_slice(&operation.to_ne_bytes());
        bytes.extend_from_slice(&9u64.to_ne_bytes());
        bytes.extend_from_slice(&2u64.to_ne_bytes());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(args);
        bytes
    }

    /// D1: whether a write must survive is told by its flags, whichever way the program said it.
    #[test]
    fn a_durable_write_is_told_from_others() {
        for (flags, expected) in [(0o2u32, false), (0o10002, true), (0o4010002, true), (0o40002, false)] {
            let mut args = vec![0; 40];
            args[8..16].copy_from_slice(&4096u64.to_ne_bytes());
            args[16..20].copy_from_slice(&3u32.to_ne_bytes());
            args[32..36].copy_from_slice(&flags.to_ne_bytes());
            args.extend_from_slice(b"abc");
            let bytes = request(16, &args);
            let request = Request::parse(&bytes).expect("it is whole");
            assert_eq!((request.number, request.node), (9, 2));
            assert_eq!(
                request.ask,
                Ask::Write { offset: 4096, data: b"abc", durable: expected },
                "{flags:o}"
            );
            assert!(Request::parse(&bytes[..bytes.len() - 1]).is_none(), "a cut request is none");
        }
    }

    #[test]
    fn names_are_listed_as_long_as_there_is_room() {
        let mut answer = Answer::default();
        let file = Attributes { node: 7, bytes: Some(0), link_names: None };
        assert!(answer.name("first", file, 1, 64));
        assert!(answer.name("second", file, 2, 64));
        assert!(!answer.name("third", file, 3, 64));
        let whole = Answer::seal(1, Ok(answer));
        assert_eq!(whole.len(), 16 + 64);
        assert_eq!(Answer::seal(1, Err(2))[4..8], (-2i32).to_ne_bytes());
    }
}
