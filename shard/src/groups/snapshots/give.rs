//! What a leader has for replicas that lack entries which are gone, or whose rows are damaged: one checkpoint of the group at a time, for all of them.

use pinion_io::Mono;
use pinion_io::disk::{AlignedBuf, BLOCK_BYTES, Disk, DiskError};
use pinion_io::task::{Class, Join};
use pinion_lsm::copy::{CopiedFile, contents};
use pinion_lsm::{CheckpointError, Tree, remove_all};
use pinion_state::ReplicaId;
use pinion_state::limits::{PIECES_READ_MAX, SNAPSHOT_KEPT_MS, SNAPSHOT_PAUSE_MS};
use pinion_wal::{GroupId, LogIndex};

use super::{Snapshots, tell};
use crate::consensus::peer::{Part, Piece, Said, Snapshot, Transfer};
use crate::consensus::storage::LogPoint;
use crate::directory::snapshots::{GIVEN, dir_of};
use crate::group::{Group, Rows};
use crate::groups::env::Env;

/// The checkpoint of a group for others.
#[derive(Default)]
pub(super) enum Gives {
    #[default]
    Nothing,
    /// It will reach at least to this entry.
    Making(LogIndex, Join<Result<Checkpoint, CheckpointError>>),
    /// Somebody needed it at this time.
    Ready(Checkpoint, Mono),
    Removing(Join<()>),
    /// None could be made; not before this time.
    Resting(Mono),
}

pub(super) struct Checkpoint {
    snapshot: Snapshot,
    files: Vec<CopiedFile>,
    has_given_pieces: bool,
}

impl Gives {
    pub fn reaches_to(&self) -> Option<LogIndex> {
        match self {
            Self::Making(index, _) => Some(*index),
            Self::Ready(checkpoint, _) => Some(checkpoint.snapshot.point.index),
            Self::Nothing | Self::Removing(_) | Self::Resting(_) => None,
        }
    }
}

impl Snapshots {
    /// Whether a replica has begun to copy the current checkpoint.
    pub const fn has_given_pieces(&self) -> bool {
        matches!(&self.gives, Gives::Ready(checkpoint, _) if checkpoint.has_given_pieces)
    }

    /// Makes, offers and removes the checkpoint of a group. Raft names who is behind again and again, as long as it is.
    pub fn oversee_given(&mut self, group: &mut Group, env: &mut Env) {
        let now = env.now.mono;
        let damaged = self.prepare_for_damaged(group, env);
        let behind = group.node.take_behind();
        let (gives, leads) = (&mut self.gives, group.node.is_leader());
        match gives {
            // What all replicas had was forgotten, and then one more came.
            Gives::Nothing
                if !behind.is_empty()
                    && group.machine.apply.tree().flushed_index() < group.node.prev().index =>
            {
                env.request_seal(group);
            }
            Gives::Nothing if !(behind.is_empty() && damaged.is_empty()) && env.wal.writable().is_ok() => {
                let (tree, disk) = (group.machine.apply.tree().clone(), env.disk.clone());
                let (reaches_to, id) = (tree.flushed_index(), group.id);
                let made = env.spawner.spawn_join(Class::Background, make(tree, disk, id));
                *gives = Gives::Making(reaches_to, made);
            }
            Gives::Making(_, made) => match made.take() {
                Some(Ok(checkpoint)) => *gives = Gives::Ready(checkpoint, now),
                Some(Err(_)) => *gives = Gives::Resting(now.plus_millis(SNAPSHOT_PAUSE_MS)),
                None => {}
            },
            Gives::Removing(removed) if removed.take().is_some() => *gives = Gives::Nothing,
            Gives::Resting(until) if now >= *until => *gives = Gives::Nothing,
            Gives::Ready(checkpoint, used) => {
                let (snapshot, node) = (checkpoint.snapshot, &group.node);
                // Who has it finds the entries behind it here.
                let goes_on = leads && snapshot.point.index >= node.prev().index;
                let kept_ms = match goes_on {
                    true if node.confirmed_by_all() >= snapshot.point.index => 0,
                    true => SNAPSHOT_KEPT_MS,
                    false => STALE_MS,
                };
                // Who is damaged has them in its own log.
                let is_wanted = !damaged.is_empty() || (goes_on && !behind.is_empty());
                if is_wanted {
                    *used = now;
                }
                if is_wanted || now < used.plus_millis(kept_ms) {
                    // A slow copy of a stale checkpoint delays the next one, so it must hear of the urgency too.
                    let is_urgent = |to| node.lacks_quorum() && node.counts(to);
                    let behind = behind.into_iter().filter(|to| goes_on || is_urgent(*to));
                    for to in damaged.into_iter().chain(behind) {
                        tell(group, env, to, snapshot, Part::Offer { is_urgent: is_urgent(to) });
                    }
                } else {
                    let (disk, dir) = (env.disk.clone(), dir_of(GIVEN, group.id));
                    let removed = env.spawner.spawn_join(Class::Background, async move {
                        // What stays is removed before the next one is made.
                        drop(remove_all(&disk, &dir).await);
                    });
                    *gives = Gives::Removing(removed);
                }
            }
            _ => {}
        }
    }

