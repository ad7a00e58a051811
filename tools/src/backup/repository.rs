//! The restore points at one destination.
//!
//! | invariant | reason |
//! |---|---|
//! | a point is written after all its chunks | a point that exists is complete |
//! | no object of a point is ever rewritten | later points build on it |
//! | all objects of a chain are encrypted, or none | plaintext cannot be slipped into an encrypted backup |

use chrono::{DateTime, NaiveDateTime};
use pinion_io::crypto::{KeyId, KeyRing};
use pinion_lsm::Timestamp;
use pinion_state::members::Level;
use pinion_state::snapshot::Cut;
use serde::{Deserialize, Serialize};

use super::envelope::{self, Opened};
use super::layer::Layer;
use super::store::Store;

const ID_TIME: &str = "%Y%m%dT%H%M%S%.3fZ";
/// An object in this folder names the cluster whose backups these are. It holds the id of the newest earlier point.
const CLUSTER_FOLDER: &str = "cluster";
/// No chain that this program writes is longer.
const CHAIN_POINTS_MAX: usize = 1 << 16;

/// The folder of a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Folder {
    /// What an unfinished backup has stored so far. It cannot be restored.
    Partial,
    /// Points for which all rows were read.
    Backups,
    /// Points for which only the changes were read.
    Archive,
}

impl Folder {
    const fn name(self) -> &'static str {
        match self {
            Self::Partial => "partial",
            Self::Backups => "backups",
            Self::Archive => "archive",
        }
    }
}

/// Names a point. Names sort by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Name {
    /// The time of the snapshot in UTC, and 8 random hexadecimal digits.
    pub id: String,
    pub folder: Folder,
}

/// A new id for the point of a snapshot.
pub(super) fn new_id(cut: Cut) -> Result<String, String> {
    let time = DateTime::from_timestamp_millis(cut.time_ms.cast_signed().saturating_sub(cut.time_shift_ms));
    let time = time.ok_or("the server's time is out of range")?;
    Ok(format!("{}-{:08x}", time.format(ID_TIME), u32::from_le_bytes(super::random()?)))
}

/// The Unix time of an id, in milliseconds. `None` if it is no id.
pub(super) fn time_of(id: &str) -> Option<i64> {
    let (time, suffix) = id.split_once('-')?;
    let time = NaiveDateTime::parse_from_str(time, ID_TIME).ok()?;
    (suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then(|| time.and_utc().timestamp_millis())
}

impl Name {
    pub fn path(&self) -> String {
        format!("{}/{}", self.folder.name(), self.id)
    }

    pub fn time_ms(&self) -> i64 {
        time_of(&self.id).unwrap_or_default()
    }

    /// The time in the form that `--at` takes.
    pub fn time(&self) -> String {
        let time = DateTime::from_timestamp_millis(self.time_ms()).unwrap_or_default();
        time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
    }
}

/// A restore point. Its rows are those of its parent, with its layers applied in order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Point {
    pub timestamp: u64,
    pub time_ms: u64,
    pub time_shift_ms: i64,
    pub parent: Option<Name>,
    /// More than one if the backup was resumed.
    pub layers: Vec<Layer>,
    /// The lines of ACL LIST.
    pub users: Vec<String>,
    /// Seeds the fingerprints of values in the whole chain.
    pub seed: u64,
    /// The id of its cluster in hexadecimal. Release 0.2 reports none, and ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The key that has encrypted it.
    #[serde(skip)]
    pub key: Option<KeyId>,
    /// The feature level that its rows need. The envelope stores it.
    #[serde(skip)]
    pub level: Level,
}

impl Point {
    pub const fn cut(&self) -> Cut {
        Cut { at: Timestamp(self.timestamp), time_ms: self.time_ms, time_shift_ms: self.time_shift_ms }
    }
}

pub(super) struct Repository {
    pub store: Store,
    pub keys: Option<KeyRing>,
}

impl Repository {
    /// Reserves the destination for a cluster. Fails if it belongs to another. Release 0.2 reports no id.
    pub fn claim(&self, cluster: Option<u128>) -> Result<(), String> {
        let owners = || -> Result<Vec<u128>, String> {
            Ok(self
                .store
                .list(CLUSTER_FOLDER)?
                .iter()
                .filter_map(|name| u128::from_str_radix(name, 16).ok())
                .collect())
        };
        let marker = |id: u128| format!("{CLUSTER_FOLDER}/{id:032x}");
        if let Some(id) = cluster
            && owners()?.is_empty()
        {
            let newest = self.names(&[Folder::Backups, Folder::Archive])?.pop();
            self.store.put(&marker(id), newest.map(|name| name.id.into_bytes()).unwrap_or_default())?;
        }
        // Another cluster may have claimed it at the same time.
        let Some(other) = owners()?.into_iter().find(|owner| Some(*owner) != cluster) else { return Ok(()) };
        let server =
            cluster.map_or("is too old to name its cluster".to_owned(), |id| format!("belongs to {id:032x}"));
        Err(format!(
            "{} holds the backups of cluster {other:032x}, and this server {server}. Check --address, or choose another --to. If this cluster has replaced that one, delete {}",
            self.store.location,
            self.store.describe(&marker(other))
        ))
    }

