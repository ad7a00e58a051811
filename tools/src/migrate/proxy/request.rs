//! Classifies a client's request, and derives the commands that repeat its effect on the secondary.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use pinion_command::{Spec, find, key_uses};
use pinion_protocol::resp;
use pinion_protocol::resp::reply::Value;
use sha1::{Digest, Sha1};

use crate::migrate::connection::{error_code, strings};
use crate::migrate::value::hash;
use crate::migrate::{Command, Key, command, deadline, destination, is, now_ms, parse, text};

/// The proxy forgets the oldest scripts beyond this size.
const SCRIPT_BYTES_MAX: usize = 64 << 20;
/// The memory that a remembered script takes besides its source.
const SCRIPT_OVERHEAD_BYTES: usize = 256;

/// What a request may do to the data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    None,
    Read,
    Write,
    /// It may write keys that it does not name: a script, or a write without keys such as FLUSHALL.
    WriteAny,
    /// Pinion does not know the command. The proxy assumes that it writes its first argument.
    Unknown,
}

pub struct Request {
    pub words: Command,
    /// `None` for an unknown command, or a wrong number of arguments.
    spec: Option<&'static Spec>,
    /// The indices of its keys.
    keys: Vec<usize>,
    pub access: Access,
}

/// A command for the secondary.
pub struct Replay {
    pub db: u32,
    pub command: Command,
    /// The name of the client's command.
    pub name: &'static str,
    pub keys: Vec<Key>,
    /// The digest of the primary's reply.
    pub expected: u64,
    pub order: Order,
    pub is_read: bool,
}

/// What the secondary needs after a request has run on the primary.
pub enum Effect {
    None,
    Replay(Replay),
    /// The effect is not known, so these keys must be copied.
    Copy(Vec<Key>),
    /// The same, for all keys.
    CopyAll,
    /// Pinion lacks the command with this name. The keys must be copied.
    Unsupported(String, Vec<Key>),
}

/// Which order in an array reply is specified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    All,
    /// Pairs come in any order.
    Pairs,
    None,
}

impl Request {
    pub fn new(request: resp::Request<'_>) -> Self {
        let words: Command = request.args(0).map(<[u8]>::to_vec).collect();
        let Ok((_, spec)) = find(request) else {
            let is_container = pinion_command::lookup(&words[0]).is_some();
            let (keys, access) = match words.len() {
                2.. if !is_container => (vec![1], Access::Unknown),
                _ => (Vec::new(), Access::None),
            };
            return Self { words, spec: None, keys, access };
        };
        if !spec.takes(words.len()) {
            return Self { words, spec: None, keys: Vec::new(), access: Access::None };
        }
        let mut keys: Vec<usize> = key_uses(spec, &request).into_iter().map(|(index, _)| index).collect();
        keys.retain(|index| *index < words.len());
        let access = match spec.name {
            "eval" | "evalsha" | "fcall" => Access::WriteAny,
            _ if spec.has_flag("write") && keys.is_empty() => Access::WriteAny,
            _ if spec.has_flag("write") => Access::Write,
            _ if spec.has_flag("readonly") && !keys.is_empty() => Access::Read,
            _ => Access::None,
        };
        Self { words, spec: Some(spec), keys, access }
    }

