//! Commands that the core of the connection answers at once.

mod connection;
mod documentation;
mod help;
mod introspect;

use std::collections::BTreeSet;

pub use connection::REDIS_VERSION;
pub(super) use help::write_from_table;
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_state::glob_matches;

use super::action::Local;
use super::error::CommandError;
use super::parse::{few_names, pattern};
use super::tracking::{self, Tracking};
use crate::acl::{Identity, Users};

/// What a connection has told about itself, and what it may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// Its number: unique as long as the server runs.
    pub id: u64,
    /// Its name; empty: none.
    pub name: Vec<u8>,
    /// What it understands.
    pub protocol: Protocol,
    /// Whom it acts for, and what it may do.
    pub identity: Identity,
    /// The library that it uses, as that says; empty: nothing was said.
    pub library: Vec<u8>,
    /// The version of that.
    pub library_version: Vec<u8>,
    /// Whether it asked not to be evicted. Nobody is.
    pub no_evict: bool,
    /// Which replies it wants.
    pub replies: Replies,
    /// The database that it has selected.
    pub database: u8,
    /// Its options of CLIENT TRACKING, if that is on.
    pub tracking: Option<Box<Tracking>>,
    /// The read mode that it has chosen. `None`: the setting `reads` applies.
    pub reads: Option<super::ReadMode>,
    /// The newest session token that it has presented.
    pub token: u64,
}

/// Which replies a client wants: CLIENT REPLY.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the next.
    SkipNext,
}

impl Replies {
    /// Whether the next command is answered.
    pub fn take_next(&mut self) -> bool {
        match self {
            Self::On => true,
            Self::Off => false,
            Self::SkipNext => {
                *self = Self::On;
                false
            }
        }
    }
}

impl Client {
    /// A fresh connection: it acts for the default user.
    pub fn new(id: u64, users: &Users) -> Client {
        Client {
            id,
            name: Vec::new(),
            protocol: Protocol::Resp2,
            identity: Identity::new(users),
            library: Vec::new(),
            library_version: Vec::new(),
            no_evict: false,
            replies: Replies::On,
            database: 0,
            tracking: None,
            reads: None,
            token: 0,
        }
    }
}

/// What the answers depend on besides the connection.
pub trait Server {
    /// Who may connect.
    fn users(&self) -> &Users;
    /// Notes that somebody tried to act for the user of this name, and may not.
    fn refused(&self, _username: &[u8]) {}
    /// Wall time, in microseconds since 1970.
    fn time_us(&self) -> u64;
    /// Whether clients are told that this is a cluster.
    fn is_cluster(&self) -> bool {
        false
    }
    /// On a read replica in cluster mode: the host and port of its primary, and whether that is reachable.
    fn primary(&self) -> Option<(String, u16, bool)> {
        None
    }
    /// The number of databases.
    fn databases(&self) -> u16 {
        1
    }
    /// Changes settings, given by name, and the password of the default user, if one is given (empty: it needs none): all of them
    /// or, with the reason, none.
    fn set(&self, changes: &[(&str, &str)], password: Option<&[u8]>) -> Result<(), String>;
    /// Hands every setting and its value to `each`, in the order in which CONFIG GET is to show them.
    fn settings(&self, each: &mut dyn FnMut(&str, &str));
}

/// What becomes of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Done {
    /// It stays.
    Open,
    /// It is closed once everything is sent.
    Close,
}

