//! Replays the logs of a stopped node, so that tests can compare the rows that two programs write.

use std::collections::BTreeMap;

use pinion_io::disk::{Disk, Driver};
use pinion_state::{Apply, CoreId, Digest, Lanes, layout};
use pinion_wal::{GroupId, LogIndex};

use super::replica::Replica;
use super::{Directory, Options, RecoveryError, Workspace};
use crate::directory::replay::{Stuck, replay_all};

/// Applies each group's entries after its tables, committed or not. Returns its last entry and its digest.
///
/// This writes to the directory, so pass a copy or a [`DryRun`](pinion_io::disk::dry_run::DryRun).
///
/// # Errors
/// When the directory cannot be read, or an entry cannot be executed.
pub fn digests(
    driver: &mut dyn Driver,
    options: &Options,
) -> Result<BTreeMap<GroupId, (LogIndex, Digest)>, RecoveryError> {
    let disk = Disk::new().with_keys(options.keys.clone());
    let mut directory = Directory { disk: disk.clone(), driver, options };
    let layout = directory.run(None, layout::load(&disk))?.ok_or(RecoveryError::NoLayout)?;
    directory.agree(&layout)?;
    let mut digests = BTreeMap::new();
    for core in (0..layout.cores).map(CoreId) {
        let Some((wal, recovered)) = directory.open_log(core)? else { continue };
        directory.run(None, wal.close())?;
        for group in layout.groups_on(core) {
            let Workspace { engine, spawner, mut tasks } = directory.workspace();
            let replay = async {
                let replica = Replica::open(&engine, group, recovered.groups.get(&group), options).await?;
                let Some(tree) = replica.tree else { return Ok(None) };
                let mut apply = Apply::open(tree, &replica.flush_point, Lanes::default(), spawner)
                    .map_err(|error| RecoveryError::State(group, error))?;
                match replay_all(&disk, &engine, &mut apply, replica.tail.iter()).await {
                    Ok(()) => Ok(apply.digest().map(|digest| (group, (apply.applied().0, digest)))),
                    Err(Stuck::Halted(halt)) => Err(RecoveryError::Halted(group, halt)),
                    Err(Stuck::Full(error)) => Err(error.into()),
                    Err(Stuck::Poisoned(poison)) => Err(RecoveryError::Tables(group, poison.into())),
                }
            };
            digests.extend(directory.run(Some(&mut tasks), replay)?);
        }
    }
    Ok(digests)
}
