//! Configurations of any kind: no panic, every refusal names what, where and what is expected, and whatever is accepted is
//! printed as a file that gives the same configuration again.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;

use pinion_config::{Config, ConfigError, Given, Hardware, Kind, SETTINGS, Setting, print};
use pinion_testkit::fuzz::Rounds;

/// Values that make sense somewhere, or nearly.
const VALUES: &[&str] = &[
    "",
    " ",
    "0",
    "1",
    "-1",
    "7",
    "16",
    "128",
    "4096",
    "4097",
    "6379",
    "65535",
    "65536",
    "9223372036854775807",
    "18446744073709551616",
    "yes",
    "no",
    "on",
    "TRUE",
    "maybe",
    "0,1",
    "1,0",
    "0-1",
    "0-99999999",
    "1,1",
    "3-",
    ",",
    "16,17",
    "256MiB",
    "1 GiB",
    "99999999999T",
    "0.5G",
    "127.0.0.1",
    "0.0.0.0",
    "::1",
    "::",
    "localhost",
    "a b",
    "secret",
    "/",
    "./x",
    "\"",
    "'",
    "\\",
    "\n",
    "\t",
    "#",
    "]",
    "=",
    "\u{0}",
    "\u{7f}",
    "\u{fffd}",
    "é",
    "'''",
    "\"\"\"",
    "info",
    "debug",
    "text",
    "json",
    "none",
];

/// The password of every configuration that has one.
const PASSWORD: &str = "the marked word";

/// The file that configurations name.
const FILE: &str = "f.toml";

fn value(rng: &mut fastrand::Rng, setting: &Setting) -> String {
    match setting.kind {
        Kind::Secret => PASSWORD.to_owned(),
        Kind::Choice(words) if rng.bool() => words[rng.usize(..words.len())].to_owned(),
        Kind::Count if rng.bool() => {
            let (min, max) = setting.range.unwrap_or((0, i64::MAX));
            let edge = if rng.bool() { min } else { max };
            edge.saturating_add(rng.i64(-1..=1)).to_string()
        }
        Kind::Bool if rng.bool() => "yes".to_owned(),
        _ => VALUES[rng.usize(..VALUES.len())].to_owned(),
    }
}

/// A name of the table, now and then with a fault.
fn name(rng: &mut fastrand::Rng, of: &str) -> String {
    let mut name = of.to_owned();
    if rng.u8(0..40) == 0 {
        name.remove(rng.usize(..name.len()));
    }
    name
}

fn line(rng: &mut fastrand::Rng, setting: &Setting) -> String {
    let text = value(rng, setting);
    let key = if rng.bool() { setting.key() } else { setting.name.to_owned() };
    // As it stands it is a number or nonsense; in quotes it is a text.
    let value = if rng.u8(0..4) == 0 { text } else { toml_text(&text) };
    format!("{} = {value}\n", name(rng, &key))
}

fn toml_text(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

struct Input {
    flags: BTreeMap<String, String>,
    env: BTreeMap<String, OsString>,
    file: String,
}

impl Input {
    fn draw(rng: &mut fastrand::Rng) -> Self {
        let mut input = Self { flags: BTreeMap::new(), env: BTreeMap::new(), file: String::new() };
        for _ in 0..rng.usize(0..6) {
            let setting = &SETTINGS[rng.usize(..SETTINGS.len())];
            let text = value(rng, setting);
            match rng.u8(0..4) {
                _ if setting.name == "config" => {}
                0 => drop(input.flags.insert(setting.name.to_owned(), text)),
                1 => drop(input.env.insert(name(rng, &setting.variable()), text.into())),
                _ => input.file.push_str(&line(rng, setting)),
            }
        }
        if rng.u8(0..20) == 0 && !input.file.is_empty() {
            let cut = (0..rng.usize(..input.file.len())).rev().find(|&at| input.file.is_char_boundary(at));
            input.file.truncate(cut.unwrap_or(0));
        }
        input.flags.insert("config".to_owned(), FILE.to_owned());
        input
    }

    fn load(&self) -> Result<(Given, Config), ConfigError> {
        let hardware = Hardware { cpus: vec![0, 1], memory_bytes: 8 << 30 };
        let read = |path: &Path| match path.to_str() {
            Some(FILE) => Ok(self.file.clone()),
            Some("secret") => Ok(PASSWORD.to_owned()),
            _ => Err(io::Error::from(io::ErrorKind::NotFound)),
        };
        let given = Given::collect(&self.flags, &self.env, &read)?;
        let config = given.resolve(&hardware, &read)?;
        Ok((given, config))
    }
}

/// O7: what, where, and what to do or what is expected.
fn judge(error: &ConfigError, input: &Input) {
    let text = error.to_string();
    assert!(!text.contains(PASSWORD), "a secret is shown: {text}");
    if let ConfigError::Value { given, expected, .. } = error {
        assert!(text.contains(&given.to_string()) && expected.len() > 3 && text.contains(expected), "{text}");
    }
    let known = SETTINGS.iter().any(|setting| {
        [setting.name.to_owned(), setting.key(), setting.variable()]
            .iter()
            .any(|name| text.contains(name.as_str()))
    });
    // A file that is not TOML is told with line and column.
    let syntax = matches!(error, ConfigError::Syntax { .. }) && text.contains(FILE) && text.contains("line ");
    let unreadable = matches!(error, ConfigError::Unreadable { .. }) && text.contains("not found");
    assert!(known || syntax || unreadable, "{text}\n{}", input.file);
}

fn check(input: &Input) -> bool {
    let (given, config) = match input.load() {
        Ok(loaded) => loaded,
        Err(error) => {
            judge(&error, input);
            return false;
        }
    };
    let printed = print(&given, &config);
    assert!(!printed.contains(PASSWORD), "a secret is shown:\n{printed}");
    assert!(!format!("{config:?}").contains(PASSWORD), "a secret is shown");
    // What is not printed comes the way it came.
    let secrets = SETTINGS.iter().filter(|setting| setting.kind == Kind::Secret);
    let secrets =
        secrets.filter(|setting| printed.contains(&format!("\n# {} is set, and not shown\n", setting.key())));
    let flags = secrets.map(|setting| (setting.name.to_owned(), PASSWORD.to_owned()));
    let flags = flags.chain([("config".to_owned(), FILE.to_owned())]).collect();
    let again = Input { flags, env: BTreeMap::new(), file: printed };
    match again.load() {
        Ok((_, again)) => assert_eq!(again, config),
        Err(error) => panic!("what was printed is refused: {error}\n{}", again.file),
    }
    true
}

#[test]
fn fuzzed_configurations_are_refused_with_reasons_or_printed_truthfully() {
    let (mut rounds, mut accepted) = (Rounds::new("fuzzed_configurations", 1_000), 0);
    for mut rng in &mut rounds {
        accepted += u64::from(check(&Input::draw(&mut rng)));
    }
    let tried = rounds.count();
    assert!(
        accepted * 20 > tried && accepted < tried,
        "{accepted} of {tried} were accepted: they are one-sided"
    );
}

#[test]
fn a_read_replica_without_other_nodes_is_printed_truthfully() {
    let flags = [("config", FILE), ("join", "yes"), ("read-replica", "yes")];
    let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert!(check(&Input { flags, env: BTreeMap::new(), file: String::new() }));
}
