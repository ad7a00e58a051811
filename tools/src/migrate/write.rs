//! Writes values and replays commands on a server.

use pinion_protocol::resp::reply::Value;
use pinion_state::KeyType;
use pinion_state::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use pinion_state::operation::{bloom, json};
use pinion_state::rdb::{Item, StreamId, kind, module};

use super::connection::{Connection, RETRIES, back_off, elements, error_code, is_temporary};
use super::value::{FOOTER_BYTES, Stop, Stored, take_string, visit};
use super::{Command, Key, command, text};

/// A larger collection is written in parts, because a long RESTORE delays the other writes of its
/// group. A stream is restored whole if it fits in an argument, because commands cannot rebuild
/// pending entries that were deleted.
const RESTORE_BYTES_MAX: usize = 1 << 20;
/// A batch of requests ends at either limit.
pub const BATCH_BYTES: usize = 1 << 20;
pub const BATCH_COMMANDS: usize = 512;

/// A key and its value, if it has one.
pub type Entry<'a> = (Key, Option<Stored<'a>>);

/// Replaces each key with its value, or deletes it if it has none. The keys are distinct.
///
/// Returns the index of each key that the server refused, with the reason.
pub fn store(server: &mut Connection, values: &[Entry<'_>]) -> Result<Vec<(usize, String)>, String> {
    let (mut refused, mut start) = (Vec::new(), 0);
    for run in values.chunk_by(|a, b| a.0.db == b.0.db) {
        server.select(run[0].0.db)?;
        let (mut waiting, mut in_parts) = (Vec::new(), Vec::new());
        for (index, (key, value)) in (start..).zip(run) {
            match value {
                Some(_) if key.name.len() > KEY_BYTES_MAX => {
                    refused.push((index, "the key is longer than 32 KiB".to_owned()));
                }
                None if key.name.len() > KEY_BYTES_MAX => {}
                Some(value) if !fits_restore(value) => in_parts.push(index),
                _ => waiting.push(index),
            }
        }
        start += run.len();
        // Pinion overlaps only consecutive commands with one name.
        waiting.sort_by_key(|&index| values[index].1.is_some());
        for attempt in 0.. {
            for &index in &waiting {
                match &values[index] {
                    (key, None) => server.push(&[b"DEL".as_slice(), &key.name]),
                    (key, Some(value)) => {
                        let (deadline, payload) = (text(value.deadline_ms.unwrap_or(0)), value.payload());
                        server.push(&[
                            &b"RESTORE"[..],
                            &key.name,
                            &deadline,
                            &payload,
                            b"REPLACE",
                            b"ABSTTL",
                        ]);
                    }
                }
            }
            for index in std::mem::take(&mut waiting) {
                let reply = server.reply()?;
                let Value::Error(why) = &reply else { continue };
                match error_code(&reply) {
                    // The requests are idempotent.
                    code if (code == "UNKNOWN" || is_temporary(&reply)) && attempt < RETRIES => {
                        waiting.push(index);
                    }
                    // The value is too large, or the server does not know its RDB version.
                    "ERR" | "TOOLONG" if values[index].1.is_some() => in_parts.push(index),
                    _ => return Err(format!("{} refused {}: {why}", server.address, values[index].0)),
                }
            }
            if waiting.is_empty() {
                break;
            }
            back_off(attempt);
        }
        for index in in_parts {
            let (key, Some(value)) = &values[index] else { continue };
            if let Err(why) = store_in_parts(server, key, value) {
                // This also tells a refused value from a broken connection.
                server.demand(&[b"DEL", &key.name]).map_err(|_| why.clone())?;
                refused.push((index, why));
            }
        }
    }
    Ok(refused)
}

fn fits_restore(value: &Stored<'_>) -> bool {
    let is_stream = value.format().is_some_and(|format| format.value_type == KeyType::Stream);
    let bytes_max = if is_stream || value.kind == module::KIND { VALUE_BYTES_MAX } else { RESTORE_BYTES_MAX };
    value.body.len() + FOOTER_BYTES < bytes_max && !value.depends_on_redis_version()
}

/// Builds a value with ordinary commands.
fn store_in_parts(server: &mut Connection, key: &Key, value: &Stored<'_>) -> Result<(), String> {
    let mut parts = Parts { server, key, commands: Vec::new(), bytes: 0, items: 0 };
    parts.add(&[b"DEL"], &[])?;
    if value.kind == kind::STRING {
        let string = take_string(&mut &*value.body).map_err(|stop| stop.to_string())?;
        let (first, rest) = string.split_at(if string.len() > VALUE_BYTES_MAX { 0 } else { string.len() });
        parts.add(&[b"SET"], &[first])?;
        rest.chunks(RESTORE_BYTES_MAX).try_for_each(|part| parts.add(&[b"APPEND"], &[part]))?;
    } else if let Some(module::Value::Json(text)) = value.module() {
        let text = json::canonical(&text).map_err(|_| "the JSON document is invalid or too large")?;
        parts.add_json(b"JSON.SET", [b"$"; 2], &text)?;
    } else if let Some(module::Value::Bloom([header, pages])) = value.module() {
        parts.add(&[b"BF.LOADCHUNK"], &[b"1", &header])?;
        pages
            .chunks(bloom::CHUNK_BYTES_MAX)
            .try_for_each(|chunk| parts.add(&[b"BF.LOADCHUNK"], &[b"2", chunk]))?;
    } else {
        let format = value.format().ok_or("the type is not supported")?;
        if format.value_type == KeyType::Stream {
            // No other command creates a stream without an entry.
            parts.add(&[b"XGROUP", b"CREATE"], &[b"import", b"0", b"MKSTREAM"])?;
            parts.add(&[b"XGROUP", b"DESTROY"], &[b"import"])?;
        }
        let mut owner = [Vec::new(), Vec::new()];
        visit(format, &mut &*value.body, |item| parts.add_item(format.value_type, item, &mut owner))
            .map_err(|stop: Stop| stop.to_string())?;
    }
    if let Some(deadline_ms) = value.deadline_ms {
        parts.add(&[b"PEXPIREAT"], &[&text(deadline_ms)])?;
    }
    parts.send()
}

/// The commands that build one key.
struct Parts<'a> {
    server: &'a mut Connection,
    key: &'a Key,
    commands: Vec<Command>,
    bytes: usize,
    items: usize,
}

