//! What is sent: requests from templates, each chosen by its weight.

use std::io::Write;

use super::keys::Chooser;
use super::values::ValueSizes;

/// Keys of one scan at most, as YCSB's workload E has it.
const SCAN_KEYS_MAX: u64 = 100;
/// A key is `key:` and twelve digits.
pub const KEY_BYTES: usize = 16;
/// What stands before each request that a node takes over from another one (ASK).
const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

/// Separates the commands of one operation.
pub const SEPARATOR: &str = " ; ";
/// The most commands in one operation. Its replies are counted in a byte, and ASKING doubles them.
pub const COMMANDS_MAX: usize = 127;

/// A key without its last three digits names a collection of 1,000 keys.
const PREFIX_BYTES: usize = KEY_BYTES - 3;
const RANDOM_BYTES: usize = 16;
/// The placeholders of a command, each with its length. That of a value is added separately.
const PLACEHOLDERS: [(&str, Part, usize); 5] = [
    ("__key__", Part::Key, KEY_BYTES),
    ("__any_key__", Part::AnyKey, KEY_BYTES),
    ("__prefix__", Part::Prefix, PREFIX_BYTES),
    ("__random__", Part::Random, RANDOM_BYTES),
    ("__value__", Part::Value, 0),
];

/// A part of a request.
#[derive(Clone, Debug, PartialEq)]
enum Part {
    Text(Vec<u8>),
    Key,
    AnyKey,
    Prefix,
    Random,
    /// The length of an argument: so many bytes and so many values.
    Length(usize, usize),
    Value,
}

/// How the key of a request comes about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    /// By the chooser.
    Chosen,
    /// One that did not exist.
    Inserted,
    /// MGET of 1 to 100 keys in a row from a chosen one.
    Scanned,
}

#[derive(Clone, Debug, PartialEq)]
struct Template {
    /// The first command as it was given.
    command: String,
    requests: Vec<Vec<Part>>,
    naming: Naming,
    /// Whether it has a key, and whether it has a value.
    draws: (bool, bool),
    has_random: bool,
    /// The sum of the weights up to this one.
    until: f64,
}

/// What was drawn for one operation. It can be written again, to another server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The place of its template in the mix.
    pub template: u16,
    /// Keys in a row that it reads, if it is a scan.
    pub scanned: u16,
    /// Bytes of its value, if it has one.
    pub value_bytes: u32,
    /// The number of its key.
    pub key: u64,
    /// The scan that it is a part of; 0 when it is an operation of its own.
    pub scan: u32,
    /// Whether further keys of that scan follow.
    pub more: bool,
    /// Together with the key, it determines the random digits.
    pub salt: u16,
}

impl Choice {
    /// One key of a scan, as a request of its own.
    #[must_use]
    pub fn part(self, scan: u32, place: u16) -> Self {
        let more = place + 1 < self.scanned;
        Self { scanned: 1, key: self.key + u64::from(place), scan, more, ..self }
    }
}

/// Templates with their weights.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mix {
    templates: Vec<Template>,
    /// The highest key that `__any_key__` chooses.
    key_max: u64,
}

impl Mix {
    /// An empty mix, in which each `__any_key__` is a separate, uniform choice among `keys` keys.
    pub(super) const fn with_keys(keys: u64) -> Self {
        Self { templates: Vec::new(), key_max: keys.saturating_sub(1) }
    }