    /// Lets the tables of a leader come as far as damaged replicas need them. Answers those for whom its checkpoint, or else its tables, do.
    fn prepare_for_damaged(&mut self, group: &mut Group, env: &mut Env) -> Vec<ReplicaId> {
        let needed = self.repair.wanted().map(|(_, rows_to)| rows_to).max();
        let Some(needed) = needed.filter(|_| group.leads_ready() && group.state.rows() != Rows::Damaged)
        else {
            return Vec::new();
        };
        let flushed = group.machine.apply.tree().flushed_index();
        let there = self.gives.reaches_to().unwrap_or(flushed);
        let helped = self.repair.wanted().filter(|(_, rows_to)| *rows_to <= there);
        let helped = helped.map(|(replica, _)| replica).collect();
        if group.node.last().index < needed {
            // Rows are replaced by those of a later entry only: where nobody writes, one that changes nothing.
            if env.wal.writable().is_ok() && group.node.propose(bytes::Bytes::new()).is_ok() {
                env.mark(group);
            }
        } else if flushed < needed && needed <= group.machine.applied().index {
            env.request_seal(group);
        }
        helped
    }

    /// Who has copied the checkpoint found it damaged: it goes, and no other is made before all tables were read again.
    pub(super) fn withdraw(&mut self, group: &mut Group, env: &mut Env, snapshot: Snapshot) {
        if !matches!(&self.gives, Gives::Ready(checkpoint, _) if checkpoint.snapshot == snapshot) {
            return;
        }
        let (tree, disk, dir) =
            (group.machine.apply.tree().clone(), env.disk.clone(), dir_of(GIVEN, group.id));
        self.gives = Gives::Removing(env.spawner.spawn_join(Class::Background, async move {
            drop(remove_all(&disk, &dir).await);
            // The engine tells what is found.
            drop(tree.verify().await);
        }));
    }

    /// Reads a piece of the checkpoint for another replica. What cannot be read is not answered.
    pub(super) fn read_piece(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        to: ReplicaId,
        snapshot: Snapshot,
        piece: Piece,
    ) {
        let (id, pieces) = (group.id, env.peers.pieces.clone());
        let Gives::Ready(checkpoint, used) = &mut self.gives else { return };
        if checkpoint.snapshot != snapshot || pieces.under_way.get() >= PIECES_READ_MAX {
            return;
        }
        let Some(file) = checkpoint.files.get(piece.file as usize).filter(|file| lies_in(file, piece)) else {
            return;
        };
        *used = env.now.mono;
        checkpoint.has_given_pieces = true;
        self.pieces_given += 1;
        let (path, disk) = (format!("{}/{}", dir_of(GIVEN, id), file.path), env.disk.clone());
        let from = env.layout.replica();
        pieces.under_way.set(pieces.under_way.get() + 1);
        let tokens = group.machine.apply.tree().take_snapshot_tokens(piece.bytes.into());
        env.spawner.spawn(Class::Background, async move {
            tokens.await;
            if let Ok(buf) = read(&disk, &path, piece).await {
                let bytes = buf[..piece.bytes as usize].to_vec().into();
                let said = Transfer { group: id, from, to, snapshot, part: Part::Bytes(piece, bytes) };
                pieces.read.borrow_mut().push(Said::Snapshot(said).to(to.node()));
            }
            pieces.under_way.set(pieces.under_way.get() - 1);
        });
    }
}

/// A checkpoint behind which entries are gone, or of a replica that leads no more, is kept so long after the last piece was asked for, in
/// milliseconds: who copies it comes nearer with it.
const STALE_MS: u64 = 1_000;

async fn make(tree: Tree, disk: Disk, group: GroupId) -> Result<Checkpoint, CheckpointError> {
    let dir = dir_of(GIVEN, group);
    remove_all(&disk, &dir).await?;
    let flush_point = tree.checkpoint(&dir).await?;
    let (manifest, files) = contents(&disk, &dir, tree.id()).await?;
    let point = LogPoint { index: flush_point.index, term: flush_point.term };
    Ok(Checkpoint { snapshot: Snapshot { point, manifest }, files, has_given_pieces: false })
}

fn lies_in(file: &CopiedFile, piece: Piece) -> bool {
    let block = BLOCK_BYTES as u64;
    let end = piece.offset.checked_add(piece.bytes.into());
    piece.bytes > 0
        && piece.offset.is_multiple_of(block)
        && u64::from(piece.bytes).is_multiple_of(block)
        && end.is_some_and(|end| end <= file.bytes)
}

async fn read(disk: &Disk, path: &str, piece: Piece) -> Result<AlignedBuf, DiskError> {
    let (file, _) = disk.open(path, pinion_io::disk::Access::Read).await?;
    let len = piece.bytes as usize;
    let buf = disk.read(file, piece.offset, AlignedBuf::zeroed(len), len).await;
    disk.close(file).await?;
    buf
}
