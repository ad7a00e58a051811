//! `pinionctl recover`: forced recovery of a cluster from one stopped node.
//!
//! The command prints the [plan](pinion_shard::directory::recovery::plan), which changes nothing. It goes on only
//! after a confirmation at the terminal, or with `--yes`. The directory stays locked throughout.

use std::fmt::Write as _;
use std::io::{BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::dry_run::DryRun;
use pinion_metrics::logging::line::Rfc3339;
use pinion_shard::directory::recovery::{self, GroupPlan, Holding, Plan};
use pinion_state::{ClusterId, Halt};
use pinion_wal::GroupId;
use rustix::rand::{GetRandomFlags, getrandom};

use crate::key::KeyFile;
use crate::offline::Held;

/// The file in the data directory that records each confirmed plan, and each log that was cut short.
pub const FILE: &str = "recovered.log";
/// What the operator types to go on.
const CONFIRMATION: &str = "recover";

/// What to recover, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The data directory of the stopped, surviving node
    pub dir: PathBuf,
    /// Print the plan and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for confirmation. Required without a terminal
    #[arg(long)]
    pub yes: bool,
    /// Give up all keys of these groups, such as 16,17. For groups with damaged tables
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub empty_groups: Vec<u32>,
    /// The keys
    #[command(flatten)]
    pub key_file: KeyFile,
}

/// Prints the plan, and carries it out if the operator confirms. Returns the closing text.
///
/// # Errors
/// Why the directory was not recovered, and whether it has changed.
pub fn run(options: &Options) -> Result<String, String> {
    let dir = &options.dir;
    let _held = if options.dry_run { Held::new(dir) } else { Held::for_writing(dir) }?;
    crate::offline::raise_file_limit();
    let settings = settings(&options.empty_groups, options.key_file.keys()?);
    let mut dry_disk = DryRun::new(dir).map_err(|error| error.to_string())?;
    let plan =
        recovery::plan(&mut dry_disk, &settings).map_err(|error| format!("{}: {error}", dir.display()))?;
    drop(dry_disk);
    let Some(plan) = plan else {
        return Ok(format!(
            "{} is already a single-node cluster. Nothing was changed: start it",
            dir.display()
        ));
    };
    let description = describe(&plan);
    writeln!(std::io::stdout(), "{description}")
        .map_err(|error| format!("cannot print the plan: {error}"))?;
    if options.dry_run {
        return Ok("This was a dry run. Nothing was changed.".to_owned());
    }
    if !options.yes {
        confirm()?;
    }
    let cluster = new_cluster_id()?;
    record(dir, &format!("starting the recovery as cluster {:032x}\n{description}", cluster.0))?;
    let mut disk = DirectDisk::new(dir).map_err(|error| error.to_string())?;
    let mut text = String::new();
    let mut record_loss = |group: GroupId, halt: &Halt| {
        let loss = format!("Group {group} lost the end of its log: {halt}");
        let _ = writeln!(text, "{loss}");
        record(dir, &loss)
    };
    recovery::recover(&mut disk, &settings, &plan, cluster, &mut record_loss).map_err(|error| {
        format!("the recovery was interrupted: {error}. Fix the cause, then run this command again")
    })?;
    let done = format!("Recovered: this node is the only member of cluster {:032x}.", cluster.0);
    text += &done;
    if let Err(why) = record(dir, &done) {
        let _ = write!(text, "\n{why}");
    }
    Ok(
        text + "\nStart it as before. To add a node, start that one with an empty data directory and --join yes."
    )
}

pub(crate) fn settings(empty_groups: &[u32], keys: pinion_io::crypto::Keys) -> recovery::Options {
    recovery::Options {
        // The recovery logs a few records per group. The server returns to its own segment size.
        wal: pinion_wal::Options { segment_bytes: 4 << 20, ..pinion_wal::Options::default() },
        rows: pinion_lsm::Options {
            dirty_bytes_seal: 64 << 20,
            dirty_bytes_max: 256 << 20,
            ..pinion_lsm::Options::default()
        },
        emptied: empty_groups.iter().copied().map(GroupId).collect(),
        keys,
    }
}

fn confirm() -> Result<(), String> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(
            "nothing was changed, because there is no terminal to ask. Pass --yes to confirm".to_owned()
        );
    }
    eprint!("Type '{CONFIRMATION}' to go on, or anything else to stop: ");
    let mut answer = String::new();
    let is_read = stdin.lock().take(256).read_line(&mut answer).is_ok();
    if is_read && answer.trim() == CONFIRMATION {
        Ok(())
    } else {
        Err("stopped: nothing was changed".to_owned())
    }
}

fn new_cluster_id() -> Result<ClusterId, String> {
    let mut bytes = [0; 16];
    getrandom(&mut bytes, GetRandomFlags::empty())
        .map_err(|errno| format!("cannot get random bytes from the kernel: {errno}"))?;
    Ok(ClusterId(u128::from_le_bytes(bytes)))
}

