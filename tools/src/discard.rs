//! Discards the damaged records of groups, at an operator's request.
//!
//! A dry run comes first: the same code runs over the files without changing them
//! ([`pinion_io::disk::dry_run`]), and the tool shows what would be lost. It discards the records
//! only with `--yes`. It then records the loss in [`FILE`] in the data directory, one line per
//! group.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::SystemTime;

use clap::Args;
use pinion_io::crypto::Keys;
use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::dry_run::DryRun;
use pinion_io::disk::{Disk, DiskError, Driver, block_on};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine};
use pinion_metrics::logging::line::Rfc3339;
use pinion_runtime::Tsc;
use pinion_shard::directory::loss::{Accepted, LossError, accept_loss};
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, Layout, layout};
use pinion_wal::GroupId;
use pinion_wal::log::survey::{Met, Survey};
use serde_json::{Value, json};

use crate::key::KeyFile;
use crate::log;
use crate::offline::Held;

/// Where it is written down what was given up.
pub const FILE: &str = "discarded.log";

/// What to give up, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The data directory of a stopped server
    pub dir: PathBuf,
    /// Groups to discard from, such as 16,17. The default is every group that lost records
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub groups: Vec<u32>,
    /// Discard the records. Without this flag, nothing changes
    #[arg(long, requires = "groups")]
    pub yes: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
    /// The keys
    #[command(flatten)]
    pub key_file: KeyFile,
}

/// What giving up a group costs.
struct Loss {
    accepted: Accepted,
    /// Entries behind the damage that can still be read, and go with it: how many, the first, the last.
    readable: Option<(u64, u64, u64)>,
}

/// Shows what would be lost or, when told so, gives it up. Answers the text to print.
///
/// # Errors
/// A sentence: the directory is in use or none, a group lost nothing, or the disk failed.
pub fn run(options: &Options) -> Result<String, String> {
    let held = Held::new(&options.dir)?.with_keys(options.key_file.keys()?);
    let disk = Disk::new();
    let layout = block_on(&disk, &mut rehearsal(&options.dir)?, None, layout::load(&disk));
    let layout = layout.map_err(|error| error.to_string())?;
    let shown = options.dir.display();
    let layout =
        layout.ok_or_else(|| format!("{shown} has no file NODE: name the data directory of a server"))?;
    let surveys = surveys(&held);
    let groups = match &options.groups[..] {
        [] => suspects(&layout, &surveys),
        groups => groups.iter().copied().map(GroupId).collect(),
    };
    let mut losses = Vec::new();
    for group in groups {
        match give_up(held.keys(), &layout, group, &mut rehearsal(&options.dir)?) {
            Ok(accepted) => losses.push(Loss { readable: readable(&surveys, &accepted), accepted }),
            Err(LossError::NothingLost { .. }) if options.groups.is_empty() => {}
            Err(error) => return Err(in_our_words(&error)),
        }
    }
    drop(surveys);
    if options.yes {
        for loss in &losses {
            let mut disk = DirectDisk::new(&options.dir).map_err(|error: DiskError| error.to_string())?;
            let given_up = give_up(held.keys(), &layout, loss.accepted.group, &mut disk);
            let given_up = given_up.map_err(|error| in_our_words(&error))?;
            write_down(&options.dir, &given_up)?;
        }
    }
    Ok(if options.json { as_json(&losses, options).to_string() } else { as_text(&losses, options) })
}

fn rehearsal(dir: &Path) -> Result<DryRun, String> {
    DryRun::new(dir).map_err(|error| error.to_string())
}

/// The code of the server's `--accept-loss`, over a disk that may only pretend.
fn give_up(
    keys: &Keys,
    layout: &Layout,
    group: GroupId,
    driver: &mut dyn Driver,
) -> Result<Accepted, LossError> {
    let (disk, tasks) = (Disk::new().with_keys(keys.clone()), Tasks::new(Rc::new(Tsc::new())));
    let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(0), pinion_lsm::Options::default());
    let options = pinion_wal::Options::default();
    block_on(&disk, driver, None, accept_loss(&disk, &engine, layout, group, &options))
}

