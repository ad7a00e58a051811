//! A value in the RDB format, and its fingerprint.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::task::{Context, Poll, Waker};

use pinion_state::KeyType;
use pinion_state::rdb::{self, Format, Item, Sink, Text, crc64, kind, lzf, module};

/// The bytes of a DUMP payload after its value: the version and the checksum.
pub const FOOTER_BYTES: usize = 10;
/// LZF expands 3 bytes to at most 264.
const EXPANSION_MAX: usize = 88;

/// After a string of such a length in a listpack, Redis 7.0 expects one byte more than Redis 8.8 and Valkey 9.1.
const DISPUTED_LENGTHS: [usize; 2] = [16_378, 2_097_146];

/// The value of a key, as DUMP or an RDB file serializes it.
#[derive(Clone, Debug)]
pub struct Stored<'a> {
    /// The RDB type.
    pub kind: u8,
    pub version: u16,
    pub body: Cow<'a, [u8]>,
    /// The expiry time, in Unix milliseconds.
    pub deadline_ms: Option<u64>,
}

/// Why the items of a collection were not all visited.
pub enum Stop {
    Decode(rdb::Error),
    /// The visitor failed.
    Visitor(String),
}

impl From<rdb::Error> for Stop {
    fn from(error: rdb::Error) -> Self {
        Self::Decode(error)
    }
}

impl std::fmt::Display for Stop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Visitor(why) => why,
            Self::Decode(rdb::Error::Malformed) => "the value is malformed or cut off",
            Self::Decode(rdb::Error::Encoding(_)) => "a string has an unknown encoding",
            Self::Decode(rdb::Error::TooManyFields) => "a stream entry has too many fields",
            Self::Decode(rdb::Error::UnownedPending) => {
                "the stream has pending entries without a consumer. Claim them with XAUTOCLAIM"
            }
        })
    }
}

struct Visitor<F>(F);

impl<F: FnMut(Item<'_>) -> Result<(), String>> Sink for Visitor<F> {
    type Error = Stop;

    async fn work(&mut self, _: usize) -> Result<(), Stop> {
        Ok(())
    }

    async fn item(&mut self, item: Item<'_>) -> Result<(), Stop> {
        self.0(item).map_err(Stop::Visitor)
    }
}

/// Takes a collection from the front of `input`, and passes its items to `visitor`.
pub fn visit(
    format: Format,
    input: &mut &[u8],
    visitor: impl FnMut(Item<'_>) -> Result<(), String>,
) -> Result<(), Stop> {
    let mut sink = Visitor(visitor);
    match std::pin::pin!(rdb::decode(format, input, &mut sink)).poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the sink never waits"),
    }
}

/// Takes a string from the front of `input`, and decompresses it.
pub fn take_string<'a>(input: &mut &'a [u8]) -> Result<Cow<'a, [u8]>, Stop> {
    match rdb::take_string(input)? {
        Text::Plain(bytes) => Ok(bytes),
        Text::Compressed(compressed, len) => {
            let (mut out, len) = (Vec::new(), len.min(compressed.len() * EXPANSION_MAX + 1));
            lzf::decompress(compressed, len, &mut out).ok_or(rdb::Error::Malformed)?;
            Ok(out.into())
        }
    }
}

