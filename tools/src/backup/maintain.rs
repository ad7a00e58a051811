//! `pinionctl backup list`, `verify` and `prune`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use clap::Args;

use super::layer::{self, Layer};
use super::repository::{Folder, Name, Point, Repository, time_of};
use super::{Access, parse_time, size};
use crate::migrate::{EverySecond, Problems, progress};

/// The flags of `pinionctl backup list` and `verify`.
#[derive(Args)]
pub struct ListOptions {
    /// Directory or s3://BUCKET/PREFIX that holds the backups
    #[arg(long, value_name = "DEST")]
    from: String,
    #[command(flatten)]
    access: Access,
}

/// The flags of `pinionctl backup prune`.
#[derive(Args)]
pub struct PruneOptions {
    #[command(flatten)]
    backups: ListOptions,
    /// Keep what a restore to this time or a later one needs, such as 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before: i64,
    /// Say what would be deleted, and delete nothing
    #[arg(long)]
    dry_run: bool,
    /// Also delete the last point of another cluster, or of a server that did not name its cluster
    #[arg(long)]
    other_clusters: bool,
}

pub(super) fn list(ListOptions { from, access }: &ListOptions) -> Result<String, String> {
    let repository = access.open(from, false)?;
    let names = repository.restore_points()?;
    let mut text = format!(
        "{:<24}  {:<11}  {:>12}  {:>12}  {:>12}\n",
        "time", "kind", "rows written", "rows deleted", "stored"
    );
    for run in names.chunk_by(|one, next| [one.folder, next.folder] == [Folder::Archive; 2]) {
        let (first, last) = (&run[0], &run[run.len() - 1]);
        if first.folder == Folder::Archive {
            let _ =
                writeln!(text, "{}  archive      {} points, until {}", first.time(), run.len(), last.time());
            continue;
        }
        let point = repository.read(first)?;
        let sum = |field: fn(&Layer) -> u64| point.layers.iter().map(field).sum::<u64>();
        let (written, deleted) = (sum(|layer| layer.written_rows), sum(|layer| layer.deleted_rows));
        let (kind, stored) =
            (if point.parent.is_some() { "incremental" } else { "full" }, size(sum(|layer| layer.bytes)));
        let _ = writeln!(text, "{}  {kind:<11}  {written:>12}  {deleted:>12}  {stored:>12}", first.time());
    }
    Ok(text)
}

/// Reads all points, and everything that they need.
struct Verifier<'a> {
    repository: &'a Repository,
    problems: Problems,
    /// Whether each chunk that has been read is sound.
    chunks: BTreeMap<(String, u64), bool>,
    bytes: u64,
    timer: EverySecond,
}

impl Verifier<'_> {
    /// Records damage. Fails if the destination is unavailable.
    fn judge<T>(&mut self, read: Result<T, String>) -> Result<Option<T>, String> {
        match read {
            Err(why) if self.repository.store.is_unavailable() => Err(format!(
                "{}{why}. The check is incomplete. Run it again when the destination serves this request",
                self.problems.lines
            )),
            read => Ok(read.map_err(|why| self.problems.add(why)).ok()),
        }
    }

    fn is_sound(&mut self, point: &Point) -> Result<bool, String> {
        let mut is_sound = true;
        for (layer, number) in
            point.layers.iter().flat_map(|layer| std::iter::repeat(layer).zip(0..layer.chunks))
        {
            let chunk = (layer.id.clone(), number);
            if !self.chunks.contains_key(&chunk) {
                self.bytes += layer.bytes / layer.chunks;
                let read = self.judge(layer.read(self.repository, point, number))?;
                self.chunks.insert(chunk.clone(), read.is_some());
            }
            is_sound &= self.chunks[&chunk];
            if self.timer.is_due() {
                progress(format!("verifying: {} read, now in {}", size(self.bytes), layer.id));
            }
        }
        Ok(is_sound)
    }
}

