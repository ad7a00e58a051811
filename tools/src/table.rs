//! Dumps and verifies the manifests and tables of a stopped server.
//!
//! [`pinion_lsm::survey`] decodes the bytes. This module only presents the results.

mod ranges;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use pinion_io::crypto::Keys;
use pinion_lsm::survey::{self, BlobPlace, Described, DescribedTable, SurveyedCell, SurveyedRow};
use pinion_lsm::{Cell, OpenError, TreeId};
use pinion_state::{decode_element, decode_row};
use ranges::Tenure;
use serde_json::{Value, json};

use crate::key::KeyFile;
use crate::offline::{Held, Mapped};

/// Of a value as much is shown, unless all of it is asked for.
const VALUE_BYTES_SHOWN: usize = 32;

/// What to do with tables.
#[derive(Clone, Debug, Subcommand)]
pub enum Job {
    /// Print the rows of tables in key order
    Dump(Dump),
    /// Verify manifests and tables. Fails if any is damaged
    Verify(Look),
    /// Print each manifest: the flushed log position and the tables
    Manifest(Look),
}

/// What to look at, as flags.
#[derive(Clone, Debug, Args)]
pub struct Look {
    /// The data directory of a stopped server, a tree directory in it, or a table file
    pub path: PathBuf,
    /// Only this group. Each group has one tree
    #[arg(long, value_name = "N")]
    pub group: Option<u32>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// The keys
    #[command(flatten)]
    pub key_file: KeyFile,
}

/// What to print, as flags.
#[derive(Clone, Debug, Args)]
pub struct Dump {
    /// What to look at
    #[command(flatten)]
    pub look: Look,
    /// Only rows whose key starts with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Maximum number of rows per table
    #[arg(long, value_name = "N", default_value_t = u64::MAX, hide_default_value = true)]
    pub limit: u64,
    /// Print whole values instead of their first bytes
    #[arg(long)]
    pub values: bool,
}

/// Does it, into `out`. Answers whether nothing is damaged.
///
/// # Errors
/// A sentence with the file, and what to do.
pub fn run(job: &Job, out: &mut dyn Write) -> Result<bool, String> {
    let look = match job {
        Job::Dump(dump) => &dump.look,
        Job::Verify(look) | Job::Manifest(look) => look,
    };
    let target = Target::of(look)?;
    let held = Held::new(&target.root)?.with_keys(look.key_file.keys()?);
    let mut broken: Option<io::Error> = None;
    let mut say = |line: &str| {
        if broken.is_none() {
            broken = writeln!(out, "{line}").err();
        }
        broken.is_none()
    };
    let (mut good, mut dumped) = (true, 0);
    let mut verdict = Verdict::default();
    let layout = ranges::layout(&target.root);
    for tree in target.trees(&held)? {
        // The server was creating or deleting it, so any part may be missing.
        if layout.iter().flat_map(|layout| layout.unsettled()).any(|home| home.group == tree.0) {
            verdict.unused.push(survey::dir_name(tree));
            continue;
        }
        let described = match describe(&held, tree)? {
            Ok(described) => described,
            Err(error) => {
                verdict.damage.push(error);
                continue;
            }
        };
        match job {
            Job::Manifest(look) => {
                say(&shown(&described, &Tenure::of(&described, layout.as_ref()), look.json));
            }
            Job::Verify(_) => verdict.tree(&held, &described, target.table)?,
            Job::Dump(dump) => {
                for table in
                    described.tables.iter().filter(|t| target.table.is_none_or(|only| only == t.number))
                {
                    good &= rows(&held, tree, table, dump, &mut say, &mut verdict)?;
                    dumped += 1;
                }
            }
        }
    }
    for name in
        held.names("")?.into_iter().filter(|name| target.tree.is_none() && name.starts_with("handover-"))
    {
        match job {
            Job::Verify(_) => verdict.checkpoint(&target.root, &name, held.keys())?,
            Job::Manifest(look) if !look.json => {
                say(&format!("{name}: a checkpoint of a split, merge or move. Name it to see its tables"));
            }
            _ => {}
        }
    }
    good &= verdict.damage.is_empty();
    if matches!(job, Job::Dump(_)) && dumped == 0 && good && !look.json {
        say("there is no table yet: rows stay in the log until the first flush (pinionctl log dump)");
    }
    match job {
        Job::Verify(look) => {
            say(verdict.shown(look.json).trim_end());
        }
        _ => {
            for damage in &verdict.damage {
                say(&if look.json {
                    json!({"damage": damage}).to_string()
                } else {
                    format!("BAD     {damage}")
                });
            }
        }
    }
    match broken {
        Some(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("it cannot be written: {error}"))
        }
        _ => Ok(good),
    }
}

