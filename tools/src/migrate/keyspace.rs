//! Reads the databases, keys, values and function libraries of a running server.

use pinion_protocol::resp::reply::Value;
use pinion_state::rdb::{self, kind, module};

use super::connection::{Connection, Endpoint, elements, error_code, is_temporary, strings};
use super::rdb_file::opcode;
use super::value::{FOOTER_BYTES, Stored, take_string};
use super::write::{Entry, transact};
use super::{Key, command, now_ms, parse, text};

/// The keys in a page of SCAN.
const PAGE_KEYS: &[u8] = b"256";
/// The elements in a page of a collection that is too large for DUMP.
const PAGE_ELEMENTS: u64 = 1024;

/// Connects to a server that holds a whole keyspace.
///
/// Pinion may run consecutive commands with one name in any order across keys. Use [`transact`] where
/// that order matters.
pub fn connect(endpoint: &Endpoint) -> Result<Connection, String> {
    let mut server = endpoint.connect()?;
    if server.info("cluster", "cluster_enabled")?.as_deref() == Some("1") {
        return Err(format!(
            "{} is in cluster mode, so it serves only some keys. This command needs `cluster-enabled no`",
            endpoint.address
        ));
    }
    // A server that refuses this keeps the order, which only costs time.
    server.call(&["PINION", "ORDER", "RELAXED"])?;
    Ok(server)
}

/// The id that a server picks when it starts. It is empty if the server hides it.
pub fn run_id(server: &mut Connection) -> Result<String, String> {
    Ok(server.info("server", "run_id")?.unwrap_or_default())
}

/// Fails if both connections lead to one process.
pub fn require_distinct(old: &mut Connection, new: &mut Connection) -> Result<(), String> {
    let id = run_id(old)?;
    if !id.is_empty() && id == run_id(new)? {
        return Err(format!(
            "{} and {} are the same server. Pass Redis as --old and Pinion as --address",
            old.address, new.address
        ));
    }
    Ok(())
}

/// The databases that have keys. INFO is not used, because Pinion estimates its key counts.
pub fn databases(server: &mut Connection) -> Result<Vec<u32>, String> {
    let mut used = Vec::new();
    for db in 0.. {
        if !server.try_select(db)? {
            break;
        }
        if Scan::new(db).next_page(server)?.is_some() {
            used.push(db);
        }
    }
    Ok(used)
}

/// Iterates over the keys of a database.
pub struct Scan {
    db: u32,
    /// `None` after the last page.
    cursor: Option<Vec<u8>>,
}

impl Scan {
    pub fn new(db: u32) -> Self {
        Self { db, cursor: Some(text(0)) }
    }

    /// The next keys. A page is never empty.
    pub fn next_page(&mut self, server: &mut Connection) -> Result<Option<Vec<Key>>, String> {
        while let Some(cursor) = &self.cursor {
            server.select(self.db)?;
            let names;
            (self.cursor, names) = split_page(server.demand(&[b"SCAN", cursor, b"COUNT", PAGE_KEYS])?);
            if !names.is_empty() {
                return Ok(Some(names.into_iter().map(|name| Key { db: self.db, name }).collect()));
            }
        }
        Ok(None)
    }
}

/// The next cursor, unless this page is the last, and the elements.
fn split_page(reply: Value) -> (Option<Vec<u8>>, Vec<Vec<u8>>) {
    let mut parts = elements(reply);
    let items = parts.pop().map(strings).unwrap_or_default();
    (strings(Value::Array(parts)).pop().filter(|cursor| cursor != b"0"), items)
}

/// Keeps the keys that do not exist on `server`. All keys are in one database.
pub fn missing(server: &mut Connection, mut keys: Vec<Key>) -> Result<Vec<Key>, String> {
    let Some(first) = keys.first() else { return Ok(keys) };
    if !server.try_select(first.db)? {
        return Ok(keys);
    }
    keys.iter().for_each(|key| server.push(&[b"EXISTS".as_slice(), &key.name]));
    let replies = keys.iter().map(|_| server.reply()).collect::<Result<Vec<_>, _>>()?;
    let mut replies = replies.into_iter();
    keys.retain(|_| replies.next() != Some(Value::Int(1)));
    Ok(keys)
}

/// A value, `None` if the key does not exist, or the reason why the server does not return it.
pub type Fetched = Result<Option<Stored<'static>>, String>;