pub(super) fn verify(ListOptions { from, access }: &ListOptions) -> Result<(String, bool), String> {
    let repository = &access.open(from, false)?;
    let names = repository.restore_points()?;
    let mut verifier = Verifier {
        repository,
        problems: Problems::default(),
        chunks: BTreeMap::new(),
        bytes: 0,
        timer: EverySecond::new(),
    };
    // The points whose own objects are sound, without their users.
    let mut points: BTreeMap<&Name, Point> = BTreeMap::new();
    for name in &names {
        let Some(point) = verifier.judge(repository.read(name))? else { continue };
        if let Some(parent) = point.parent.as_ref().filter(|parent| names.binary_search(parent).is_err()) {
            verifier.problems.add(format!("{} is missing", repository.store.describe(&parent.path())));
        }
        if verifier.is_sound(&point)? {
            points.insert(name, Point { users: Vec::new(), ..point });
        }
    }
    // A parent is nearly always older, so the second pass finds nothing new.
    let mut whole: BTreeSet<&Name> = BTreeSet::new();
    let mut known = None;
    while known.replace(whole.len()) != Some(whole.len()) {
        for (name, point) in &points {
            if point
                .parent
                .as_ref()
                .is_none_or(|parent| whole.contains(parent) && points[parent].can_precede(point))
            {
                whole.insert(name);
            }
        }
    }
    if whole.len() == names.len() {
        return Ok((
            format!("all {} restore points are sound: {} read", names.len(), size(verifier.bytes)),
            true,
        ));
    }
    let newest =
        whole.last().map_or_else(String::new, |name| format!(" The newest sound one is {}.", name.time()));
    let (lines, lost) = (verifier.problems.lines, names.len() - whole.len());
    Ok((
        format!(
            "{lines}{lost} of {} restore points cannot be restored.{newest} Take a new backup with --full",
            names.len()
        ),
        false,
    ))
}

/// The last point before each change of the cluster. A wrong server may have claimed the destination.
fn last_of_other_clusters(repository: &Repository, names: &[Name]) -> Result<Vec<Name>, String> {
    let (mut found, mut later_cluster) = (Vec::new(), None);
    let last_before_claim = repository.last_before_claim()?;
    for run in names.chunk_by(|_, next| next.folder == Folder::Archive).rev() {
        let name = &run[run.len() - 1];
        let cluster = match repository.read(name) {
            Ok(point) => point.cluster,
            Err(why) if repository.store.is_unavailable() => {
                return Err(format!("{why}. Nothing was deleted"));
            }
            Err(why) if name.id.as_bytes() <= &last_before_claim[..] => {
                return Err(format!(
                    "{why}. It may be the last point of another cluster, so nothing was deleted. --other-clusters deletes all such points"
                ));
            }
            Err(_) => continue,
        };
        if later_cluster.replace(cluster.clone()).is_some_and(|later| later != cluster) {
            progress(format!(
                "keeping {}, which may be the last point of another cluster. --other-clusters deletes it",
                name.time()
            ));
            found.push(name.clone());
        }
    }
    Ok(found)
}

pub(super) fn prune(
    PruneOptions { backups, before, dry_run, other_clusters }: &PruneOptions,
) -> Result<String, String> {
    let repository = backups.access.open(&backups.from, false)?;
    let names = repository.restore_points()?;
    let Some(first) = names.iter().rposition(|name| name.time_ms() <= *before) else {
        return Ok(format!("nothing is older than that: the oldest restore point is {}", names[0].time()));
    };
    // A running or interrupted backup builds on its parent too.
    let mut open: Vec<Name> =
        names[first..].iter().cloned().chain(repository.names(&[Folder::Partial])?).collect();
    if !other_clusters {
        open.extend(last_of_other_clusters(&repository, &names[..=first])?);
    }
    let (mut kept, mut needed) = (BTreeSet::new(), BTreeSet::new());
    while let Some(name) = open.pop() {
        if kept.insert(name.clone()) {
            let point = repository.read(&name).map_err(|why| format!("{why}. Nothing was deleted"))?;
            needed.extend(point.layers.into_iter().map(|layer| layer.id));
            open.extend(point.parent);
        }
    }
    let points: Vec<&Name> = names.iter().filter(|name| !kept.contains(name)).collect();
    // A newer layer without a point may still be being written.
    let is_unused = |id: &String| time_of(id).is_some() && *id < names[first].id && !needed.contains(id);
    let layers: Vec<String> = repository.store.list(layer::FOLDER)?.into_iter().filter(is_unused).collect();
    let summary = format!(
        "{} restore points and {} layers. {} points stay",
        points.len(),
        layers.len(),
        names.len() - points.len()
    );
    if *dry_run {
        return Ok(format!("this would delete {summary}"));
    }
    // In this order, an interruption leaves only whole points.
    points.iter().rev().try_for_each(|name| repository.store.delete(&name.path()))?;
    let mut timer = EverySecond::new();
    for (done, id) in layers.iter().enumerate() {
        let folder = format!("{}/{id}", layer::FOLDER);
        for object in repository.store.list(&folder)? {
            repository.store.delete(&format!("{folder}/{object}"))?;
            if timer.is_due() {
                progress(format!("pruning: layer {} of {}", done + 1, layers.len()));
            }
        }
    }
    Ok(format!("deleted {summary}"))
}