/// Which tables of which directory are meant.
struct Target {
    root: PathBuf,
    tree: Option<TreeId>,
    table: Option<u64>,
}

impl Target {
    fn of(look: &Look) -> Result<Self, String> {
        let path = look.path.canonicalize().map_err(|e| format!("{}: {e}", look.path.display()))?;
        let name = |path: &Path| {
            path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
        };
        let above = |path: &Path| path.parent().map_or_else(|| path.to_owned(), Path::to_owned);
        let (table, dir) = if path.is_file() {
            let strange =
                || format!("{} is not a table: expected a file like 000000000007.table", path.display());
            (Some(survey::table_named(&name(&path)).ok_or_else(strange)?), above(&path))
        } else {
            (None, path)
        };
        let tree = survey::tree_named(&name(&dir));
        if table.is_some() && tree.is_none() {
            return Err(format!(
                "{} is not a tree directory: a table can be verified only inside its own",
                dir.display()
            ));
        }
        let root = if tree.is_some() { above(&dir) } else { dir };
        Ok(Self { root, tree: tree.or(look.group.map(TreeId)), table })
    }

    fn trees(&self, held: &Held) -> Result<Vec<TreeId>, String> {
        let all: Vec<TreeId> = held.names("")?.iter().filter_map(|name| survey::tree_named(name)).collect();
        let wanted: Vec<TreeId> =
            all.iter().copied().filter(|tree| self.tree.is_none_or(|only| only == *tree)).collect();
        let dir = self.root.display();
        if all.is_empty() {
            return Err(format!("{dir} has no trees: name a data directory"));
        }
        if wanted.is_empty() {
            return Err(format!(
                "{dir} has no such tree: name a data directory, and with --group one of {all:?}"
            ));
        }
        Ok(wanted)
    }
}

/// The outer error is a missing key, and the inner one damage.
fn describe(held: &Held, tree: TreeId) -> Result<Result<Described, String>, String> {
    let dir = survey::dir_name(tree);
    let file = |name: &str| {
        let path = format!("{dir}/{name}");
        held.map(&path)?.ok_or_else(|| missing(&path))
    };
    let read = || -> Result<_, String> {
        let name = survey::current(tree, &file("CURRENT")?).map_err(|e| e.to_string())?;
        Ok(survey::describe(held.keys(), tree, &name, &file(&name)?))
    };
    match read() {
        Ok(Err(error @ OpenError::Key { .. })) => Err(error.to_string()),
        read => Ok(read.and_then(|described| described.map_err(|e| e.to_string()))),
    }
}

/// A key as clients name it; what is no such key, byte for byte.
fn key_text(key: &[u8]) -> String {
    let mut raw = Vec::new();
    if let Some((generation, name)) = decode_element(key, &mut raw) {
        return format!(
            "\"{}\" generation {} element \"{}\"",
            raw.escape_ascii(),
            generation.0,
            name.escape_ascii()
        );
    }
    raw.clear();
    match decode_row(key, &mut raw) {
        Some(_) => format!("\"{}\"", raw.escape_ascii()),
        None => format!("raw \"{}\"", key.escape_ascii()),
    }
}

/// Values that stand in blob files.
struct Blobs<'a> {
    held: &'a Held,
    /// The file of the last one: neighbours often share it.
    open: Option<(String, Mapped)>,
}

impl Blobs<'_> {
    fn value(&mut self, table: &DescribedTable, place: &BlobPlace) -> Result<Vec<u8>, String> {
        let file = place.file();
        if self.open.as_ref().is_none_or(|(open, _)| *open != file) {
            let bytes = self.held.map(&file)?.ok_or_else(|| missing(&file))?;
            self.open = Some((file, bytes));
        }
        let (_, bytes) = self.open.as_ref().expect("just opened");
        table.value(place, bytes).map_err(|error| error.to_string())
    }
}

fn missing(file: &str) -> String {
    format!(
        "{file} is missing. In a cluster, rejoin with an empty directory and --join ID. On a single \
         node, restore the whole data directory"
    )
}

