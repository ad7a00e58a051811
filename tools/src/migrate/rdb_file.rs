//! Reads the records of an RDB file.
//!
//! A file is a header, records and a checksum. The first byte of a record is an opcode or the type
//! of a key. A record does not state its length, so the reader must decode a value to find its end.

use std::borrow::Cow;

use pinion_state::limits::{FIELD_BYTES_MAX, KEY_BYTES_MAX, STREAM_ENTRY_BYTES_MAX, VALUE_BYTES_MAX};
use pinion_state::rdb::{self, Format, Item, crc64, kind, module};

use super::value::{Stop, Stored, take_string, visit};
use super::{Key, parse};

pub const HEADER_BYTES: usize = 9;
/// The first byte of each record that is not a key.
pub mod opcode {
    pub const SLOT_INFO: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const MODULE_DATA: u8 = 247;
    pub const IDLE_TIME: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const PROPERTY: u8 = 250;
    pub const SIZE_HINT: u8 = 251;
    pub const DEADLINE_MS: u8 = 252;
    pub const DEADLINE_SECONDS: u8 = 253;
    pub const SELECT: u8 = 254;
    pub const END: u8 = 255;
}
/// The lowest opcode of any Redis or Valkey version. Lower numbers are types.
const OPCODE_MIN: u8 = 243;
/// The longest string that SETRANGE and APPEND build.
const STRING_BYTES_MAX: usize = 512 << 20;
const ZIPMAP: u8 = 9;
/// The first version whose files end with a checksum.
const CHECKSUM_VERSION: u16 = 5;
const AOF: &str = "an append-only file (AOF), not an RDB file. Load it into Redis, then run BGSAVE or \
                   import from the running server with --old";