impl Parts<'_> {
    /// `owner` holds the names of the latest consumer group and consumer.
    fn add_item(&mut self, of: KeyType, item: Item<'_>, owner: &mut [Vec<u8>; 2]) -> Result<(), String> {
        let id_text = |id: StreamId| text(format!("{}-{}", id[0], id[1]));
        match item {
            Item::Element(element) if of == KeyType::List => self.add(&[b"RPUSH"], &[element]),
            Item::Element(member) => self.add(&[b"SADD"], &[member]),
            Item::Scored { member, score } => self.add(&[b"ZADD"], &[&text(format!("{score:e}")), member]),
            Item::Field { field, value, deadline_ms } => {
                self.add(&[b"HSET"], &[field, value])?;
                let Some(deadline_ms) = deadline_ms else { return Ok(()) };
                let deadline = text(deadline_ms.min(pinion_state::limits::FIELD_DEADLINE_MS_MAX));
                self.add(&[b"HPEXPIREAT"], &[&deadline, b"FIELDS", b"1", field])
            }
            Item::Entry { id, fields } => {
                let id = id_text(id);
                let arguments = [&id[..]].into_iter().chain(fields.iter().map(|field| &**field));
                self.add(&[b"XADD"], &arguments.collect::<Vec<_>>())
            }
            Item::Counters { last_id, max_deleted_id, entries_added } => {
                let (added, deleted) = (text(entries_added), id_text(max_deleted_id));
                self.add(
                    &[b"XSETID"],
                    &[&id_text(last_id), b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted],
                )
            }
            Item::Group { name, last_id, entries_read } => {
                owner[0] = name.to_vec();
                let read = entries_read.flatten().map_or(text(-1), text);
                self.add(&[b"XGROUP", b"CREATE"], &[name, &id_text(last_id), b"ENTRIESREAD", &read])
            }
            Item::Consumer { name, .. } => {
                owner[1] = name.to_vec();
                self.add(&[b"XGROUP", b"CREATECONSUMER"], &[&owner[0], name])
            }
            Item::Pending { id, delivered_ms, deliveries } => {
                let (id, time, count) = (id_text(id), text(delivered_ms), text(deliveries));
                let options: [&[u8]; 6] = [b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"];
                self.add(&[b"XCLAIM"], &[&[&owner[0][..], &owner[1], b"0", &id][..], &options].concat())
            }
        }
    }

    /// Adds a JSON value with a command on the first path, which puts it at the second. A container that
    /// exceeds an argument starts with the items that fit.
    fn add_json(&mut self, name: &[u8], [path, place]: [&[u8]; 2], text: &[u8]) -> Result<(), String> {
        let ([b'[', .., closing] | [b'{', .., closing], true) = (text, text.len() > VALUE_BYTES_MAX) else {
            return self.add(&[name], &[path, text]);
        };
        let ends = json::children(text).scan(0, |end, (member, value)| {
            *end += 1 + member.len() + usize::from(!member.is_empty()) + value.len();
            Some(*end)
        });
        let (count, end) =
            (1..).zip(ends).take_while(|(_, end)| *end < VALUE_BYTES_MAX).last().unwrap_or((0, 1));
        self.add(&[name], &[path, &[&text[..end], &[*closing]].concat()])?;
        json::children(text).enumerate().skip(count).try_for_each(|(index, (member, value))| {
            if member.is_empty() {
                self.add_json(
                    b"JSON.ARRAPPEND",
                    [place, &[place, format!("[{index}]").as_bytes()].concat()],
                    value,
                )
            } else {
                self.add_json(b"JSON.SET", [&[place, b"[", member, b"]"].concat(); 2], value)
            }
        })
    }

    /// Adds the command `name KEY arguments`, or extends the previous command if that is possible.
    fn add(&mut self, name: &[&[u8]], arguments: &[&[u8]]) -> Result<(), String> {
        if let Some(long) = arguments.iter().find(|argument| argument.len() > VALUE_BYTES_MAX) {
            return Err(format!("it has a string of {} bytes, and the limit is 16 MiB", long.len()));
        }
        let is_variadic = matches!(name[0], b"RPUSH" | b"SADD" | b"ZADD" | b"HSET");
        match self.commands.last_mut() {
            Some(last) if is_variadic && last[0] == name[0] => last.extend(command(arguments)),
            Some(last) if name[0] == b"JSON.ARRAPPEND" && last[0] == name[0] && last[2] == arguments[0] => {
                last.extend(command(&arguments[1..]));
            }
            _ => self.commands.push(command(&[name, &[&self.key.name[..]][..], arguments].concat())),
        }
        self.bytes += arguments.iter().map(|argument| argument.len()).sum::<usize>();
        self.items += 1;
        let is_full = self.commands.len() >= BATCH_COMMANDS || self.items >= 8 * BATCH_COMMANDS;
        if is_full || self.bytes >= BATCH_BYTES { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> Result<(), String> {
        let commands: Vec<_> = self.commands.iter().map(|command| (self.key.db, command)).collect();
        for (reply, command) in transact(self.server, &commands)??.into_iter().zip(&self.commands) {
            match reply {
                Value::Error(why) => return Err(without_arguments(why)),
                Value::Array(claimed) if command[0] == b"XCLAIM" && claimed.is_empty() => {
                    return Err("a deleted entry is still pending. Acknowledge it with XACK".to_owned());
                }
                _ => {}
            }
        }
        (self.commands, self.bytes, self.items) = (Vec::new(), 0, 0);
        Ok(())
    }
}

/// Runs commands, each in its database, as one transaction. Returns their replies.
///
/// A transaction keeps the order across Raft groups, and can be repeated as a whole after a
/// temporary error. After the inner error, no command has run. After the outer one, all may have.
pub fn transact(
    server: &mut Connection,
    commands: &[(u32, &Command)],
) -> Result<Result<Vec<Value>, String>, String> {
    let Some(&(first_db, _)) = commands.first() else { return Ok(Ok(Vec::new())) };
    // A SELECT that fails inside MULTI would send the next commands to the wrong database.
    let mut databases: Vec<u32> = commands.iter().map(|(db, _)| *db).collect();
    databases.sort_unstable();
    server.select(databases[databases.len() - 1])?;
    server.select(first_db)?;
    let mut attempt = 0;
    loop {
        let (mut db, mut is_select) = (first_db, Vec::new());
        server.push(&[b"MULTI"]);
        for &(wanted, command) in commands {
            if std::mem::replace(&mut db, wanted) != wanted {
                server.push(&[b"SELECT".as_slice(), &text(db)]);
                is_select.push(true);
            }
            server.push(command);
            is_select.push(false);
        }
        server.push(&[b"EXEC"]);
        let mut refusal = None;
        for _ in 0..=is_select.len() {
            refusal = refusal.or(Some(server.reply()?).filter(|reply| matches!(reply, Value::Error(_))));
        }
        match server.reply()? {
            reply @ Value::Array(_) => {
                server.db = db;
                let replies = elements(reply).into_iter().zip(is_select);
                return Ok(Ok(replies.filter(|(_, is_select)| !is_select).map(|(reply, _)| reply).collect()));
            }
            Value::Error(why) if why.starts_with("UNKNOWN") => {
                return Err(format!("{}: {why}", server.address));
            }
            reply => match refusal.unwrap_or(reply) {
                cause if is_temporary(&cause) && attempt < RETRIES => back_off(attempt),
                Value::Error(why) => return Ok(Err(without_arguments(why))),
                _ => return Err(format!("{} did not answer EXEC with an array", server.address)),
            },
        }
        attempt += 1;
    }
}

/// Runs groups of commands in order, each group atomically. Returns a reply for each command. The
/// commands of a group that the server refuses all get its error.
pub fn replay(server: &mut Connection, groups: &[Vec<(u32, &Command)>]) -> Result<Vec<Value>, String> {
    let commands = groups.concat();
    match transact(server, &commands)? {
        Ok(replies) => Ok(replies),
        Err(_) if groups.len() > 1 => {
            let (first, second) = groups.split_at(groups.len() / 2);
            Ok([replay(server, first)?, replay(server, second)?].concat())
        }
        // Pinion refuses some commands, such as FUNCTION LOAD, only inside MULTI.
        Err(_) if commands.len() == 1 && !may_block(commands[0].1) => Ok(vec![server.call(commands[0].1)?]),
        Err(why) => Ok(vec![Value::Error(why); commands.len()]),
    }
}

/// Removes the arguments that the error for an unknown command quotes, because they are values.
fn without_arguments(mut error: String) -> String {
    error.truncate(error.find(", with args").unwrap_or(error.len()));
    error
}

fn may_block(command: &Command) -> bool {
    pinion_command::lookup(&command[0]).is_some_and(|id| id.spec().has_flag("blocking"))
}
