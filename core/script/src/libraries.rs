//! The set of all function libraries: its rules, its stored form, and the replies that describe it.

use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_protocol::dump;
use pinion_protocol::resp::Encoder;
use pinion_state::glob_matches;
use pinion_state::rdb::{self, Text};

use super::source::{Failure, Flags, Function, SOURCE_BYTES_MAX, Source, failure};

/// The stored form of all libraries has at most this many bytes. Every change rewrites it.
const STORED_BYTES_MAX: usize = 4 << 20;
/// In an RDB payload, this byte precedes the text of a library.
const RDB_LIBRARY: u8 = 245;

const TOO_LONG: &str = "TOOLONG all libraries together may have 4 MiB: remove some with FUNCTION DELETE";

#[derive(Debug)]
pub struct Library {
    pub name: Vec<u8>,
    pub source: Rc<Source>,
    pub functions: Vec<Function>,
}

#[derive(Clone, Debug, Default)]
pub struct Libraries {
    by_name: BTreeMap<Vec<u8>, Rc<Library>>,
    /// Each function by its name in lowercase, with its index in its library.
    functions: BTreeMap<Vec<u8>, (Rc<Library>, usize)>,
}

impl Libraries {
    /// The function of this name, in any case.
    pub fn function(&self, name: &[u8]) -> Option<(&Library, &Function)> {
        let (library, index) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((library, &library.functions[*index]))
    }

    pub fn remove(&mut self, name: &[u8]) -> bool {
        let removed = self.by_name.remove(name);
        for function in removed.iter().flat_map(|library| &library.functions) {
            self.functions.remove(&function.name.to_ascii_lowercase());
        }
        removed.is_some()
    }

    /// Adds a library. After an error, the set must not be used.
    pub fn add(&mut self, library: Library) -> Result<(), Failure> {
        if self.by_name.contains_key(&library.name) {
            return Err(failure(&[b"Library '", &library.name, b"' already exists"]));
        }
        let library = Rc::new(library);
        for (index, Function { name, .. }) in library.functions.iter().enumerate() {
            if self.functions.insert(name.to_ascii_lowercase(), (library.clone(), index)).is_some() {
                return Err(failure(&[b"Function ", name, b" already exists"]));
            }
        }
        self.by_name.insert(library.name.clone(), library);
        Ok(())
    }

    /// The stored form is a sequence of RDB strings. A library is its text, its functions and an empty
    /// string. A function is its name, and its flags followed by 1 and the description if it has one.
    pub fn encode(&self) -> Result<Vec<u8>, Failure> {
        let mut out = Vec::new();
        let mut put = |string: &[u8]| rdb::put_string(string, usize::MAX, &mut out);
        for library in self.by_name.values() {
            put(&library.source.text);
            for Function { name, description, flags } in &library.functions {
                put(name);
                put(&[&[flags.0, description.is_some().into()], description.as_deref().unwrap_or_default()]
                    .concat());
            }
            put(b"");
        }
        if out.len() > STORED_BYTES_MAX { Err(TOO_LONG.into()) } else { Ok(out) }
    }

    pub fn decode(mut stored: &[u8]) -> Option<Self> {
        let mut libraries = Self::default();
        while !stored.is_empty() {
            let (source, mut functions) =
                (Rc::new(Source::new(&take_string(&mut stored)?).ok()?), Vec::new());
            while let name @ [_, ..] = &take_string(&mut stored)?[..] {
                let [flags, is_described, description @ ..] = &take_string(&mut stored)?[..] else {
                    return None;
                };
                let description = (*is_described == 1).then(|| description.to_vec());
                functions.push(Function { name: name.to_vec(), description, flags: Flags(*flags) });
            }
            libraries.add(Library { name: source.library_name().ok()?.to_vec(), source, functions }).ok()?;
        }
        Some(libraries)
    }

    /// FUNCTION DUMP.
    pub fn dump(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for library in self.by_name.values() {
            out.push(RDB_LIBRARY);
            rdb::put_string(&library.source.text, usize::MAX, &mut out);
        }
        out.extend_from_slice(&rdb::VERSION.to_le_bytes());
        out.extend_from_slice(&pinion_state::rdb::crc64(0, &out).to_le_bytes());
        out
    }

    /// FUNCTION LIST.
    pub fn list(&self, pattern: Option<&[u8]>, with_code: bool, encoder: &mut Encoder<'_>) {
        let pattern = pattern.unwrap_or(b"*").to_ascii_lowercase();
        let is_listed = |library: &&Rc<Library>| glob_matches(&pattern, &library.name.to_ascii_lowercase());
        let listed: Vec<_> = self.by_name.values().filter(is_listed).collect();
        encoder.array(listed.len());
        for library in listed {
            encoder.map(3 + usize::from(with_code));
            for text in [b"library_name", &library.name[..], b"engine", b"LUA", b"functions"] {
                encoder.bulk(text);
            }
            encoder.array(library.functions.len());
            for Function { name, description, flags } in &library.functions {
                encoder.map(3);
                [b"name", &name[..], b"description"].into_iter().for_each(|text| encoder.bulk(text));
                match description {
                    Some(description) => encoder.bulk(description),
                    None => encoder.null(),
                }
                encoder.bulk(b"flags");
                encoder.set(flags.names().count());
                flags.names().for_each(|name| encoder.simple(name));
            }
            if with_code {
                encoder.bulk(b"library_code");
                encoder.bulk(&library.source.text);
            }
        }
    }

    /// FUNCTION STATS. Many functions can run at once, so it names none.
    pub fn statistics(&self, encoder: &mut Encoder<'_>) {
        encoder.map(2);
        encoder.bulk(b"running_script");
        encoder.null();
        encoder.bulk(b"engines");
        encoder.map(1);
        encoder.bulk(b"LUA");
        encoder.map(2);
        for (name, count) in
            [("libraries_count", self.by_name.len()), ("functions_count", self.functions.len())]
        {
            encoder.bulk(name.as_bytes());
            encoder.integer(count as i64);
        }
    }
}

fn take_string(input: &mut &[u8]) -> Option<Vec<u8>> {
    match rdb::take_string(input).ok()? {
        Text::Plain(text) => Some(text.into_owned()),
        Text::Compressed(compressed, len @ ..=SOURCE_BYTES_MAX) => {
            let mut text = Vec::new();
            rdb::lzf::decompress(compressed, len, &mut text).map(|_| text)
        }
        Text::Compressed(..) => None,
    }
}

/// The libraries in the payload of FUNCTION RESTORE.
pub fn sources_of_payload(payload: &[u8]) -> Result<Vec<Source>, Failure> {
    let mut content =
        dump::check(payload).map_err(|_| failure(&[b"DUMP payload version or checksum are wrong"]))?;
    let (mut sources, mut bytes) = (Vec::new(), 0);
    while let Some(&kind) = content.split_off_first() {
        if kind != RDB_LIBRARY {
            return Err(failure(&[b"given type is not a function"]));
        }
        let text = take_string(&mut content).ok_or_else(|| failure(&[b"Failed loading library payload"]))?;
        bytes += text.len();
        if bytes > STORED_BYTES_MAX {
            return Err(TOO_LONG.into());
        }
        let source = Source::new(&text)?;
        source.library_name()?;
        sources.push(source);
    }
    Ok(sources)
}