impl Stored<'_> {
    /// Splits the reply of DUMP.
    pub fn from_payload(mut payload: Vec<u8>, deadline_ms: Option<u64>) -> Option<Stored<'static>> {
        let end = payload.len().checked_sub(FOOTER_BYTES).filter(|end| *end > 0)?;
        let version = u16::from_le_bytes([payload[end], payload[end + 1]]);
        payload.truncate(end);
        Some(Stored { kind: payload.remove(0), version, body: payload.into(), deadline_ms })
    }

    /// The argument of RESTORE.
    pub fn payload(&self) -> Vec<u8> {
        let mut payload = [&[self.kind], &*self.body, &self.version.to_le_bytes()].concat();
        payload.extend_from_slice(&crc64(0, &payload).to_le_bytes());
        payload
    }

    /// The format of a collection that Pinion supports.
    pub fn format(&self) -> Option<Format> {
        Format::of(self.kind, self.version)
    }

    /// A JSON document or a Bloom filter of Pinion.
    pub fn module(&self) -> Option<module::Value<'_>> {
        module::decode(&self.body).filter(|_| self.kind == module::KIND)
    }

    /// Whether this is a stream that Redis 7.0 and current servers encode differently. They crash on the other's form.
    pub fn depends_on_redis_version(&self) -> bool {
        let Some(format) = self.format().filter(|format| format.value_type == KeyType::Stream) else {
            return false;
        };
        let mut is_found = false;
        let _ = visit(format, &mut &*self.body, |item| {
            if let Item::Entry { fields, .. } = item {
                is_found |= fields.iter().any(|field| DISPUTED_LENGTHS.contains(&field.len()));
            }
            Ok(())
        });
        is_found
    }

    pub fn type_name(&self) -> Cow<'static, str> {
        match self.module() {
            Some(module::Value::Json(_)) => return "JSON".into(),
            Some(module::Value::Bloom(_)) => return "Bloom filter".into(),
            None => {}
        }
        match (self.kind, self.format()) {
            (kind::STRING, _) => KeyType::String.name().into(),
            (_, Some(format)) => format.value_type.name().into(),
            (6 | 7, None) => "module value".into(),
            (number, None) => format!("RDB type {number}").into(),
        }
    }

    /// Summarizes the value. Hash fields that expire before `now_ms` are left out.
    pub fn fingerprint(&self, now_ms: u64) -> Result<Fingerprint, String> {
        let mut print = Fingerprint {
            type_name: self.type_name(),
            content: 0,
            deadline_ms: self.deadline_ms,
            field_deadlines: BTreeMap::new(),
        };
        if self.kind == kind::STRING {
            let mut string = take_string(&mut &*self.body).map_err(|stop| stop.to_string())?;
            // Redis caches the count of a HyperLogLog in these bytes when it is read.
            if string.len() >= 16 && string.starts_with(b"HYLL") {
                string.to_mut()[8..16].fill(0);
            }
            print.content = hash(&string);
            return Ok(print);
        }
        if let Some(value) = self.module() {
            print.content = match value {
                module::Value::Json(text) => hash_json(&text),
                module::Value::Bloom(parts) => hash(parts),
            };
            return Ok(print);
        }
        let format = self.format().ok_or_else(|| format!("unsupported type: {}", print.type_name))?;
        let (mut index, mut group, mut consumer) = (0_u64, 0, 0);
        let visited = visit(format, &mut &*self.body, |item| {
            // A sum does not depend on the order, which differs between servers.
            print.content = print.content.wrapping_add(match item {
                Item::Element(element) => {
                    index += u64::from(format.value_type == KeyType::List);
                    hash((index, element))
                }
                // The addition turns -0 into 0.
                Item::Scored { member, score } => hash((member, (score + 0.0).to_bits())),
                Item::Field { deadline_ms: Some(deadline_ms), .. } if deadline_ms < now_ms => 0,
                Item::Field { field, value, deadline_ms } => {
                    print.field_deadlines.extend(deadline_ms.map(|deadline_ms| (hash(field), deadline_ms)));
                    hash((field, value))
                }
                Item::Entry { id, fields } => hash((id, fields)),
                Item::Counters { last_id, .. } => hash(last_id),
                Item::Group { name, last_id, .. } => {
                    group = hash((name, last_id));
                    group
                }
                Item::Consumer { name, .. } => {
                    consumer = hash(name);
                    0
                }
                Item::Pending { id, deliveries, .. } => hash((group, consumer, id, deliveries)),
            });
            Ok(())
        });
        visited.map(|()| print).map_err(|stop| stop.to_string())
    }
}

/// A 64-bit hash that is the same throughout this process.
pub fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Servers print the same number in different ways.
fn hash_json(text: &[u8]) -> u64 {
    serde_json::from_slice::<serde_json::Value>(text)
        .map_or_else(|_| hash(text), |value| hash(value.to_string()))
}

/// A summary of a value that does not depend on its encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fingerprint {
    type_name: Cow<'static, str>,
    content: u64,
    deadline_ms: Option<u64>,
    /// The expiry times of hash fields, by the hash of the field.
    field_deadlines: BTreeMap<u64, u64>,
}

impl Fingerprint {
    /// Describes how the value on the new server differs from this one. It never quotes a value.
    pub fn difference(&self, new: &Self, tolerance_ms: u64) -> Option<String> {
        let is_close = |old_ms: u64, new_ms: u64| old_ms.abs_diff(new_ms) <= tolerance_ms;
        let fields_agree = self.field_deadlines.keys().eq(new.field_deadlines.keys())
            && self.field_deadlines.values().zip(new.field_deadlines.values()).all(|(a, b)| is_close(*a, *b));
        match (self.deadline_ms, new.deadline_ms) {
            _ if self.type_name != new.type_name => {
                Some(format!("type is {} on old and {} on new", self.type_name, new.type_name))
            }
            _ if self.content != new.content => Some(format!("{} values differ", self.type_name)),
            (Some(_), None) => Some("expires only on old".to_owned()),
            (None, Some(_)) => Some("expires only on new".to_owned()),
            (Some(old_ms), Some(new_ms)) if !is_close(old_ms, new_ms) => {
                Some(format!("expiry times differ by {} ms", old_ms.abs_diff(new_ms)))
            }
            _ => (!fields_agree).then(|| "expiry times of fields differ".to_owned()),
        }
    }
}