    /// Adds `COMMAND ARGUMENT...`, optionally with `=WEIGHT` or `=WEIGHT%` at its end. `__key__` and `__value__` are
    /// replaced wherever they stand; all of them in one request are the same. `__prefix__` is the key
    /// without its last three digits. Each `__random__` becomes 16 random digits of its own.
    /// Commands that are joined by [`SEPARATOR`] form one operation, and share its key.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn add_command(&mut self, text: &str) -> Result<(), String> {
        let (command, weight) = split_weight(text)?;
        let commands: Vec<&str> = command.split(SEPARATOR).collect();
        if commands.len() > COMMANDS_MAX {
            return Err(format!("an operation has {} commands; the limit is {COMMANDS_MAX}", commands.len()));
        }
        if commands.iter().any(|command| command.trim().is_empty()) {
            return Err(format!("the command {text:?} is empty; write for instance \"GET __key__=90\""));
        }
        self.add(&commands, Naming::Chosen, weight)
    }

    /// Adds a list such as `get=90,set=10`; the names are those of [`shorthand`].
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn add_list(&mut self, text: &str) -> Result<(), String> {
        for item in text.split(',') {
            let (name, weight) = split_weight(item)?;
            let (commands, naming) = shorthand(name.trim()).ok_or_else(|| {
                format!(
                    "{:?} in the mix {text:?} is none of get, set, del, incr, ping, insert, scan, rmw, transfer, \
                     hot-transfer; give other commands with --command",
                    name.trim()
                )
            })?;
            self.add(commands, naming, weight)?;
        }
        Ok(())
    }

    /// Adds a line that an echo server sends back; read back, it is a RESP status.
    pub fn add_echo(&mut self) {
        let parts = vec![Part::Text(b"+".to_vec()), Part::Value, Part::Text(b"\r\n".to_vec())];
        self.push_template(String::new(), vec![parts], Naming::Chosen, 1.0);
    }

    fn add(&mut self, commands: &[&str], naming: Naming, weight: f64) -> Result<(), String> {
        if self.templates.len() > usize::from(u16::MAX) {
            return Err("there are more than 65536 commands; leave some out".to_owned());
        }
        // A scan is as long as its choice says.
        let texts = if naming == Naming::Scanned { &[] } else { commands };
        let requests = texts.iter().map(|command| compile(command)).collect();
        self.push_template(commands[0].to_owned(), requests, naming, weight);
        Ok(())
    }

    fn push_template(&mut self, command: String, requests: Vec<Vec<Part>>, naming: Naming, weight: f64) {
        let has = |part: &Part| requests.iter().flatten().any(|other| other == part);
        let has_random = has(&Part::Random) || has(&Part::AnyKey);
        let has_key = has(&Part::Key) || has(&Part::Prefix) || has_random || naming == Naming::Scanned;
        let draws = (has_key, has(&Part::Value));
        let until = self.templates.last().map_or(0.0, |t| t.until) + weight;
        self.templates.push(Template { command, requests, naming, draws, has_random, until });
    }

    /// Writes the lengths into the templates once and for all, where every value has `bytes`.
    pub fn fix_lengths(&mut self, bytes: usize) {
        for parts in self.templates.iter_mut().flat_map(|template| &mut template.requests) {
            for part in std::mem::take(parts) {
                match part {
                    Part::Length(fixed, values) => {
                        append(parts, format!("${}\r\n", fixed + values * bytes).as_bytes());
                    }
                    Part::Text(text) => append(parts, &text),
                    other => parts.push(other),
                }
            }
        }
    }

    /// Whether nothing was added.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.templates.is_empty()
    }

    /// The command that decides which slot a choice of each template belongs to.
    pub fn commands(&self) -> impl Iterator<Item = &str> {
        self.templates.iter().map(|template| template.command.as_str())
    }

    /// Draws what is sent next.
    #[inline]
    pub fn choose(&self, rng: &mut fastrand::Rng, keys: &mut Chooser, sizes: &ValueSizes) -> Choice {
        let place = match self.templates.as_slice() {
            [_] => 0,
            all => {
                let at = rng.f64() * all[all.len() - 1].until;
                all.partition_point(|t| t.until <= at).min(all.len() - 1)
            }
        };
        let template = &self.templates[place];
        let key = match template.naming {
            _ if !template.draws.0 => 0,
            Naming::Inserted => keys.insert(),
            Naming::Chosen | Naming::Scanned => keys.choose(),
        };
        let scanned = if template.naming == Naming::Scanned { rng.u64(1..=SCAN_KEYS_MAX) as u16 } else { 0 };
        let value_bytes = if template.draws.1 { sizes.choose(rng) as u32 } else { 0 };
        let salt = if template.has_random { rng.u16(..) } else { 0 };
        Choice { template: place as u16, scanned, value_bytes, key, scan: 0, more: false, salt }
    }

    /// Appends what a choice sends, and tells how many replies it brings. `values` is as long as the longest value.
    #[inline]
    pub fn write(&self, choice: Choice, asking: bool, values: &[u8], out: &mut Vec<u8>) -> u8 {
        let template = &self.templates[usize::from(choice.template)];
        let mut digits = fastrand::Rng::with_seed(choice.key << 16 | u64::from(choice.salt));
        for parts in &template.requests {
            if asking {
                out.extend_from_slice(ASKING);
            }
            for part in parts {
                match part {
                    Part::Text(text) => out.extend_from_slice(text),
                    Part::Key => push_key(out, choice.key),
                    Part::AnyKey => push_key(out, digits.u64(..=self.key_max)),
                    Part::Prefix => out.extend_from_slice(&key_name(choice.key)[..PREFIX_BYTES]),
                    Part::Random => push_digits(out, digits.u64(..)),
                    Part::Length(bytes, count) => {
                        let _ = write!(out, "${}\r\n", bytes + choice.value_bytes as usize * count);
                    }
                    Part::Value => out.extend_from_slice(&values[..choice.value_bytes as usize]),
                }
            }
        }
        if template.naming == Naming::Scanned {
            let _ = write!(out, "*{}\r\n$4\r\nMGET\r\n", choice.scanned + 1);
            for key in choice.key..choice.key + u64::from(choice.scanned) {
                out.extend_from_slice(b"$16\r\n");
                push_key(out, key);
                out.extend_from_slice(b"\r\n");
            }
        }
        let replies = template.requests.len().max(1) as u8;
        if asking { replies * 2 } else { replies }
    }
}

