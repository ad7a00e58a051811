//! Local commands on the connection itself, such as PING and SELECT.

use std::mem::take;

use pinion_protocol::resp::{Encoder, Protocol, Request, parse_i64};

use super::{Client, Replies, Server};
use crate::acl::{DEFAULT, Identity};
use crate::error::CommandError;
use crate::family::Databases;

/// The version that clients are told. Valkey reports the same one, so libraries expect no modules from it.
pub const REDIS_VERSION: &str = "7.2.4";
const WRONG_PASSWORD: CommandError<'static> =
    CommandError::Text("WRONGPASS invalid username-password pair or user is disabled.");

type Answered<'a> = Result<(), CommandError<'a>>;

pub(super) fn ping(request: &Request<'_>, encoder: &mut Encoder<'_>) {
    match request.get(1) {
        None => encoder.simple("PONG"),
        Some(_) if request.len() > 2 => CommandError::Arity("ping").encode(encoder),
        Some(text) => encoder.bulk(text),
    }
}

pub(super) fn select<'a>(
    request: &Request<'a>,
    client: &mut Client,
    server: &impl Server,
    encoder: &mut Encoder<'_>,
) -> Answered<'a> {
    let databases =
        Databases { selected: client.database, count: server.databases(), is_cluster: server.is_cluster() };
    client.database = databases.find(request.arg(1), "ERR SELECT is not allowed in cluster mode")?;
    encoder.ok();
    Ok(())
}

pub(super) fn auth<'a>(
    request: &Request<'a>,
    client: &mut Client,
    server: &impl Server,
    out: &mut Vec<u8>,
) -> Answered<'a> {
    let (user, password) = match request.len() {
        2 if server.users().default_user().needs_no_password() => {
            return Err(CommandError::Text(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ));
        }
        2 => (DEFAULT, request.arg(1)),
        3 => (request.arg(1), request.arg(2)),
        _ => return Err(CommandError::Syntax),
    };
    authenticate(user, password, client, server)?;
    Encoder::new(out, client.protocol).ok();
    Ok(())
}

fn authenticate<'a>(name: &[u8], password: &[u8], client: &mut Client, server: &impl Server) -> Answered<'a> {
    let Some(user) = server.users().authenticate(name, password) else {
        server.refused(name);
        return Err(WRONG_PASSWORD);
    };
    client.identity = Identity::proven(user.clone());
    Ok(())
}

pub(super) fn hello<'a>(
    request: &Request<'a>,
    client: &mut Client,
    server: &impl Server,
    out: &mut Vec<u8>,
) -> Answered<'a> {
    let mut protocol = client.protocol;
    if let Some(version) = request.get(1) {
        protocol = match parse_i64(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(CommandError::Text("NOPROTO unsupported protocol version")),
            None => {
                return Err(CommandError::Text("ERR Protocol version is not an integer or out of range"));
            }
        };
        hello_options(request, client, server)?;
    }
    if !client.identity.is_proven() {
        return Err(CommandError::Text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    client.protocol = protocol;
    let mut encoder = Encoder::new(out, protocol);
    encoder.map(7);
    encoder.bulk(b"server");
    encoder.bulk(b"redis");
    encoder.bulk(b"version");
    encoder.bulk(REDIS_VERSION.as_bytes());
    encoder.bulk(b"proto");
    encoder.integer(i64::from(protocol.number()));
    encoder.bulk(b"id");
    encoder.integer(client.id as i64);
    encoder.bulk(b"mode");
    encoder.bulk(if server.is_cluster() { b"cluster" } else { b"standalone" });
    encoder.bulk(b"role");
    encoder.bulk(if server.primary().is_some() { b"replica" } else { b"master" });
    encoder.bulk(b"modules");
    encoder.array(0);
    Ok(())
}

/// Options take effect one by one: what stands before an option in error stays done.
fn hello_options<'a>(request: &Request<'a>, client: &mut Client, server: &impl Server) -> Answered<'a> {
    let mut args = request.args(2);
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"auth") && args.len() >= 2 {
            let (user, password) = (args.next().unwrap_or_default(), args.next().unwrap_or_default());
            authenticate(user, password, client, server)?;
        } else if option.eq_ignore_ascii_case(b"setname") && args.len() >= 1 {
            rename(args.next().unwrap_or_default(), client)?;
        } else {
            return Err(CommandError::HelloOption(option));
        }
    }
    Ok(())
}