fn value_text(
    table: &DescribedTable,
    cell: SurveyedCell<'_>,
    whole: bool,
    blobs: &mut Blobs<'_>,
) -> Result<String, String> {
    Ok(match cell {
        SurveyedCell::Here(Cell::Tombstone) => "gone".into(),
        SurveyedCell::Here(Cell::Inline(bytes)) if whole || bytes.len() <= VALUE_BYTES_SHOWN => {
            format!("\"{}\"", bytes.escape_ascii())
        }
        SurveyedCell::Here(Cell::Inline(bytes)) => {
            format!("\"{}\"… ({} bytes)", bytes[..VALUE_BYTES_SHOWN].escape_ascii(), bytes.len())
        }
        SurveyedCell::Blob(place) if whole => format!("\"{}\"", blobs.value(table, &place)?.escape_ascii()),
        SurveyedCell::Blob(place) => {
            format!("{} bytes in {} at {}", place.value_bytes(), place.file(), place.offset())
        }
    })
}

/// Answers whether the table is whole, as far as it was walked.
fn rows(
    held: &Held,
    tree: TreeId,
    table: &DescribedTable,
    dump: &Dump,
    say: &mut dyn FnMut(&str) -> bool,
    verdict: &mut Verdict,
) -> Result<bool, String> {
    let Some(bytes) = held.map(&table.file)? else {
        verdict.damage.push(missing(&table.file));
        return Ok(false);
    };
    if !dump.look.json {
        say(&format!("table {}: level {}, {} rows", table.file, table.level, table.rows));
    }
    let (mut printed, mut damage, mut blobs) = (0, None, Blobs { held, open: None });
    let walked = survey::walk_table(tree, table.number, Some(table), &bytes, &mut |row: SurveyedRow<'_>| {
        if printed == dump.limit {
            return false;
        }
        let mut raw = Vec::new();
        let named = if decode_row(row.key, &mut raw).is_some() { &raw[..] } else { row.key };
        if !named.starts_with(dump.prefix.as_bytes()) {
            return true;
        }
        printed += 1;
        let key = key_text(row.key);
        let value = value_text(table, row.cell, dump.values, &mut blobs)
            .unwrap_or_else(|error| damage.get_or_insert(error).clone());
        say(&if dump.look.json {
            json!({
                "group": tree.0, "file": table.file, "level": table.level, "block": row.offset, "key": key,
                "timestamp": row.at.0, "row": value, "gone": row.cell == SurveyedCell::Here(Cell::Tombstone),
            })
            .to_string()
        } else {
            format!("    {} {key} at {} = {value}", row.offset, row.at.0)
        })
    });
    let damage = walked.err().map(|error| error.to_string()).or(damage);
    let good = damage.is_none();
    verdict.damage.extend(damage);
    Ok(good)
}

fn shown(described: &Described, tenure: &Tenure, json: bool) -> String {
    let Described { tree, manifest, edits, torn, flush_point, next_number, tables, blobs } = described;
    if json {
        let table = |t: &DescribedTable| {
            json!({
                "file": t.file, "level": t.level, "bytes": t.bytes, "rows": t.rows, "tombstones": t.tombstones,
                "timestamps": [t.at.0.0, t.at.1.0], "keys": [key_text(&t.keys.0), key_text(&t.keys.1)],
            })
        };
        let all = json!({
            "group": tree.0, "manifest": manifest, "edits": edits, "torn": torn, "index": flush_point.index.0,
            "term": flush_point.term.0, "state_bytes": flush_point.state.len(), "next_number": next_number,
            "range": tenure.json(), "tables": tables.iter().map(table).collect::<Vec<_>>(),
            "blob_files": blobs.iter().map(|b| {
                json!({"file": b.file, "bytes": b.bytes, "live_bytes": b.live_bytes})
            }).collect::<Vec<_>>(),
        });
        return all.to_string();
    }
    let mut text = format!(
        "group {tree}: {manifest}, {edits} edits{}; rows up to entry {} of term {}; {} tables",
        if *torn { " and one that was cut short" } else { "" },
        flush_point.index,
        flush_point.term,
        tables.len()
    );
    text += &tenure.text();
    for t in tables {
        let _ = write!(
            text,
            "\n    {}: level {}, {} bytes, {} rows, {} of them gone, timestamps {} to {}, keys {} to {}",
            t.file,
            t.level,
            t.bytes,
            t.rows,
            t.tombstones,
            t.at.0.0,
            t.at.1.0,
            key_text(&t.keys.0),
            key_text(&t.keys.1)
        );
    }
    for b in blobs {
        let _ = write!(text, "\n    {}: {} bytes of large values, {} in use", b.file, b.bytes, b.live_bytes);
    }
    text
}