/// Passes the value of each key to `receive`, with the key's index, in any order. It holds one
/// value at a time.
pub fn fetch(
    server: &mut Connection,
    keys: &[Key],
    mut receive: impl FnMut(usize, Fetched) -> Result<(), String>,
) -> Result<(), String> {
    let mut start = 0;
    for run in keys.chunk_by(|a, b| a.db == b.db) {
        let indices = start..start + run.len();
        start = indices.end;
        if !server.try_select(run[0].db)? {
            indices.into_iter().try_for_each(|index| receive(index, Ok(None)))?;
            continue;
        }
        let mut again = Vec::new();
        let (expiry, base_ms) = expiry_command(server, &run[0].name)?;
        // Pinion overlaps only commands with one name. The times come first, because they are small.
        for name in [expiry, b"DUMP"] {
            run.iter().for_each(|key| server.push(&[name, &key.name]));
        }
        let times = run.iter().map(|_| server.reply().map(|time| (time, base_ms())));
        let times = times.collect::<Result<Vec<_>, _>>()?;
        for (index, (time, base_ms)) in indices.zip(times) {
            let dump = server.reply()?;
            if is_temporary(&dump) || is_temporary(&time) || error_code(&dump) == "TOOLONG" {
                again.push(index);
            } else {
                receive(index, combine(dump, time, base_ms))?;
            }
        }
        for index in again {
            let name = &keys[index].name[..];
            let mut dump = server.call(&[b"DUMP", name])?;
            if error_code(&dump) == "TOOLONG" {
                dump = dump_in_pages(server, name)?;
            }
            receive(index, combine(dump, server.call(&[expiry, name])?, base_ms()))?;
        }
    }
    Ok(())
}

/// Returns the time that an expiry time counts from.
type Base = fn() -> u64;

/// The command that tells the expiry time of a key. Redis 6 lacks PEXPIRETIME.
fn expiry_command(server: &mut Connection, key: &[u8]) -> Result<(&'static [u8], Base), String> {
    let is_absolute = error_code(&server.call(&[b"PEXPIRETIME", key])?) != "ERR";
    Ok(if is_absolute { (b"PEXPIRETIME", || 0) } else { (b"PTTL", now_ms) })
}

/// Reads keys of Redis in one transaction. Returns the replication offset at which they had these values.
pub fn fetch_at_offset(server: &mut Connection, keys: &[Key]) -> Result<(u64, Vec<Entry<'static>>), String> {
    let (expiry, base_ms) = expiry_command(server, &keys[0].name)?;
    let reads =
        keys.iter().flat_map(|key| [b"DUMP", expiry].map(|name| (key.db, command(&[name, &key.name]))));
    let reads = Vec::from_iter([(keys[0].db, command(&[b"INFO", b"replication"]))].into_iter().chain(reads));
    let mut replies =
        transact(server, &Vec::from_iter(reads.iter().map(|(db, read)| (*db, read))))??.into_iter();
    let info = replies.next().and_then(|info| info.text()).unwrap_or_default();
    let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse().ok());
    let mut values = Vec::new();
    for key in keys {
        let (dump, time) = replies.next().zip(replies.next()).ok_or("EXEC returned too few replies")?;
        values.push((key.clone(), combine(dump, time, base_ms()).map_err(|why| format!("{key}: {why}"))?));
    }
    Ok((offset.ok_or("INFO has no master_repl_offset")?, values))
}

fn combine(dump: Value, time: Value, base_ms: u64) -> Fetched {
    match (dump, time) {
        (Value::Error(why), _) | (_, Value::Error(why)) => Err(why),
        (Value::Bulk(None), _) | (_, Value::Int(-2)) => Ok(None),
        (Value::Bulk(Some(payload)), Value::Int(time)) => {
            let deadline_ms = u64::try_from(time).ok().map(|time| base_ms + time);
            Stored::from_payload(payload, deadline_ms).map(Some).ok_or("DUMP returned no payload".to_owned())
        }
        _ => Err("DUMP returned no payload".to_owned()),
    }
}