pub(super) fn reset(client: &mut Client, server: &impl Server, out: &mut Vec<u8>) {
    // The library stands behind the connection, whoever uses it.
    let (library, library_version) = (take(&mut client.library), take(&mut client.library_version));
    let no_evict = client.no_evict;
    *client = Client { library, library_version, no_evict, ..Client::new(client.id, server.users()) };
    Encoder::new(out, client.protocol).simple("RESET");
}

pub(super) fn set_name<'a>(request: &Request<'a>, client: &mut Client, out: &mut Vec<u8>) -> Answered<'a> {
    rename(request.arg(2), client)?;
    Encoder::new(out, client.protocol).ok();
    Ok(())
}

/// The longest name of a client, in bytes. Redis has no limit; here 10,000 names take 10 MiB.
const NAME_BYTES_MAX: usize = 1 << 10;

/// What a client says about itself stands in lines, between blanks.
fn is_word(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// CLIENT SETINFO LIB-NAME | LIB-VER value.
pub(super) fn set_info<'a>(request: &Request<'a>, client: &mut Client, out: &mut Vec<u8>) -> Answered<'a> {
    let (option, value) = (request.arg(2), request.arg(3));
    let place = match option {
        _ if option.eq_ignore_ascii_case(b"lib-name") => &mut client.library,
        _ if option.eq_ignore_ascii_case(b"lib-ver") => &mut client.library_version,
        _ => return Err(CommandError::Quoting("ERR Unrecognized option '", option, "'")),
    };
    if !is_word(value) {
        let behind = " cannot contain spaces, newlines or special characters.";
        return Err(CommandError::Quoting("ERR ", option, behind));
    }
    if value.len() > NAME_BYTES_MAX {
        return Err(CommandError::Quoting("ERR ", option, " cannot be longer than 1024 bytes."));
    }
    *place = value.to_vec();
    Encoder::new(out, client.protocol).ok();
    Ok(())
}

/// CLIENT REPLY ON | OFF | SKIP; answers whether it is answered itself.
pub(super) fn set_replies(request: &Request<'_>, client: &mut Client) -> bool {
    match request.arg(2) {
        mode if mode.eq_ignore_ascii_case(b"on") => client.replies = Replies::On,
        mode if mode.eq_ignore_ascii_case(b"off") => client.replies = Replies::Off,
        _ if client.replies == Replies::Off => {}
        _ => client.replies = Replies::SkipNext,
    }
    client.replies == Replies::On
}

/// A master without replicas, or a read replica. There is no replication stream, so the offset is 0.
pub(super) fn role(server: &impl Server, encoder: &mut Encoder<'_>) {
    if let Some((host, port, is_reached)) = server.primary() {
        encoder.array(5);
        encoder.bulk(b"slave");
        encoder.bulk(host.as_bytes());
        encoder.integer(i64::from(port));
        encoder.bulk(if is_reached { b"connected" } else { b"connect" });
        return encoder.integer(0);
    }
    encoder.array(3);
    encoder.bulk(b"master");
    encoder.integer(0);
    encoder.array(0);
}

fn rename<'a>(name: &[u8], client: &mut Client) -> Answered<'a> {
    if !is_word(name) {
        let text = "ERR Client names cannot contain spaces, newlines or special characters.";
        return Err(CommandError::Text(text));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(CommandError::Text("ERR Client names cannot be longer than 1024 bytes."));
    }
    client.name.clear();
    client.name.extend_from_slice(name);
    Ok(())
}