/// A part of a file.
pub enum Record<'a> {
    Key(Key, Stored<'a>),
    /// The source code of a function library.
    Library(Cow<'a, [u8]>),
    /// The database that a replication stream continues in.
    StreamDatabase(u32),
    /// The description of a key or other data that Pinion cannot store.
    Unsupported(String),
}

/// Iterates over the records of a file. An error names the offset.
pub struct Reader<'a> {
    file: &'a [u8],
    rest: &'a [u8],
    version: u16,
    db: u32,
    /// The offset of the end marker, once it has been read.
    end: Option<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(file: &'a [u8]) -> Result<Self, String> {
        let version = file.get(..HEADER_BYTES).and_then(|header| {
            parse(header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?)
        });
        let version = version.ok_or_else(|| format!("offset 0: {}", describe_other_file(file)))?;
        Ok(Self { file, rest: &file[HEADER_BYTES..], version, db: 0, end: None })
    }

    pub fn offset(&self) -> usize {
        self.file.len() - self.rest.len()
    }

    /// The next record, or `None` at the end marker.
    pub fn next_record(&mut self) -> Result<Option<Record<'a>>, String> {
        let mut deadline_ms = None;
        while self.end.is_none() {
            let (offset, mut key) = (self.offset(), None);
            match self.step(&mut deadline_ms, &mut key) {
                Ok(None) => {}
                Ok(record) => return Ok(record),
                Err(stop) => return Err(self.explain(offset, key, &stop)),
            }
        }
        Ok(None)
    }

    /// Checks the bytes after the end marker. Returns whether the file has a checksum.
    pub fn check_end(&self) -> Result<bool, String> {
        let (summed, len) = (self.offset(), if self.version < CHECKSUM_VERSION { 0 } else { 8 });
        let (stored, extra) = self.rest.split_at_checked(len).ok_or_else(|| {
            format!("offset {}: the file is truncated inside its checksum. Copy it again", self.file.len())
        })?;
        // Redis writes zeros if `rdbchecksum` is off.
        let has_checksum = stored.iter().any(|byte| *byte != 0);
        if has_checksum && stored != crc64(0, &self.file[..summed]).to_le_bytes() {
            return Err(format!(
                "offset {summed}: the checksum does not match, so the file is damaged before this offset. \
                 Copy it again, or save a new one"
            ));
        }
        match extra {
            [] => Ok(has_checksum),
            [b'*' | b'#', ..] => Err(format!("offset {}: commands follow the data: {AOF}", summed + len)),
            _ => Err(format!("offset {}: {} bytes follow the end of the data", summed + len, extra.len())),
        }
    }

    fn explain(&self, offset: usize, key: Option<Key>, stop: &Stop) -> String {
        let place = key.map_or(format!("offset {offset}"), |key| format!("offset {offset}, {key}"));
        let (content, stored) = self.file.split_at(self.file.len() - 8);
        match stop {
            Stop::Visitor(why) if why == AOF => format!("{place}: {why}"),
            // The checksum tells an unknown format from damage.
            _ if stored == crc64(0, content).to_le_bytes() => format!(
                "{place}: {stop}. The file is intact, but its later records cannot be found. \
                 Remove this data from the source, and save again"
            ),
            _ if content.last() != Some(&opcode::END) => format!(
                "{place}: the file is truncated: it ends at offset {} without an end marker. Copy it again",
                self.file.len()
            ),
            // The last bytes of a truncated file can look like an end marker.
            _ => {
                format!("{place}: {stop}. The file is damaged or truncated. Copy it again, or save a new one")
            }
        }
    }

    /// Reads one opcode or key. `current` receives the key as soon as it is known.
    fn step(
        &mut self,
        deadline_ms: &mut Option<u64>,
        current: &mut Option<Key>,
    ) -> Result<Option<Record<'a>>, Stop> {
        match self.take::<1>()?[0] {
            opcode::END => self.end = Some(self.offset()),
            opcode::SELECT => self.db = self.length()?.try_into().map_err(|_| rdb::Error::Malformed)?,
            opcode::DEADLINE_MS => *deadline_ms = Some(i64::from_le_bytes(self.take()?).max(1) as u64),
            opcode::DEADLINE_SECONDS => {
                *deadline_ms = Some(i32::from_le_bytes(self.take()?).max(1) as u64 * 1000);
            }
            opcode::FREQUENCY => drop(self.take::<1>()?),
            opcode::IDLE_TIME => self.skip_lengths(1)?,
            opcode::SIZE_HINT => self.skip_lengths(2)?,
            opcode::SLOT_INFO => self.skip_lengths(3)?,
            opcode::LIBRARY => return Ok(Some(Record::Library(take_string(&mut self.rest)?))),
            opcode::PROPERTY => match (&*take_string(&mut self.rest)?, &*take_string(&mut self.rest)?) {
                (b"repl-stream-db", db) => return Ok(parse(db).map(Record::StreamDatabase)),
                (b"aof-base" | b"aof-preamble", b"1") => return Err(Stop::Visitor(AOF.to_owned())),
                _ => {}
            },
            opcode::MODULE_DATA => {
                let module = self.skip_module()?;
                return Ok(Some(Record::Unsupported(format!("global data of the module type {module}"))));
            }
            number @ OPCODE_MIN.. => return Err(Stop::Visitor(format!("unsupported opcode {number}"))),
            number => {
                let key = Key { db: self.db, name: take_string(&mut self.rest)?.into_owned() };
                return self.value(number, key, *deadline_ms, current).map(Some);
            }
        }
        Ok(None)
    }

    fn value(
        &mut self,
        number: u8,
        key: Key,
        deadline_ms: Option<u64>,
        current: &mut Option<Key>,
    ) -> Result<Record<'a>, Stop> {
        let start = self.offset();
        let mut excess = None;
        let unsupported = match (number, Format::of(number, self.version)) {
            (kind::STRING, _) => take_string(&mut self.rest)
                .map(|string| (string.len() > STRING_BYTES_MAX).then(|| "string above 512 MiB".to_owned())),
            (_, Some(format)) => visit(format, &mut self.rest, |item| {
                excess = excess.or_else(|| exceeded_limit(&item));
                Ok(())
            })
            .map(|()| excess.map(str::to_owned)),
            (module::KIND, _) => {
                self.skip_module().map(|name| match module::decode(&self.file[start..self.offset()]) {
                    Some(module::Value::Json(text)) => {
                        pinion_state::operation::json::canonical(&text).is_err().then(|| {
                            "JSON document that is invalid, above 64 MiB or deeper than 128 levels".to_owned()
                        })
                    }
                    Some(module::Value::Bloom(_)) => None,
                    None => Some(format!("module type {name}")),
                })
            }
            (ZIPMAP, _) => take_string(&mut self.rest).map(|_| Some("hash in the zipmap encoding".into())),
            _ => Err(Stop::Visitor(format!("unsupported RDB type {number} (RDB version {})", self.version))),
        };
        match unsupported {
            Ok(Some(name)) => Ok(Record::Unsupported(format!("{key}: {name}"))),
            Ok(None) if key.name.len() > KEY_BYTES_MAX => {
                Ok(Record::Unsupported(format!("{key}: key above 32 KiB")))
            }
            Ok(None) => {
                let body = self.file[start..self.offset()].into();
                Ok(Record::Key(key, Stored { kind: number, version: self.version, body, deadline_ms }))
            }
            Err(stop) => {
                *current = Some(key);
                Err(stop)
            }
        }
    }

    /// Skips the data of a module, which is a list of tagged items. Returns the name of its type.
    fn skip_module(&mut self) -> Result<String, Stop> {
        // The id holds 9 characters of 6 bits, and a version of 10 bits.
        let id = self.length()?;
        loop {
            match self.length()? {
                0 => break,
                1 | 2 => self.skip_lengths(1)?,
                3 => drop(self.take::<4>()?),
                4 => drop(self.take::<8>()?),
                5 => drop(rdb::take_string(&mut self.rest)?),
                _ => return Err(rdb::Error::Malformed.into()),
            }
        }
        Ok((0..9).map(|index| char::from(module::ALPHABET[(id >> (58 - 6 * index)) as usize & 63])).collect())
    }

    fn skip_lengths(&mut self, count: usize) -> Result<(), Stop> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn length(&mut self) -> Result<u64, Stop> {
        Ok(match self.take()? {
            [first @ 0..0x40] => first.into(),
            [first @ 0x40..0x80] => u16::from_be_bytes([first & 0x3f, self.take::<1>()?[0]]).into(),
            [0x80] => u32::from_be_bytes(self.take()?).into(),
            [0x81] => u64::from_be_bytes(self.take()?),
            _ => return Err(rdb::Error::Malformed.into()),
        })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Stop> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(rdb::Error::Malformed)?;
        self.rest = rest;
        Ok(*taken)
    }
}