/// Builds the reply of DUMP for a value that exceeds Pinion's reply limit. The checksum is zero.
fn dump_in_pages(server: &mut Connection, key: &[u8]) -> Result<Value, String> {
    let (kind, scan): (u8, &[u8]) = match server.demand(&[b"TYPE", key])?.text().as_deref() {
        Some("string") => return dump_string(server, key),
        Some("MBbloom--") => return dump_filter(server, key),
        Some("list") => (kind::LIST, b"LRANGE"),
        Some("set") => (kind::SET, b"SSCAN"),
        Some("zset") => (kind::SORTED_SET, b"ZSCAN"),
        Some("hash") => (kind::HASH_WITH_DEADLINES, b"HSCAN"),
        _ => return Ok(Value::Error("a stream above 64 MiB cannot be read. Trim it".to_owned())),
    };
    let (mut records, mut count, mut page_len) = (Vec::new(), 0, PAGE_ELEMENTS);
    // The fields of a hash also go to `plain`, which is used if none has a deadline.
    let (mut cursor, mut plain) = (Some(text(0)), (kind == kind::HASH_WITH_DEADLINES).then(Vec::new));
    let put = |string: &[u8], out: &mut Vec<u8>| rdb::put_string(string, usize::MAX, out);
    while let Some(from) = &cursor {
        let reply = match kind {
            kind::LIST => server.call(&[scan, key, &text(count), &text(count + page_len - 1)])?,
            _ => server.call(&[scan, key, from, b"COUNT", &text(page_len)])?,
        };
        let items;
        (cursor, items) = match reply {
            Value::Error(_) if error_code(&reply) == "TOOLONG" && page_len > 1 => {
                page_len /= 2;
                continue;
            }
            Value::Error(_) => return Ok(reply),
            _ if kind == kind::LIST => {
                let items = strings(reply);
                (cursor.filter(|_| !items.is_empty()), items)
            }
            _ => split_page(reply),
        };
        if matches!(kind, kind::LIST | kind::SET) {
            items.iter().for_each(|item| put(item, &mut records));
            count += items.len() as u64;
            continue;
        }
        let pairs = items.as_chunks::<2>().0;
        let mut deadlines = Vec::new().into_iter();
        if kind != kind::SORTED_SET && !pairs.is_empty() {
            let len = text(pairs.len());
            let mut command: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", &len];
            command.extend(pairs.iter().map(|pair| &pair[0][..]));
            deadlines = elements(server.demand(&command)?).into_iter();
        }
        for [name, value] in pairs {
            count += 1;
            if kind == kind::SORTED_SET {
                let score: f64 = parse(value).ok_or("ZSCAN returned an invalid score")?;
                put(name, &mut records);
                records.extend_from_slice(&score.to_le_bytes());
                continue;
            }
            let deadline_ms = deadlines.next().and_then(|deadline| deadline.number());
            plain = plain.filter(|_| deadline_ms.is_none());
            // The stated earliest deadline is 1, so a deadline is its own encoding.
            rdb::put_length(deadline_ms.unwrap_or(0), &mut records);
            for out in plain.iter_mut().chain([&mut records]) {
                put(name, out);
                put(value, out);
            }
        }
    }
    if count == 0 {
        return Ok(Value::Bulk(None));
    }
    let (kind, records) = plain.map_or((kind, records), |plain| (kind::HASH, plain));
    let (mut head, mut version) = (vec![kind], rdb::VERSION);
    if kind == kind::HASH_WITH_DEADLINES {
        head.extend_from_slice(&1_u64.to_le_bytes());
        version = rdb::VERSION_WITH_DEADLINES;
    }
    rdb::put_length(count, &mut head);
    Ok(Value::Bulk(Some([&head[..], &records, &version.to_le_bytes(), &[0; 8]].concat())))
}

fn dump_string(server: &mut Connection, key: &[u8]) -> Result<Value, String> {
    let string = match server.call(&[b"GET", key])? {
        Value::Bulk(Some(string)) => string,
        other => return Ok(other),
    };
    let mut payload = vec![kind::STRING];
    rdb::put_string(&string, usize::MAX, &mut payload);
    payload.extend(rdb::VERSION.to_le_bytes().into_iter().chain([0; 8]));
    Ok(Value::Bulk(Some(payload)))
}

fn dump_filter(server: &mut Connection, key: &[u8]) -> Result<Value, String> {
    let mut scan = |cursor: i64| match &mut elements(server.demand(&[b"BF.SCANDUMP", key, &text(cursor)])?)[..]
    {
        [Value::Int(next), Value::Bulk(Some(chunk))] => Ok((*next, std::mem::take(chunk))),
        _ => Err("BF.SCANDUMP returned no chunk".to_owned()),
    };
    let (mut cursor, mut pages, mut payload) = (scan(0)?.0, Vec::new(), Vec::new());
    while let (next @ 1.., chunk) = scan(cursor)? {
        pages.extend(chunk);
        cursor = next;
    }
    // The filter may have gained a layer, so only its last header covers all pages.
    module::put(module::BLOOM, &[&scan(0)?.1, &pages], &mut payload);
    payload.extend(rdb::VERSION.to_le_bytes().into_iter().chain([0; 8]));
    Ok(Value::Bulk(Some(payload)))
}

/// The source code of all function libraries, sorted.
pub fn libraries(server: &mut Connection) -> Result<Vec<Vec<u8>>, String> {
    let payload = match server.call(&[b"FUNCTION".as_slice(), b"DUMP"])? {
        Value::Bulk(Some(payload)) => payload,
        // Redis 6 has no functions.
        Value::Error(why) if why.starts_with("ERR unknown command") => return Ok(Vec::new()),
        other => return Err(format!("{} refused FUNCTION DUMP: {other:?}", server.address)),
    };
    let (mut rest, mut sources) = (&payload[..payload.len().saturating_sub(FOOTER_BYTES)], Vec::new());
    while let Some(&first) = rest.split_off_first() {
        let source = take_string(&mut rest).ok().filter(|_| first == opcode::LIBRARY);
        sources.push(source.ok_or("FUNCTION DUMP returned an unknown format")?.into_owned());
    }
    sources.sort();
    Ok(sources)
}