/// The commands behind a name of a mix. A scan is an MGET of 1 to 100 keys in a row: keys are dense numbers, so a range of
/// them is known without asking. A read-modify-write is a GET with the SET of the same key right behind it.
///
/// The slots of a transfer's two keys always lie in different halves of the slot range. A hot transfer
/// credits the same key each time.
const fn shorthand(name: &str) -> Option<(&'static [&'static str], Naming)> {
    Some(match name.as_bytes() {
        b"get" => (&["GET __key__"], Naming::Chosen),
        b"set" => (&["SET __key__ __value__"], Naming::Chosen),
        b"del" => (&["DEL __key__"], Naming::Chosen),
        b"incr" => (&["INCR counter:__key__"], Naming::Chosen),
        b"ping" => (&["PING"], Naming::Chosen),
        b"insert" => (&["SET __key__ __value__"], Naming::Inserted),
        b"rmw" => (&["GET __key__", "SET __key__ __value__"], Naming::Chosen),
        b"scan" => (&["MGET __key__"], Naming::Scanned),
        b"transfer" => (&["MULTI", "DECR source:__key__", "INCR target:__key__", "EXEC"], Naming::Chosen),
        b"hot-transfer" => (&["MULTI", "DECR source:__key__", "INCR hot", "EXEC"], Naming::Chosen),
        _ => return None,
    })
}

/// Splits `TEXT=WEIGHT` or `TEXT=WEIGHT%`; without a weight it is 1. An `=` not followed by a number belongs to the text.
fn split_weight(text: &str) -> Result<(&str, f64), String> {
    let Some((before, weight)) = text.rsplit_once('=') else { return Ok((text, 1.0)) };
    match weight.trim().trim_end_matches('%').parse::<f64>() {
        Ok(number) if number > 0.0 && number.is_finite() => Ok((before, number)),
        Ok(_) => {
            Err(format!("the weight {weight:?} in {text:?} is not above 0; leave the command out instead"))
        }
        Err(_) => Ok((text, 1.0)),
    }
}

/// Appends to the last text, or begins one.
fn append(parts: &mut Vec<Part>, bytes: &[u8]) {
    match parts.last_mut() {
        Some(Part::Text(text)) => text.extend_from_slice(bytes),
        _ => parts.push(Part::Text(bytes.to_vec())),
    }
}

/// The request of a command.
fn compile(command: &str) -> Vec<Part> {
    let arguments: Vec<&str> = command.split_whitespace().collect();
    let mut parts = Vec::new();
    append(&mut parts, format!("*{}\r\n", arguments.len()).as_bytes());
    for argument in arguments {
        let (mut pieces, mut fixed, mut rest) = (Vec::new(), 0, argument);
        while let Some(next) = rest.chars().next() {
            let (text, part, bytes) = match PLACEHOLDERS.into_iter().find(|(name, ..)| rest.starts_with(name))
            {
                Some(placeholder) => placeholder,
                None => {
                    // The text extends to the next character that could start a placeholder.
                    let first = next.len_utf8();
                    let text = &rest[..rest[first..].find('_').map_or(rest.len(), |at| first + at)];
                    (text, Part::Text(text.into()), text.len())
                }
            };
            pieces.push(part);
            fixed += bytes;
            rest = &rest[text.len()..];
        }
        match pieces.iter().filter(|piece| **piece == Part::Value).count() {
            0 => append(&mut parts, format!("${fixed}\r\n").as_bytes()),
            values => parts.push(Part::Length(fixed, values)),
        }
        for piece in pieces {
            match piece {
                Part::Text(text) => append(&mut parts, &text),
                placeholder => parts.push(placeholder),
            }
        }
        append(&mut parts, b"\r\n");
    }
    parts
}