/// Describes the collection of an item that is beyond a limit of Pinion.
fn exceeded_limit(item: &Item<'_>) -> Option<&'static str> {
    let longest = match item {
        Item::Element(string) | Item::Scored { member: string, .. } => string.len(),
        Item::Field { field, value, .. } => field.len().max(value.len()),
        Item::Entry { fields, .. } => {
            let lengths = fields.iter().map(|field| field.len());
            if lengths.clone().sum::<usize>() > STREAM_ENTRY_BYTES_MAX {
                return Some("stream with an entry above 17 MiB");
            }
            lengths.max()?
        }
        Item::Group { name, .. } | Item::Consumer { name, .. } => {
            return (name.len() > FIELD_BYTES_MAX)
                .then_some("stream with a group or consumer name above 32 KiB");
        }
        Item::Counters { .. } | Item::Pending { .. } => return None,
    };
    (longest > VALUE_BYTES_MAX).then_some("collection with a string above 16 MiB")
}

/// Says what a file without an RDB header is, and what to do with it.
fn describe_other_file(file: &[u8]) -> String {
    let packed = |format: &str, program: &str| format!("this is {format}. Unpack it with `{program}` first");
    match file {
        [] => "the file is empty. Wait until Redis has saved it, and copy it again".to_owned(),
        [0x1f, 0x8b, ..] => packed("a gzip file", "gunzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => packed("a Zstandard file", "unzstd"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => packed("an xz file", "unxz"),
        [b'B', b'Z', b'h', ..] => packed("a bzip2 file", "bunzip2"),
        [0x04, 0x22, 0x4d, 0x18, ..] => packed("an LZ4 file", "unlz4"),
        [b'P', b'K', 3, 4, ..] => packed("a ZIP archive", "unzip"),
        _ if file.get(257..262) == Some(b"ustar") => packed("a tar archive", "tar -xf"),
        [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => format!("this is {AOF}"),
        _ if file.starts_with(b"file ") => format!("this is the manifest of {AOF}"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0xef, 0xbb, 0xbf, ..] => {
            "the file was converted to text, as `>` in PowerShell does. Copy it again as binary".to_owned()
        }
        _ if file.starts_with(b"UkVESVM") || file.starts_with(b"VkFMS0VZ") => packed("Base64", "base64 -d"),
        _ if file.len() < HEADER_BYTES && [b"REDIS", b"VALKE"].iter().any(|m| m[0] == file[0]) => {
            "the file is truncated inside its header. Copy it again".to_owned()
        }
        _ => "this is not an RDB file, which begins with REDIS or VALKEY. BGSAVE writes one".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(records: &[u8]) -> Vec<u8> {
        let file = [b"REDIS0011", records, &[opcode::END]].concat();
        [&file[..], &crc64(0, &file).to_le_bytes()].concat()
    }

    /// A line for each record.
    fn read(file: &[u8]) -> Result<Vec<String>, String> {
        let (mut reader, mut lines) = (Reader::new(file)?, Vec::new());
        while let Some(record) = reader.next_record()? {
            lines.push(match record {
                Record::Key(key, value) => format!("{key} {} {:?}", value.type_name(), value.deadline_ms),
                Record::Library(source) => format!("library {}", source.escape_ascii()),
                Record::StreamDatabase(db) => format!("stream {db}"),
                Record::Unsupported(description) => description,
            });
        }
        reader.check_end().map(|_| lines)
    }

    const RECORDS: &[u8] = b"\xfa\x0erepl-stream-db\xc0\x03\xf5\x04code\xfe\x02\xfb\x02\x01\xf4\x01\x02\x03\
        \xfc\xe8\x03\0\0\0\0\0\0\xf8\x05\x00\x01a\x01v\xfd\x02\0\0\0\xf9\x07\x01\x01l\x02\x01x\x01y\
        \x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x01\x00\x02\x01s\x01\x01m";

    #[test]
    fn every_kind_of_record_is_read() {
        let expected = [
            "stream 3",
            "library code",
            "db 2 key \"a\" string Some(1000)",
            "db 2 key \"l\" list Some(2000)",
            "db 2 key \"j\": module type ReJSON-RL",
            "db 2 key \"s\" set None",
        ];
        assert_eq!(read(&sealed(RECORDS)).unwrap(), expected);
    }

    #[test]
    fn every_truncation_and_bit_flip_is_refused_with_an_offset() {
        // The bytes of this value look like end markers.
        let file = sealed(&[RECORDS, b"\x00\x01m\x10", &[opcode::END; 16]].concat());
        for len in 1..file.len() {
            let why = read(&file[..len]).unwrap_err();
            assert!(why.starts_with("offset ") && why.contains("truncated"), "{len}: {why}");
        }
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&damaged).is_err_and(|why| why.starts_with("offset ")), "bit {bit}");
        }
    }

    #[test]
    fn unknown_type_is_reported_with_its_key() {
        let why = read(&sealed(b"\x63\x03newdata")).unwrap_err();
        assert!(why.starts_with("offset 9, db 0 key \"new\": unsupported RDB type 99"), "{why}");
        assert!(why.contains("intact"), "{why}");
    }

    #[test]
    fn other_files_are_named() {
        let with_commands = [&sealed(b"")[..], b"*1\r\n$5\r\nMULTI\r\n"].concat();
        for (file, cause) in [
            (&b""[..], "empty"),
            (b"\x1f\x8b\x08\0\0\0\0\0\0\x03", "gunzip"),
            (b"*2\r\n$6\r\nSELECT\r\n", "AOF"),
            (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "manifest"),
            (&sealed(b"\xfa\x08aof-base\xc0\x01"), "AOF"),
            (&with_commands, "AOF"),
            (b"\xff\xfeR\0E\0D\0I\0S\0", "converted to text"),
            (b"port 6379\nsave 60 1\n", "not an RDB file"),
        ] {
            assert!(read(file).is_err_and(|why| why.contains(cause)), "{cause}: {:?}", read(file));
        }
    }
}
