//! The text of scripts and libraries: digests, the `#!` line and flags.

use std::convert::Infallible;

use sha1::{Digest as _, Sha1};

/// A script or a library has at most this many bytes.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;
/// The name of a library or a function has at most this many bytes.
const NAME_BYTES_MAX: usize = 1024;

/// The text of an error reply.
pub type Failure = Vec<u8>;

/// An error with the code `ERR`.
pub fn failure(parts: &[&[u8]]) -> Failure {
    [b"ERR ", &parts.concat()[..]].concat()
}

/// A SHA-1 digest in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest([u8; 40]);

impl Digest {
    pub fn of(text: &[u8]) -> Self {
        let Ok(digest) = Self::of_pieces(text, |_| Ok::<(), Infallible>(()));
        digest
    }

    /// Calls `before` for each piece of `text`, so that a long computation can pause or end.
    pub fn of_pieces<E>(text: &[u8], mut before: impl FnMut(&[u8]) -> Result<(), E>) -> Result<Self, E> {
        let mut hasher = Sha1::new();
        text.chunks(16 << 10).try_for_each(|piece| before(piece).map(|()| hasher.update(piece)))?;
        let bytes = hasher.finalize();
        let digit = |at: usize| bytes[at / 2] >> (4 - at % 2 * 4) & 15;
        Ok(Self(std::array::from_fn(|at| b"0123456789abcdef"[usize::from(digit(at))])))
    }

    /// Accepts 40 bytes in either case. Other letters name no script.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut hex = <[u8; 40]>::try_from(text).ok()?;
        hex.make_ascii_lowercase();
        Some(Self(hex))
    }

    pub const fn hex(&self) -> &[u8] {
        &self.0
    }
}

/// What a script or a function declares about itself. Bit `n` stands for `NAMES[n]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Adds the flag of this name, if there is one.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        Self::NAMES.iter().position(|known| known.as_bytes() == name).map(|bit| Self(self.0 | 1 << bit))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..).zip(Self::NAMES).filter_map(move |(bit, name)| (self.0 & 1 << bit != 0).then_some(name))
    }

    pub const fn forbids_writes(self) -> bool {
        self.0 & 1 != 0
    }

    pub const fn allows_full_memory(self) -> bool {
        self.0 & 2 != 0
    }

    pub const fn forbids_cluster(self) -> bool {
        self.0 & 8 != 0
    }
}

/// The text of a script or a library.
#[derive(Debug)]
pub struct Source {
    pub digest: Digest,
    pub text: Box<[u8]>,
}

impl Source {
    pub fn new(text: &[u8]) -> Result<Self, Failure> {
        if text.len() > SOURCE_BYTES_MAX {
            return Err("TOOLONG a script or a library may have 1 MiB: pass its data as arguments".into());
        }
        Ok(Self { digest: Digest::of(text), text: text.into() })
    }

    /// The length of the `#!` line without its end. It is 0 if there is none, and `None` if it does not end.
    fn header_len(&self) -> Option<usize> {
        if self.text.starts_with(b"#!") { memchr::memchr(b'\n', &self.text) } else { Some(0) }
    }

    /// The words of the `#!` line.
    fn header(&self) -> Option<impl Iterator<Item = &[u8]>> {
        let words = self.text[..self.header_len()?].split(u8::is_ascii_whitespace);
        Some(words.filter(|word| !word.is_empty()))
    }

    /// The Lua code. It keeps its line numbers.
    pub fn code(&self) -> &[u8] {
        &self.text[self.header_len().unwrap_or(0)..]
    }

    /// The flags of a script, or `None` if it has no `#!` line.
    pub fn script_flags(&self) -> Result<Option<Flags>, Failure> {
        if !self.text.starts_with(b"#!") {
            return Ok(None);
        }
        let mut words = self.header().ok_or_else(|| failure(&[b"Invalid script shebang"]))?;
        if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
            return Err(failure(&[b"Unexpected engine in script shebang: ", engine]));
        }
        let mut flags = Flags::default();
        for word in words {
            let names = word
                .strip_prefix(b"flags=")
                .ok_or_else(|| failure(&[b"Unknown lua shebang option: ", word]))?;
            for name in names.split(|&byte| byte == b',').filter(|_| !names.is_empty()) {
                flags = flags
                    .with(name)
                    .ok_or_else(|| failure(&[b"Unexpected flag in script shebang: ", name]))?;
            }
        }
        Ok(Some(flags))
    }

    /// The name of a library.
    pub fn library_name(&self) -> Result<&[u8], Failure> {
        let mut words = self.header().ok_or_else(|| failure(&[b"Invalid library metadata"]))?;
        let engine = &words.next().ok_or_else(|| failure(&[b"Missing library metadata"]))?[2..];
        let mut name = None;
        for word in words {
            let Some((_, value)) =
                word.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name="))
            else {
                return Err(failure(&[b"Invalid metadata value given: ", word]));
            };
            let quoted =
                [b"\"", b"'"].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
            if name.replace(quoted.unwrap_or(value)).is_some() {
                return Err(failure(&[b"Invalid metadata value, name argument was given multiple times"]));
            }
        }
        let name = name.ok_or_else(|| failure(&[b"Library name was not given"]))?;
        check_name(name).map_err(|complaint| failure(&[complaint.as_bytes()]))?;
        if engine.eq_ignore_ascii_case(b"lua") {
            Ok(name)
        } else {
            Err(failure(&[b"Engine '", engine, b"' not found"]))
        }
    }
}

/// Checks the name of a library or a function.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        Err("the name of a library or a function may have 1024 bytes")
    } else if name.is_empty() || !name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        Err(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        )
    } else {
        Ok(())
    }
}

/// What a library declares about one of its functions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Function {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}