/// The name of a key.
#[inline]
pub fn key_name(key: u64) -> [u8; KEY_BYTES] {
    const PAIRS: [[u8; 2]; 100] = {
        let mut pairs = [[0; 2]; 100];
        let mut n = 0;
        while n < 100 {
            pairs[n] = [b'0' + (n / 10) as u8, b'0' + (n % 10) as u8];
            n += 1;
        }
        pairs
    };
    let mut name = *b"key:000000000000";
    let (mut left, mut at) = (key, KEY_BYTES);
    while left > 0 && at > 4 {
        at -= 2;
        name[at..at + 2].copy_from_slice(&PAIRS[(left % 100) as usize]);
        left /= 100;
    }
    name
}

/// Appends a key.
#[inline]
fn push_key(out: &mut Vec<u8>, key: u64) {
    out.extend_from_slice(&key_name(key));
}

/// Appends [`RANDOM_BYTES`] digits from 0 to 7, each made of three bits.
#[inline]
fn push_digits(out: &mut Vec<u8>, bits: u64) {
    for word in [bits, bits >> 4] {
        out.extend_from_slice(&(word & 0x0707_0707_0707_0707 | 0x3030_3030_3030_3030).to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::super::keys::{Distribution, KeyCount, Shape};
    use super::*;

    fn chooser(keys: u64) -> Chooser {
        let shape = Shape { theta: 0.99, hot_keys: 0.2, hot_traffic: 0.8 };
        Chooser::new(Distribution::Sequential, shape, keys, KeyCount::new(AtomicU64::new(keys)), 1, (0, 1))
    }

    fn sent(mix: &Mix, requests: usize) -> Vec<(String, u8)> {
        let (mut rng, mut keys) = (fastrand::Rng::with_seed(9), chooser(10));
        let mut all = Vec::new();
        for _ in 0..requests {
            let mut out = Vec::new();
            let choice = mix.choose(&mut rng, &mut keys, &ValueSizes::Fixed(3));
            let replies = mix.write(choice, false, b"abc", &mut out);
            all.push((String::from_utf8(out).expect("ASCII"), replies));
        }
        all
    }

    #[test]
    fn templates_become_requests() {
        let mut mix = Mix::default();
        mix.add_command("SETRANGE a:__key__ 10 <__value__>=5%").expect("sound");
        let expected = "*4\r\n$8\r\nSETRANGE\r\n$18\r\na:key:000000000000\r\n$2\r\n10\r\n$5\r\n<abc>\r\n";
        assert_eq!(sent(&mix, 1), [(expected.to_owned(), 1)]);
        mix.fix_lengths(3);
        assert_eq!(sent(&mix, 1), [(expected.to_owned(), 1)], "lengths may be written beforehand");
        let mut mix = Mix::default();
        mix.add_list("rmw").expect("sound");
        let expected = "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000000\r\n$3\r\nabc\r\n";
        assert_eq!(sent(&mix, 1), [(expected.to_owned(), 2)]);
        let mut mix = Mix::default();
        mix.add_list("insert").expect("sound");
        assert!(sent(&mix, 1)[0].0.contains("key:000000000010"), "ten keys exist already");
    }

    #[test]
    fn joined_commands_form_one_operation_on_one_key() {
        let (mut joined, mut named) = (Mix::default(), Mix::default());
        joined.add_command("GET __key__ ; SET __key__ __value__").unwrap();
        named.add_list("rmw").unwrap();
        assert_eq!(sent(&joined, 3), sent(&named, 3));
        assert!(joined.add_command("PING ; ").unwrap_err().contains("empty"));
        assert!(
            joined.add_command(&["PING"; COMMANDS_MAX + 1].join(SEPARATOR)).unwrap_err().contains("limit")
        );
    }

    #[test]
    fn a_prefix_names_a_collection_and_random_digits_differ() {
        let mut mix = Mix::default();
        mix.add_command("HSET h:__prefix__ __key__ __random____random__").expect("sound");
        let mut numbers = std::collections::BTreeSet::new();
        for (text, _) in sent(&mix, 30) {
            let lines: Vec<&str> = text.lines().collect();
            assert_eq!([lines[3], lines[4], lines[7]], ["$15", "h:key:000000000", "$32"]);
            let (first, second) = lines[8].split_at(16);
            numbers.extend([first, second].map(|digits| digits.parse::<u64>().expect("digits")));
        }
        assert_eq!(numbers.len(), 60, "the 10 keys repeat, but no number does");
    }

    #[test]
    fn any_keys_are_chosen_separately_among_all_keys() {
        let mut mix = Mix::with_keys(4);
        mix.add_command("MGET __any_key__ __any_key__").expect("sound");
        let requests: std::collections::BTreeSet<_> = sent(&mix, 500).into_iter().collect();
        assert_eq!(requests.len(), 4 * 4);
    }

    #[test]
    fn a_mix_sends_each_command_in_proportion_to_its_weight() {
        let mut mix = Mix::default();
        mix.add_list("get=70,set=20").expect("sound");
        mix.add_command("PING=10").expect("sound");
        let all = sent(&mix, 10_000);
        for (name, expected) in [("GET", 7000.0), ("SET", 2000.0), ("PING", 1000.0_f64)] {
            let found =
                all.iter().filter(|(text, _)| text.contains(&format!("\r\n{name}\r\n"))).count() as f64;
            let deviation = (expected * (1.0 - expected / 10_000.0)).sqrt();
            assert!((found - expected).abs() < 4.0 * deviation, "{name}: {found}");
        }
    }

    #[test]
    fn a_scan_reads_keys_in_a_row() {
        let mut mix = Mix::default();
        mix.add_list("scan").expect("sound");
        for (text, replies) in sent(&mix, 50) {
            let keys: Vec<u64> = text.split("key:").skip(1).filter_map(|k| k[..12].parse().ok()).collect();
            assert!(text.starts_with(&format!("*{}\r\n$4\r\nMGET\r\n", keys.len() + 1)) && replies == 1);
            assert!((1..=100).contains(&keys.len()) && keys.windows(2).all(|w| w[1] == w[0] + 1));
        }
    }

    #[test]
    fn a_transfer_spans_both_halves_of_the_slots() {
        let mut mix = Mix::default();
        mix.add_list("transfer").expect("sound");
        for (text, replies) in sent(&mix, 10) {
            let keys = text.lines().filter(|line| line.contains("key:"));
            let halves: Vec<bool> = keys.map(|key| pinion_state::Slot::of(key.as_bytes()).0 < 8192).collect();
            assert!(replies == 4 && halves.len() == 2 && halves[0] != halves[1], "{text}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_mix_is_said() {
        let error = Mix::default().add_list("get=90,frobnicate=10").expect_err("no such name");
        assert!(error.contains("frobnicate") && error.contains("--command"), "{error}");
        assert!(Mix::default().add_list("get=0").is_err());
        assert!(Mix::default().add_command("=5").is_err());
        assert_eq!(split_weight("SET a b=c"), Ok(("SET a b=c", 1.0)));
    }

    #[test]
    fn what_another_node_takes_over_is_announced() {
        let mut mix = Mix::default();
        mix.add_list("rmw").expect("sound");
        let (mut plain, mut asking) = (Vec::new(), Vec::new());
        assert_eq!(mix.write(Choice::default(), false, b"", &mut plain), 2);
        assert_eq!(mix.write(Choice::default(), true, b"", &mut asking), 4, "ASKING is answered, too");
        assert_eq!(asking.len(), plain.len() + 2 * ASKING.len());
        assert!(asking.starts_with(ASKING));
    }

    #[test]
    fn keys_have_their_digits() {
        for key in [0, 7, 10, 99, 100, 999_999, 123_456_789_012, 999_999_999_999] {
            assert_eq!(key_name(key), *format!("key:{key:012}").as_bytes());
        }
    }
}