    /// The id of the newest point from before the claim. It is empty if there was none.
    pub fn last_before_claim(&self) -> Result<Vec<u8>, String> {
        self.store.list(CLUSTER_FOLDER)?.iter().try_fold(Vec::new(), |last, owner| {
            Ok(last.max(self.store.get(&format!("{CLUSTER_FOLDER}/{owner}"), envelope::BYTES_MAX)?))
        })
    }

    /// Stores an object, and returns its size.
    pub fn put(&self, name: &str, contents: &[u8]) -> Result<u64, String> {
        self.put_at(Level::RELEASE_0_2, name, contents)
    }

    /// Stores an object that programs without a feature level refuse.
    fn put_at(&self, level: Level, name: &str, contents: &[u8]) -> Result<u64, String> {
        let object = envelope::seal(name, contents, level, self.keys.as_ref());
        let object = object.map_err(|why| format!("cannot write {}: {why}", self.store.describe(name)))?;
        let bytes = object.len() as u64;
        self.store.put(name, object).map(|()| bytes)
    }

    fn open(&self, name: &str) -> Result<Opened, String> {
        let object = self.store.get(name, envelope::BYTES_MAX)?;
        envelope::open(name, &object, self.keys.as_ref())
            .map_err(|why| format!("{} {why}", self.store.describe(name)))
    }

    /// The contents of an object that belongs to a point.
    pub fn get(&self, name: &str, point: &Point) -> Result<Vec<u8>, String> {
        let Opened { contents, key, .. } = self.open(name)?;
        if key.is_some() == point.key.is_some() { Ok(contents) } else { Err(self.foreign(name)) }
    }

    /// The error for an object whose checksums are right, but whose contents are not.
    pub fn foreign(&self, name: &str) -> String {
        format!(
            "{} is damaged at offset 0: its contents do not belong to this backup",
            self.store.describe(name)
        )
    }

    /// The points in some folders, oldest first. Files with other names are ignored.
    pub fn names(&self, folders: &[Folder]) -> Result<Vec<Name>, String> {
        let mut names = Vec::new();
        for &folder in folders {
            let ids = self.store.list(folder.name())?.into_iter().filter(|id| time_of(id).is_some());
            names.extend(ids.map(|id| Name { id, folder }));
        }
        names.sort();
        Ok(names)
    }

    /// The points that can be restored, oldest first. There is at least one.
    pub fn restore_points(&self) -> Result<Vec<Name>, String> {
        let names = self.names(&[Folder::Backups, Folder::Archive])?;
        if names.is_empty() {
            return Err(format!(
                "{} has no complete backup. Name the --to of `backup create`",
                self.store.location
            ));
        }
        Ok(names)
    }

    /// Deletes the records of unfinished backups, up to an id. A bucket may forbid that, and they do no harm.
    pub fn discard_partial(&self, last_id: Option<&str>) {
        let names = self.names(&[Folder::Partial]).unwrap_or_default();
        for name in names.iter().filter(|name| last_id.is_none_or(|last| *name.id <= *last)) {
            let _ = self.store.delete(&name.path());
        }
    }

    pub fn write(&self, name: &Name, point: &Point) -> Result<(), String> {
        let contents = serde_json::to_vec(point).map_err(|error| error.to_string())?;
        self.put_at(point.level, &name.path(), &contents).map(drop)
    }

    pub fn read(&self, name: &Name) -> Result<Point, String> {
        let Opened { contents, key, level } = self.open(&name.path())?;
        let point = serde_json::from_slice::<Point>(&contents).ok().filter(|point| {
            let ids = point.layers.iter().map(|layer| &layer.id);
            ids.chain(point.parent.iter().map(|parent| &parent.id)).all(|id| time_of(id).is_some())
        });
        Ok(Point { key, level, ..point.ok_or_else(|| self.foreign(&name.path()))? })
    }

    /// The layers of a point and of all its ancestors, oldest first.
    pub fn layers(&self, point: &Point) -> Result<Vec<Layer>, String> {
        let (mut chain, mut parent) = (vec![point.layers.clone()], point.parent.clone());
        while let Some(name) = parent {
            let ancestor = self.read(&name)?;
            if !ancestor.can_precede(point) || chain.len() == CHAIN_POINTS_MAX {
                return Err(self.foreign(&name.path()));
            }
            chain.push(ancestor.layers);
            parent = ancestor.parent;
        }
        Ok(chain.into_iter().rev().flatten().collect())
    }
}

impl Point {
    /// Whether it fits into the chain of a later point.
    pub const fn can_precede(&self, later: &Self) -> bool {
        self.key.is_some() == later.key.is_some() && self.seed == later.seed
    }
}