    /// The name in Pinion's command table, such as `get` or `client|id`.
    pub fn name(&self) -> &'static str {
        self.spec.map_or("", |spec| spec.name)
    }

    pub fn bytes(&self) -> usize {
        command_bytes(&self.words)
    }

    pub fn key_hashes(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().map(|index| hash(&self.words[*index]))
    }

    /// The timeout in milliseconds if the request blocks. 0 means no timeout.
    pub fn block_ms(&self) -> Option<u64> {
        let seconds = match self.name() {
            "xread" | "xreadgroup" => {
                let first = if self.name() == "xread" { 1 } else { 4 };
                let options = self.words.get(first..*self.keys.first()?)?;
                return parse(&options.windows(2).rfind(|pair| is(&pair[0], "BLOCK"))?[1]);
            }
            "blmpop" | "bzmpop" => &self.words[1],
            "blpop" | "brpop" | "brpoplpush" | "blmove" | "bzpopmin" | "bzpopmax" => self.words.last()?,
            _ => return None,
        };
        // The server refuses an invalid timeout at the first attempt.
        Some((parse::<f64>(seconds).unwrap_or(0.0) * 1000.0).ceil() as u64)
    }

    /// The indices of the key and the id of each stream that an XREAD reads from `$`.
    pub fn open_stream_ids(&self) -> Vec<(usize, usize)> {
        let pairs = self.keys.iter().map(|index| (*index, index + self.keys.len()));
        pairs
            .filter(|(_, id)| self.name() == "xread" && self.words.get(*id).is_some_and(|id| id == b"$"))
            .collect()
    }

    /// Makes an approximate trim exact, because servers approximate differently.
    pub fn make_trim_exact(&mut self) {
        if matches!(self.name(), "xadd" | "xtrim") {
            let end = options_end(&self.words);
            let Some(tilde) = (3..end).find(|index| self.words[*index] == b"~") else { return };
            self.words[tilde] = b"=".to_vec();
            if let Some(limit) = (2..end.saturating_sub(1)).find(|index| is(&self.words[*index], "LIMIT")) {
                self.words.drain(limit..limit + 2);
            }
        }
    }

    fn keys_in(&self, db: u32) -> Vec<Key> {
        let named = self.keys.iter().map(|index| Key { db, name: self.words[*index].clone() });
        named.chain(destination(db, &self.words).filter(|key| key.db != db)).collect()
    }

    /// The effect of a request that may or may not have run.
    pub fn uncertain_effect(&self, db: u32) -> Effect {
        match self.access {
            Access::None | Access::Read => Effect::None,
            Access::Write | Access::Unknown => Effect::Copy(self.keys_in(db)),
            Access::WriteAny => Effect::CopyAll,
        }
    }

    /// The effect of a request that the primary answered with `reply`.
    pub fn effect(&self, db: u32, reply: &Value, shadows_reads: bool) -> Effect {
        let (name, words) = (self.name(), &self.words);
        let tips = self.spec.map_or("", |spec| spec.tips);
        let is_script = self.access == Access::WriteAny && !self.keys.is_empty();
        match error_code(reply) {
            "" => {}
            "UNKNOWN" => return self.uncertain_effect(db),
            // A script that fails keeps its earlier writes.
            code if is_script && !matches!(code, "NOSCRIPT" | "NOAUTH" | "NOPERM") => {
                return Effect::Copy(self.keys_in(db));
            }
            _ => return Effect::None,
        }
        let order = match name {
            "hgetall" => Order::Pairs,
            _ if tips.contains("nondeterministic_output_order") => Order::None,
            _ => Order::All,
        };
        let is_comparable = !tips.split(' ').any(|tip| tip == "nondeterministic_output")
            && !["object|", "memory|", "xinfo|"].iter().any(|prefix| name.starts_with(prefix))
            && !matches!(
                name,
                "httl" | "hpttl" | "expiretime" | "pexpiretime" | "hexpiretime" | "hpexpiretime"
            );
        let (mut replayed, mut expected) = (None, digest(reply, order));
        match (self.access, name, reply) {
            (Access::None, ..) => return Effect::None,
            (Access::Read, ..) if !(shadows_reads && is_comparable) => return Effect::None,
            // The primary has accepted the name, so it is not a value.
            (Access::Unknown, ..) => {
                return Effect::Unsupported(words[0].escape_ascii().to_string(), self.keys_in(db));
            }
            // SORT depends on the locale, and on keys that it does not name.
            (_, "sort", Value::Int(_)) => return Effect::Copy(self.keys_in(db)),
            (_, "sort", _) | (_, "spop" | "xadd", Value::Bulk(None)) => return Effect::None,
            (_, "spop", _) => {
                let members = strings(match reply {
                    Value::Array(_) => reply.clone(),
                    _ => Value::Array(vec![reply.clone()]),
                });
                if members.is_empty() {
                    return Effect::None;
                }
                expected = digest(&Value::Int(members.len() as i64), order);
                replayed = Some([command(&[b"SREM", &words[1]]), members].concat());
            }
            (_, "xadd", Value::Bulk(Some(id))) => {
                let mut explicit = words.clone();
                let Some(slot) = explicit.get_mut(options_end(words)) else { return Effect::None };
                slot.clone_from(id);
                replayed = Some(explicit);
            }
            _ => {}
        }
        let mut command = replayed.unwrap_or_else(|| words.clone());
        deadline::make_absolute(&mut command, now_ms());
        let (keys, is_read) = (self.keys_in(db), self.access == Access::Read);
        Effect::Replay(Replay { db, command, name, keys, expected, order, is_read })
    }
}

