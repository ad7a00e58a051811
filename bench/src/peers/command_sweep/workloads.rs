//! The workloads of the sweep, and their relation to the server's command table.
//!
//! | Rule | Reason |
//! |---|---|
//! | Every data command has a workload, or an entry in [`UNTIMED`] | a new command cannot be forgotten |
//! | An operation leaves the size of its key unchanged | later runs must measure the same data |
//! | A push comes before its pop | concurrent operations must not empty a key |
//! | Reads come first, and workloads that replace elements come last | the workloads of a data set run in order |
//!
//! A command that adds or removes data is therefore timed together with its inverse.

mod collections;
mod modules;
mod strings;

use pinion_command::{Kind, Spec, TABLE};

use super::data::Data;
use crate::load::mix;

pub const BY_DATA: &[(Data, &[Workload])] = &[
    (Data::Strings, strings::STRINGS),
    (Data::ExpiringStrings, strings::EXPIRING_STRINGS),
    (Data::ShortStrings, strings::SHORT_STRINGS),
    (Data::Counters, strings::COUNTERS),
    (Data::Bitmaps, strings::BITMAPS),
    (Data::Sketches, strings::SKETCHES),
    (Data::Hashes, collections::HASHES),
    (Data::ExpiringHashes, collections::EXPIRING_HASHES),
    (Data::Lists, collections::LISTS),
    (Data::Sets, collections::SETS),
    (Data::SortedSets, collections::SORTED_SETS),
    (Data::LexicalSets, collections::LEXICAL_SETS),
    (Data::Places, collections::PLACES),
    (Data::Streams, collections::STREAMS),
    (Data::Documents, modules::DOCUMENTS),
    (Data::Filters, modules::FILTERS),
];

/// The data commands that have no workload, with the reason.
pub const UNTIMED: &[(&[&str], &str)] = &[
    (&["flushall", "flushdb"], "it removes all data, so a run would time the refill"),
    (&["restore-asking"], "it is RESTORE for a slot migration"),
    (&["pfdebug", "bf.debug"], "it is a debugging aid"),
    (&["bf.scandump", "bf.loadchunk"], "each server has its own chunk format"),
    (&["object freq"], "Pinion keeps no access frequencies, and returns an error"),
    (&["spublish", "ssubscribe", "sunsubscribe"], "its key is a channel, which holds no data"),
    (
        &["function load", "function delete", "function flush", "function restore"],
        "it manages code, not data",
    ),
    (&["lolwut"], "it reads no data"),
];

/// The family of the workloads that are not named after a command.
const PIPELINES: &str = "pipeline";

/// One operation, which is sent repeatedly.
#[derive(Debug, PartialEq, Eq)]
pub struct Workload {
    /// The command that it times, and then a subcommand or a variant. Otherwise, `pipeline` and a name.
    pub name: &'static str,
    /// Its commands, with the placeholders of [`super::template`].
    pub template: &'static str,
    /// The script whose digest replaces `__sha__`.
    pub script: Option<&'static str>,
    /// Whether it needs a single connection, because concurrent operations on one key would fail.
    pub is_serial: bool,
    /// Whether Redis does it by moving a pointer. It is then reported apart.
    pub moves_pointer: bool,
}

const fn timed(name: &'static str, template: &'static str) -> Workload {
    Workload { name, template, script: None, is_serial: false, moves_pointer: false }
}

/// The load generator cannot send a reply back, so a script passes the payload on.
const DUMP_AND_RESTORE: &str =
    "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]), 'REPLACE')";

const fn restore(name: &'static str) -> Workload {
    timed(name, "EVALSHA __sha__ 2 <key> <out>").with_script(DUMP_AND_RESTORE)
}

const fn rename(name: &'static str) -> Workload {
    timed(name, "RENAME <key> renamed:<key> ; RENAME renamed:<key> <key>").moving_pointer()
}

const fn move_to_database(name: &'static str) -> Workload {
    timed(name, "MOVE <key> 1 ; SELECT 1 ; MOVE <key> 0 ; SELECT 0").moving_pointer()
}

impl Workload {
    const fn with_script(self, script: &'static str) -> Self {
        Self { script: Some(script), ..self }
    }

    const fn serial(self) -> Self {
        Self { is_serial: true, ..self }
    }

    /// The key is missing between the two moves, so these workloads are serial too.
    const fn moving_pointer(self) -> Self {
        Self { moves_pointer: true, ..self.serial() }
    }

    /// Its entry in the command table, unless it is a pipeline.
    pub fn spec(&self) -> Option<&'static Spec> {
        pinion_command::lookup(self.name.split(' ').next()?.as_bytes()).map(|id| id.spec())
    }

    /// The group of its command in the command table.
    pub fn family(&self) -> &'static str {
        self.spec().map_or(PIPELINES, |spec| spec.group)
    }

    /// The name of its command or pipeline.
    pub fn command(&self) -> &'static str {
        self.spec().map_or_else(|| self.name.trim_start_matches(PIPELINES).trim_start(), |spec| spec.name)
    }

    /// The names of the commands that it sends or that its script calls, in order and in lower case.
    pub fn commands(&self) -> Vec<String> {
        let sent = self.template.split(mix::SEPARATOR).filter_map(|command| command.split(' ').next());
        let calls = self.script.unwrap_or_default().split("redis.call('").skip(1);
        sent.chain(calls.filter_map(|call| call.split('\'').next())).map(str::to_lowercase).collect()
    }

    /// Its commands and its variant, such as `SREM + SADD` or `ZRANGE (byscore)`.
    pub fn title(&self) -> String {
        let commands = self.commands().join(" + ").to_uppercase();
        match self.name.split_once(' ').filter(|_| self.spec().is_some()) {
            Some((_, variant)) => format!("{commands} ({variant})"),
            None => commands,
        }
    }
}

/// The commands and subcommands that read data, write data or take keys, and that no workload is named
/// after.
pub fn commands_without_workload() -> Vec<String> {
    let specs = TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let on_data =
        specs.filter(|spec| spec.kind() != Kind::Local || spec.keys.is_some() || spec.movable.is_some());
    let has_workload = |name: &String| {
        let mut workloads = BY_DATA.iter().flat_map(|&(_, workloads)| workloads);
        workloads.any(|workload| format!("{} ", workload.name).starts_with(&format!("{name} ")))
    };
    on_data.map(|spec| spec.name.replace('|', " ")).filter(|name| !has_workload(name)).collect()
}

pub fn reason_untimed(name: &str) -> Option<&'static str> {
    UNTIMED.iter().find(|(names, _)| names.contains(&name)).map(|&(_, reason)| reason)
}