/// What a verification found.
#[derive(Debug, Default)]
struct Verdict {
    /// One sentence a file, with its first damage.
    damage: Vec<String>,
    /// Files that the manifests do not name: the next start removes them.
    unused: Vec<String>,
    trees: u64,
    tables: u64,
    blob_files: u64,
    rows: u64,
}

impl Verdict {
    /// Verifies the checkpoint `name` in a data directory. A replay of the log may need it.
    fn checkpoint(&mut self, root: &Path, name: &str, keys: &Keys) -> Result<(), String> {
        let (held, mut own) = (Held::new(&root.join(name))?.with_keys(keys.clone()), Self::default());
        for tree in held.names("")?.iter().filter_map(|name| survey::tree_named(name)) {
            match describe(&held, tree)? {
                Ok(described) => own.tree(&held, &described, None)?,
                Err(error) => own.damage.push(error),
            }
        }
        self.damage.extend(own.damage.iter().map(|sentence| format!("{name}/{sentence}")));
        Ok(())
    }

    fn tree(&mut self, held: &Held, described: &Described, only: Option<u64>) -> Result<(), String> {
        self.trees += 1;
        let mut blobs = Blobs { held, open: None };
        for file in described.blobs.iter().filter(|_| only.is_none()) {
            self.blob_files += 1;
            match held.map(&file.file)? {
                None => self.damage.push(missing(&file.file)),
                Some(bytes) => {
                    self.damage
                        .extend(survey::check_blobs(file, &bytes).err().map(|error| error.to_string()));
                }
            }
        }
        for table in described.tables.iter().filter(|table| only.is_none_or(|only| only == table.number)) {
            self.tables += 1;
            let Some(bytes) = held.map(&table.file)? else {
                self.damage.push(missing(&table.file));
                continue;
            };
            let mut damage = None;
            let mut with = |row: SurveyedRow<'_>| {
                if let SurveyedCell::Blob(place) = row.cell {
                    damage = damage.take().or_else(|| blobs.value(table, &place).err());
                }
                true
            };
            match survey::walk_table(described.tree, table.number, Some(table), &bytes, &mut with) {
                Ok(counted) => self.rows += counted.rows,
                Err(error) => self.damage.push(error.to_string()),
            }
            // One sentence a file is enough.
            let is_told = |sentence: &String| {
                let file = |sentence: &str| sentence.split(' ').next().map(str::to_owned);
                self.damage.iter().any(|told| file(told) == file(sentence))
            };
            let damage = damage.filter(|sentence| !is_told(sentence));
            self.damage.extend(damage);
        }
        let dir = survey::dir_name(described.tree);
        for name in held.names(&dir)? {
            let path = format!("{dir}/{name}");
            let named = described.tables.iter().any(|table| table.file == path)
                || described.blobs.iter().any(|file| file.file == path);
            let counts = named || name == "CURRENT" || described.manifest.ends_with(&format!("/{name}"));
            let asked = only.is_none() || survey::table_named(&name) == only;
            if !counts && asked {
                self.unused.push(path);
            }
        }
        Ok(())
    }

    fn shown(&self, json: bool) -> String {
        let Self { damage, unused, trees, tables, blob_files, rows } = self;
        if json {
            let all = json!({
                "good": damage.is_empty(), "damage": damage, "unused": unused, "trees": trees, "tables": tables,
                "blob_files": blob_files, "rows": rows,
            });
            return Value::to_string(&all);
        }
        let mut text = String::new();
        for sentence in damage {
            let _ = writeln!(text, "BAD     {sentence}");
        }
        for file in unused {
            let _ = writeln!(text, "unused  {file}: no manifest lists it, and the next start removes it");
        }
        let verdict = if damage.is_empty() { "ok" } else { "BAD" };
        let _ = writeln!(
            text,
            "{verdict}: {trees} trees, {tables} tables, {rows} rows, {blob_files} files of large values"
        );
        text
    }
}