/// The server's flag is not how this program is used.
fn in_our_words(error: &LossError) -> String {
    match error {
        LossError::NothingLost { group } => {
            format!("group {group} has lost nothing, or its loss was accepted before: leave it out")
        }
        error => error.to_string().replace("--accept-loss names", "--groups names"),
    }
}

/// The logs that can be looked at. Of the others nothing can be shown.
fn surveys(held: &Held) -> Vec<Survey> {
    let logs = log::logs(held, None).unwrap_or_default();
    logs.into_iter().filter_map(|log| log::look(held, log).ok()).collect()
}

/// The groups of which no log has everything.
fn suspects(layout: &Layout, surveys: &[Survey]) -> Vec<GroupId> {
    let all = [CATALOG_GROUP, CLOCK_GROUP].into_iter().chain(layout.data_groups());
    let is_whole = |group: &GroupId| {
        surveys.iter().filter_map(|survey| survey.groups().get(group)).any(|found| found.lost.is_none())
    };
    all.filter(|group| !is_whole(group)).collect()
}

fn readable(surveys: &[Survey], accepted: &Accepted) -> Option<(u64, u64, u64)> {
    let mut indexes = std::collections::BTreeSet::new();
    for survey in surveys {
        survey.walk(&mut |met| {
            if let Met::Record(record) = met
                && record.group == accepted.group
                && log::is_entry(&record)
                && record.index > accepted.kept
            {
                indexes.insert(record.index.0);
            }
            true
        });
    }
    Some((indexes.len() as u64, *indexes.first()?, *indexes.last()?))
}

#[expect(clippy::disallowed_methods, reason = "when it was given up")]
fn write_down(dir: &Path, accepted: &Accepted) -> Result<(), String> {
    let path = dir.join(FILE);
    let line = format!("{} {accepted}\n", Rfc3339(SystemTime::now()));
    let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|cause| format!("{accepted}; but {} cannot be written: {cause}", path.display()))
}

fn as_text(losses: &[Loss], options: &Options) -> String {
    if losses.is_empty() {
        return "no group has lost anything".to_owned();
    }
    let mut text = String::new();
    let dir = options.dir.display();
    for Loss { accepted, readable } in losses {
        let (group, kept) = (accepted.group, accepted.kept.0);
        let _ = writeln!(text, "group {group}: {}", accepted.consequence());
        if let Some((count, first, last)) = readable {
            let _ = writeln!(
                text,
                "  {count} entries after the damage, from {first} to {last}, are readable but are \
                 discarded too"
            );
            if !options.yes {
                let _ = writeln!(
                    text,
                    "  to see them: pinionctl log dump {dir} --group {group} --from {}",
                    kept + 1
                );
            }
        }
    }
    let groups: Vec<String> = losses.iter().map(|loss| loss.accepted.group.to_string()).collect();
    let groups = groups.join(",");
    let end = if options.yes {
        format!(
            "discarded, and recorded in {dir}/{FILE}: the next start serves these groups with the \
             remaining data"
        )
    } else {
        format!(
            "nothing has changed. Restore the directory from a backup if you have one. To discard these \
             records:\n  pinionctl discard {dir} --groups {groups} --yes"
        )
    };
    text + &end
}

fn as_json(losses: &[Loss], options: &Options) -> Value {
    let each = |Loss { accepted, readable }: &Loss| {
        let damage =
            accepted.damage.as_ref().map(|damage| json!({"file": damage.file, "offset": damage.offset}));
        let readable =
            readable.map(|(count, first, last)| json!({"entries": count, "first": first, "last": last}));
        json!({
            "group": accepted.group.0, "kept_up_to": accepted.kept.0, "damage": damage, "readable_but_lost": readable,
        })
    };
    json!({"given_up": options.yes, "losses": losses.iter().map(each).collect::<Vec<_>>()})
}