/// Answers `local`, which `request` was resolved to. The reply is appended to `out`, in the protocol that holds after it.
pub fn answer(
    local: Local,
    request: &Request<'_>,
    client: &mut Client,
    server: &impl Server,
    out: &mut Vec<u8>,
) -> Done {
    let mut encoder = Encoder::new(out, client.protocol);
    match local {
        Local::Ping => connection::ping(request, &mut encoder),
        Local::Echo => encoder.bulk(request.arg(1)),
        Local::Hello => refusable(connection::hello(request, client, server, out), client, out),
        Local::Auth => refusable(connection::auth(request, client, server, out), client, out),
        Local::Select => refusable(connection::select(request, client, server, &mut encoder), client, out),
        Local::Reset => connection::reset(client, server, out),
        Local::Quit => {
            encoder.ok();
            return Done::Close;
        }
        Local::Command => introspect::all(&mut encoder),
        Local::CommandCount => introspect::count(&mut encoder),
        Local::CommandInfo => refusable(introspect::info(request, &mut encoder), client, out),
        Local::CommandList => refusable(introspect::list(request, &mut encoder), client, out),
        Local::CommandDocs => refusable(introspect::docs(request, &mut encoder), client, out),
        Local::CommandGetKeys => refusable(introspect::get_keys(request, false, &mut encoder), client, out),
        Local::CommandGetKeysAndFlags => {
            refusable(introspect::get_keys(request, true, &mut encoder), client, out)
        }
        Local::ClientId => encoder.integer(client.id as i64),
        Local::ClientGetName if client.name.is_empty() => encoder.null(),
        Local::ClientGetName => encoder.bulk(&client.name),
        Local::ClientSetName => refusable(connection::set_name(request, client, out), client, out),
        Local::ClientSetInfo => refusable(connection::set_info(request, client, out), client, out),
        Local::ClientReply => {
            if connection::set_replies(request, client) {
                Encoder::new(out, client.protocol).ok();
            }
        }
        Local::ClientNoEvict => {
            encoder.ok();
            client.no_evict = request.arg(2).eq_ignore_ascii_case(b"on");
        }
        Local::ClientTrackingInfo => tracking::info(client.tracking.as_deref(), &mut encoder),
        Local::ClientCaching => tracking::caching(request, client.tracking.as_deref_mut(), &mut encoder),
        Local::ClientGetRedir => encoder.integer(tracking::redirect_of(client.tracking.as_deref())),
        Local::Role => connection::role(server, &mut encoder),
        Local::ReplicaOfNobody if server.is_cluster() => {
            encoder.error(b"ERR REPLICAOF not allowed in cluster mode.");
        }
        Local::ReplicaOfNobody | Local::Done => encoder.ok(),
        Local::ConfigGet => refusable(config_get(request, server, &mut encoder), client, out),
        Local::ConfigSet => match config_set(request, server) {
            Ok(()) => encoder.ok(),
            Err(why) => encoder.error(format!("ERR {why}").as_bytes()),
        },
        // Everything that was answered is on the disk.
        Local::LastSave => encoder.integer((server.time_us() / 1_000_000) as i64),
        Local::Shutdown => return Done::Close,
        Local::Time => time(server, &mut encoder),
        Local::CommandHelp => help::write("COMMAND", help::COMMAND, &mut encoder),
        Local::ClientHelp => help::write("CLIENT", help::CLIENT, &mut encoder),
        Local::ObjectHelp => help::write("OBJECT", help::OBJECT, &mut encoder),
        Local::MemoryHelp => help::write("MEMORY", help::MEMORY, &mut encoder),
        // As the oracle says it without jemalloc.
        Local::MallocStats => encoder.bulk(b"Stats not supported for the current allocator"),
        Local::Lolwut => encoder.verbatim(format!("Redis ver. {REDIS_VERSION}\n").as_bytes()),
        Local::LatencyHelp => help::write("LATENCY", help::LATENCY, &mut encoder),
        Local::SlowlogHelp => help::write("SLOWLOG", help::SLOWLOG, &mut encoder),
        Local::PinionHelp => help::write_from_table("pinion", &mut encoder),
        Local::PubSubHelp => help::write_from_table("pubsub", &mut encoder),
        Local::ScriptHelp => help::write_from_table("script", &mut encoder),
        Local::FunctionHelp => help::write_from_table("function", &mut encoder),
        Local::XGroupHelp => help::write_from_table("xgroup", &mut encoder),
        Local::XInfoHelp => help::write_from_table("xinfo", &mut encoder),
        Local::ConfigHelp => help::write("CONFIG", help::CONFIG, &mut encoder),
    }
    Done::Open
}

/// Answers ACL HELP.
pub fn acl_help(encoder: &mut Encoder<'_>) {
    help::write("ACL", help::ACL, encoder);
}

/// Answers DEBUG HELP.
pub fn debug_help(encoder: &mut Encoder<'_>) {
    help::write("DEBUG", help::DEBUG, encoder);
}

/// Answers CLUSTER HELP.
pub fn cluster_help(encoder: &mut Encoder<'_>) {
    help::write("CLUSTER", help::CLUSTER, encoder);
}

fn refusable(result: Result<(), CommandError<'_>>, client: &Client, out: &mut Vec<u8>) {
    if let Err(error) = result {
        error.encode(&mut Encoder::new(out, client.protocol));
    }
}

fn config_get<'a>(
    request: &Request<'a>,
    server: &impl Server,
    encoder: &mut Encoder<'_>,
) -> Result<(), CommandError<'a>> {
    let mut found: Vec<(Vec<u8>, String)> = Vec::new();
    let mut seen: BTreeSet<Vec<u8>> = BTreeSet::new();
    for asked in few_names(request)? {
        let folded = pattern(asked)?.to_ascii_lowercase();
        let literal = memchr::memchr3(b'[', b'*', b'?', asked).is_none();
        server.settings(&mut |name, value| {
            // A name comes back as it was asked for.
            let shown = match literal {
                true if asked.eq_ignore_ascii_case(name.as_bytes()) => asked,
                false if glob_matches(&folded, name.as_bytes()) => name.as_bytes(),
                _ => return,
            };
            if seen.insert(shown.to_vec()) {
                found.push((shown.to_vec(), value.to_owned()));
            }
        });
    }
    encoder.map(found.len());
    for (name, value) in found {
        encoder.bulk(&name);
        encoder.bulk(value.as_bytes());
    }
    Ok(())
}

/// `requirepass` is no setting but a password, and goes as it came: it may be any bytes, and is hashed at once.
fn config_set(request: &Request<'_>, server: &impl Server) -> Result<(), String> {
    let words: Vec<&[u8]> = request.args(2).collect();
    let (passwords, settings): (Vec<&[_; 2]>, Vec<_>) =
        words.as_chunks::<2>().0.iter().partition(|pair| pair[0].eq_ignore_ascii_case(b"requirepass"));
    if passwords.len() > 1 {
        let asked = String::from_utf8_lossy(passwords[1][0]);
        return Err(format!(
            "CONFIG SET failed (possibly related to argument '{asked}') - duplicate parameter"
        ));
    }
    let texts: Vec<_> =
        settings.iter().map(|pair| [pair[0], pair[1]].map(|word| String::from_utf8_lossy(word))).collect();
    let changes: Vec<(&str, &str)> = texts.iter().map(|[name, value]| (&name[..], &value[..])).collect();
    server.set(&changes, passwords.first().map(|pair| pair[1]))
}

fn time(server: &impl Server, encoder: &mut Encoder<'_>) {
    let time_us = server.time_us();
    encoder.array(2);
    encoder.bulk_integer((time_us / 1_000_000) as i64);
    encoder.bulk_integer((time_us % 1_000_000) as i64);
}

#[cfg(test)]
mod tests;