#[expect(clippy::disallowed_methods, reason = "the plan and the record show this host's time")]
fn now() -> Rfc3339 {
    Rfc3339(SystemTime::now())
}

fn record(dir: &Path, text: &str) -> Result<(), String> {
    let (path, entry) = (dir.join(FILE), format!("{} {text}\n", now()));
    let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
    let written = file.and_then(|mut file| file.write_all(entry.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|cause| format!("cannot write {}: {cause}", path.display()))
}

fn describe(plan: &Plan) -> String {
    let mut text = String::new();
    let (node, cluster) = (plan.layout.node.0, plan.layout.cluster.0);
    let _ =
        writeln!(text, "Node {node:012x} will leave cluster {cluster:032x} and form a new cluster alone.");
    if plan.is_resumed {
        let _ =
            writeln!(text, "An earlier recovery was interrupted. {FILE} has its plan. This run finishes it.");
    }
    let former: Vec<String> = plan.former_members().map(|node| format!("{:012x}", node.0)).collect();
    if !former.is_empty() {
        let _ = writeln!(text, "These members can never rejoin with their data: {}.", former.join(", "));
    }
    if let Some(millis) = plan.newest_ms {
        let time = Rfc3339(SystemTime::UNIX_EPOCH + Duration::from_millis(millis));
        let _ = writeln!(text, "The newest log entry on this node is from {time}.");
    }
    let _ = writeln!(
        text,
        "The clock of this host shows {}.\n\
         Check it before you start the server: a fast clock expires keys at once, and for good.",
        now()
    );
    let _ = writeln!(
        text,
        "\n{:<6} {:<12} {:>10} {:>11}  replica",
        "group", "slots", "last entry", "unconfirmed"
    );
    for group in &plan.groups {
        let GroupPlan { group: GroupId(id), slots, last, unconfirmed, .. } = group;
        let (slots, last) = (show_slots(slots), if group.holding.is_lost() { 0 } else { last.0 });
        let _ = writeln!(text, "{id:<6} {slots:<12} {last:>10} {unconfirmed:>11}  {}", condition(group));
    }
    for (GroupId(id), slots) in &plan.new_groups {
        let _ = writeln!(text, "{id:<6} {:<12} {:>10} {:>11}  new group", show_slots(slots), "-", "-");
    }
    let jobs: Vec<String> = plan.ended_jobs().map(|job| job.to_string()).collect();
    if !jobs.is_empty() {
        let _ = writeln!(text, "\nThese jobs end, and leave the ranges above: {}.", jobs.join(", "));
    }
    text += "\nWhat may be lost:\n";
    let lost: Vec<String> = plan.lost_slots().iter().map(show_slots).collect();
    if !lost.is_empty() {
        let _ = writeln!(text, "- ALL KEYS in the slots {}. These slots will be empty.", lost.join(", "));
    }
    let outdated: Vec<String> = plan.outdated_slots.iter().map(show_slots).collect();
    if !outdated.is_empty() {
        let _ = writeln!(
            text,
            "- All writes to the slots {} since a split, merge or move that this node did not finish.",
            outdated.join(", ")
        );
    }
    text += "- Every write that did not reach this node, even if it was acknowledged.\n";
    if plan.groups.iter().any(|group| group.are_tables_damaged) {
        text += "- In groups with damaged tables: the damaged rows, and the log from the first entry that reads\n  \
                 one. Such a group cannot be copied to a new node. --empty-groups gives it up instead.\n";
    }
    text + "\nUnconfirmed entries are kept, so a write that was never acknowledged may take effect.\n\
            This cannot be undone: copy the directory first. Make sure that the other members stay\n\
            stopped. If a majority of them runs, it goes on serving its own data.\n"
}

pub(crate) fn show_slots(slots: &std::ops::Range<u16>) -> String {
    if slots.is_empty() { "none".to_owned() } else { format!("{}-{}", slots.start, slots.end - 1) }
}

fn condition(group: &GroupPlan) -> String {
    let holding = match group.holding {
        Holding::Voter => "voter",
        Holding::Learner => "learner, may be far behind",
        Holding::Moving => "was being moved, may be far behind",
        Holding::NoReplica if group.slots.is_empty() => return "no replica on this node".to_owned(),
        Holding::NoReplica => return "LOST: no replica on this node".to_owned(),
        Holding::Unreadable => return "LOST: its files are damaged or missing".to_owned(),
        Holding::Emptied => return "LOST: named in --empty-groups".to_owned(),
    };
    let log = if group.is_log_damaged { ", later entries are lost to DAMAGE" } else { "" };
    let tables = if group.are_tables_damaged { ", tables are DAMAGED" } else { "" };
    [holding, log, tables].concat()
}
