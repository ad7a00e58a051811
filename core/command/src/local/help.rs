//! The replies to HELP subcommands.
//!
//! The lists in this file hold the syntax of each subcommand, and indented details. The summaries
//! come from the command table, so HELP and COMMAND DOCS agree.

use pinion_protocol::resp::Encoder;

use crate::lookup;
use crate::table::Spec;

fn subcommands(container: &str) -> &'static [Spec] {
    lookup(container.as_bytes()).map_or(&[][..], |id| id.spec().subcommands)
}

/// Lists the subcommands of a container with their summaries.
pub(crate) fn write_from_table(container: &str, encoder: &mut Encoder<'_>) {
    let names = subcommands(container).iter().map(Spec::short_name).filter(|name| *name != "help");
    let lines: Vec<String> = names.map(str::to_ascii_uppercase).collect();
    write(&container.to_ascii_uppercase(), &lines.iter().map(String::as_str).collect::<Vec<_>>(), encoder);
}

/// Writes `lines`, and a summary after each line that starts with the name of a subcommand.
pub(super) fn write(container: &str, lines: &[&str], encoder: &mut Encoder<'_>) {
    let specs = subcommands(container);
    // Compatibility suites match the first two words.
    let mut reply = vec![format!("{container} <subcommand> [<argument> ...]")];
    for &line in lines {
        reply.push(line.to_owned());
        let name = line.split_once(' ').map_or(line, |(name, _)| name);
        if let Some(spec) = specs.iter().find(|spec| spec.short_name().eq_ignore_ascii_case(name)) {
            reply.push(format!("    {}.", spec.summary));
        }
    }
    reply.extend(["HELP", "    Lists the subcommands."].map(String::from));
    encoder.array(reply.len());
    for line in &reply {
        encoder.simple(line);
    }
}

pub(super) const COMMAND: &[&str] = &[
    "(no subcommand)",
    "    Does the same as COMMAND INFO without names.",
    "COUNT",
    "LIST [FILTERBY (ACLCAT <category>|PATTERN <pattern>|MODULE <name>)]",
    "INFO [<command-name> ...]",
    "    Without names, it covers every command.",
    "DOCS [<command-name> ...]",
    "    Without names, it covers every command.",
    "GETKEYS <command> [<arg> ...]",
    "GETKEYSANDFLAGS <command> [<arg> ...]",
];

pub(super) const CLIENT: &[&str] = &[
    "CACHING (YES|NO)",
    "GETREDIR",
    "GETNAME",
    "ID",
    "INFO",
    "KILL (<ip:port>|<filter> <value> [<filter> <value> ...])",
    "    A client must pass every filter:",
    "    * ID <id>: the client has this number.",
    "    * ADDR <ip:port>: it has this address.",
    "    * LADDR <ip:port>: it reached the server at this address.",
    "    * TYPE (NORMAL|PUBSUB): it has no subscriptions, or has some.",
    "    * USER <username>: it is logged in as this user.",
    "    * MAXAGE <seconds>: it has been connected for at least this long.",
    "    The caller stays connected unless SKIPME NO is given.",
    "LIST [TYPE (NORMAL|PUBSUB)|ID <id> [<id> ...]]",
    "UNPAUSE",
    "PAUSE <milliseconds> [WRITE|ALL]",
    "REPLY (ON|OFF|SKIP)",
    "SETNAME <name>",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "UNBLOCK <id> [TIMEOUT|ERROR]",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN|OPTOUT] [NOLOOP]",
    "TRACKINGINFO",
    "NO-EVICT (ON|OFF)",
    "NO-TOUCH (ON|OFF)",
];

pub(super) const CONFIG: &[&str] =
    &["GET <pattern> [<pattern> ...]", "SET <name> <value> [<name> <value> ...]", "RESETSTAT", "REWRITE"];

pub(super) const OBJECT: &[&str] = &["ENCODING <key>", "FREQ <key>", "IDLETIME <key>", "REFCOUNT <key>"];

pub(super) const MEMORY: &[&str] = &[
    "DOCTOR",
    "MALLOC-STATS",
    "PURGE",
    "STATS",
    "USAGE <key> [SAMPLES <count>]",
    "    SAMPLES has no effect.",
];

pub(super) const DEBUG: &[&str] = &[
    "ERROR <string>",
    "    Fails with exactly this text.",
    "LOADAOF",
    "    Starts a flush to the tables.",
    "OBJECT <key>",
    "    Describes how a value is stored.",
    "PROTOCOL (ARRAY|ATTRIB|BIGNUM|DOUBLE|FALSE|INTEGER|MAP|NULL|PUSH|SET|STRING|TRUE|VERBATIM)",
    "    Sends a fixed example of one RESP type.",
    "RELOAD",
    "    Starts a flush to the tables.",
    "SET-ACTIVE-EXPIRE (0|1)",
    "    Stops (0) or resumes (1) the deletion of expired keys. Reads never see them.",
    "SLEEP <seconds>",
    "    Delays only this connection. The time may have a fraction.",
];

pub(super) const LATENCY: &[&str] = &[
    "DOCTOR",
    "GRAPH <event>",
    "HISTORY <event>",
    "LATEST",
    "RESET [<event> ...]",
    "HISTOGRAM [<command-name> ...]",
    "    Without names, it covers every command that has run.",
];

pub(super) const SLOWLOG: &[&str] = &[
    "GET [<count>]",
    "    The limit is 10 unless <count> is given, and -1 removes it.",
    "    Each has its number, Unix time, microseconds taken, request, and sender's address and name.",
    "LEN",
    "RESET",
];

pub(super) const ACL: &[&str] = &[
    "CAT [<category>]",
    "DELUSER <username> [<username> ...]",
    "DRYRUN <username> <command> [<arg> ...]",
    "GETUSER <username>",
    "GENPASS [<bits>]",
    "LIST",
    "LOAD",
    "LOG [<count>|RESET]",
    "SAVE",
    "SETUSER <username> [<rule> ...]",
    "USERS",
    "WHOAMI",
];

pub(super) const CLUSTER: &[&str] = &[
    "COUNT-FAILURE-REPORTS <node-id>",
    "COUNTKEYSINSLOT <slot>",
    "GETKEYSINSLOT <slot> <count>",
    "INFO",
    "KEYSLOT <key>",
    "MYID",
    "NODES",
    "REPLICAS <node-id>",
    "SAVECONFIG",
    "SLOTS",
    "SHARDS",
    "LINKS",
];