/// The memory that a command takes.
pub fn command_bytes(command: &Command) -> usize {
    command.iter().map(|word| word.len() + 2 * size_of::<Vec<u8>>()).sum()
}

/// The index after the options of an XADD or XTRIM. XADD has its id there.
fn options_end(words: &Command) -> usize {
    let mut index = 2;
    while let Some(word) = words.get(index) {
        index += match &word.to_ascii_uppercase()[..] {
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"MAXLEN" | b"MINID" if words.get(index + 1).is_some_and(|next| next == b"~" || next == b"=") => {
                3
            }
            b"MAXLEN" | b"MINID" | b"LIMIT" | b"IDMPAUTO" => 2,
            b"IDMP" => 3,
            _ => break,
        };
    }
    index.min(words.len())
}

/// A hash of a reply that is the same in RESP2 and RESP3. It ignores nesting and the format of numbers.
pub fn digest(reply: &Value, order: Order) -> u64 {
    fn fold(state: u64, value: &Value) -> u64 {
        let leaf = |bytes: &[u8]| match parse::<f64>(bytes) {
            // Long integers keep their text, because a float would round them.
            Some(number) if bytes.iter().any(|byte| b".e".contains(byte)) => hash((state, text(number))),
            _ => hash((state, bytes)),
        };
        match value {
            Value::Array(values) => values.iter().fold(state, fold),
            Value::Bulk(None) => hash(state),
            Value::Bulk(Some(bytes)) => leaf(bytes),
            Value::Simple(status) => leaf(status.as_bytes()),
            Value::Int(number) => leaf(&text(number)),
            Value::Error(_) => hash((state, "error", error_code(value))),
        }
    }
    match (reply, order) {
        (Value::Array(values), Order::Pairs | Order::None) => {
            let parts = values.chunks(if order == Order::Pairs { 2 } else { 1 });
            parts.fold(0, |sum, part| sum.wrapping_add(part.iter().fold(0, fold)))
        }
        _ => fold(0, reply),
    }
}

/// The scripts that clients have sent. The proxy sends sources to the servers instead of digests,
/// because either server may lack a script.
#[derive(Default)]
pub struct Scripts {
    sources: BTreeMap<Vec<u8>, Vec<u8>>,
    oldest_first: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Scripts {
    /// Remembers a script that the request has, or replaces a digest in it.
    pub fn resolve(&mut self, request: &mut Request) {
        // No script has this digest, so the server tells the client to send the source.
        let unknown = || vec![b'0'; 40];
        let (name, words) = (request.name(), &mut request.words);
        match name {
            "eval" | "eval_ro" => self.remember(&words[1]),
            "script|load" => self.remember(&words[2]),
            "evalsha" | "evalsha_ro" => match self.sources.get(&words[1].to_ascii_lowercase()) {
                Some(source) => {
                    words[0] = text(if name == "evalsha" { "EVAL" } else { "EVAL_RO" });
                    words[1].clone_from(source);
                }
                None => words[1] = unknown(),
            },
            "script|exists" => {
                let is_unknown = |sha: &&mut Vec<u8>| !self.sources.contains_key(&sha.to_ascii_lowercase());
                words[2..].iter_mut().filter(is_unknown).for_each(|sha| *sha = unknown());
            }
            _ => {}
        }
    }

    fn remember(&mut self, source: &[u8]) {
        let mut sha = String::new();
        for byte in Sha1::digest(source) {
            let _ = write!(sha, "{byte:02x}");
        }
        if self.sources.contains_key(sha.as_bytes()) {
            return;
        }
        self.sources.insert(text(&sha), source.to_vec());
        self.oldest_first.push_back(sha.into_bytes());
        self.bytes += source.len() + SCRIPT_OVERHEAD_BYTES;
        while self.bytes > SCRIPT_BYTES_MAX
            && let Some(source) = self.oldest_first.pop_front().and_then(|sha| self.sources.remove(&sha))
        {
            self.bytes -= source.len() + SCRIPT_OVERHEAD_BYTES;
        }
    }
}
