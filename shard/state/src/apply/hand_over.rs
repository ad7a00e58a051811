//! Applies the steps of a hand-over. `docs/internals/ranges.md` explains the protocol.
//!
//! | invariant | reason |
//! |---|---|
//! | a step is alone in its entry, and begins when all earlier ones have retired | later commands must see its rows and its epoch |
//! | a step of a job that has ended here changes nothing | leaders repeat steps, and may follow an old catalog |
//! | the first decision about a job stands | a slot never has two owners (S2) |
//! | a group with a prepared transaction is not fenced | its locks and effects would stay behind (S5) |

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use pinion_io::planted;
use pinion_lsm::{CheckpointError, FlushPoint, Ingestion, KeyRange, Tree, TreeId};
use serde::{Deserialize, Serialize};

use super::store::Store;
use super::{Apply, Halt, HaltCause, State, Waiting};
use crate::catalog::{Checkpoint, joined, without};
use crate::census::Census;
use crate::replicated::Fence;
use crate::transaction::RecordState;
use crate::{Batch, BoxFuture, Control, Header, Kind, RangeId};

/// What a hand-over logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandOverStep {
    /// The source stops serving.
    Fence(Fence),
    /// The target takes the slots. `state` is that of the source under its fence.
    Adopt { job: u64, source: u32, state: Vec<u8> },
    /// The target will never take them. At the source, a later `Fence` of the job has no effect.
    Abandon { job: u64 },
    /// The source gives up these slots, which may be none, and serves again in a new epoch.
    Release { job: u64, slots: Range<u16> },
}

/// What the next entry waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The rows of this checkpoint.
    Rows(Checkpoint),
    /// The checkpoint of this replica's own rows.
    Checkpoint,
}

/// What one replica has done for a hand-over, beside its log.
#[derive(Default)]
pub(super) struct Handing {
    /// The rows that are ready to be adopted, with their job.
    ingestion: Option<(u64, Ingestion)>,
    /// The last job whose checkpoint is made, or will not be.
    checkpointed: u64,
    /// How the tree changes at the end of the current entry.
    change: Option<TreeChange>,
}

enum TreeChange {
    Ingest(Ingestion),
    Excise(Vec<(Vec<u8>, Vec<u8>)>),
}

impl HandOverStep {
    /// The step that an entry consists of, if it is one.
    pub fn of_entry(entry: &[u8]) -> Option<Self> {
        Header::peek_kind(entry).filter(|kind| *kind == Kind::Control)?;
        let (batch, _) = Batch::split(entry).ok()?;
        let Control::HandOver { step } = batch.controls().next()?.ok()? else { return None };
        serde_json::from_slice(step).ok()
    }

    /// The step that adopts the rows of an ingestion.
    fn adopting(checkpoint: Checkpoint, source: &State) -> Self {
        let mut state = State::default();
        (state.safe_point, state.last, state.time_ms) = (source.safe_point, source.last, source.time_ms);
        (state.tenure, state.databases) = (source.tenure.clone(), source.databases.clone());
        state.marks = source.marks.clone();
        Self::Adopt { job: checkpoint.job, source: checkpoint.source, state: state.encode().into() }
    }
}

/// Links the rows of a checkpoint into the tree of its target.
#[inline(never)]
pub fn ingest(tree: Tree, checkpoint: Checkpoint) -> BoxFuture<'static, Result<Ingestion, CheckpointError>> {
    Box::pin(async move {
        let (dir, source) = (checkpoint.dir(), TreeId(checkpoint.source));
        let spans_of = |flush_point: &FlushPoint| {
            let tenure = State::decode(&flush_point.state).ok()?.tenure;
            let fence = tenure.fence.as_ref().filter(|fence| fence.job == checkpoint.job)?;
            Some(tenure.spans(&fence.slots))
        };
        let ingestion =
            tree.ingest_local(&dir, source, |flush_point| spans_of(flush_point).unwrap_or_default()).await?;
        // Only a checkpoint under the fence has the rows that all replicas agree on.
        match spans_of(ingestion.flush_point()) {
            Some(_) => Ok(ingestion),
            None => Err(CheckpointError::Missing { dir, tree: source }),
        }
    })
}

impl Store {
    /// The state of a source, if this group adopts its slots. Rows cannot move between groups whose
    /// databases have different ids, which only a forced recovery brings about.
    fn adoptable(&self, job: u64, source: &[u8]) -> Option<(State, Range<u16>)> {
        let source =
            State::decode(&source.to_vec().into()).ok().filter(|_| self.state.tenure.decision.0 < job)?;
        let is_alike = |id| self.state.databases.id_of(id) == source.databases.id_of(id);
        let slots = source.tenure.fence.as_ref()?.slots.clone();
        (self.state.owned().is_empty() || (0..=u8::MAX).all(is_alike)).then_some((source, slots))
    }

    fn awaited_by(&self, step: &HandOverStep) -> Option<Awaited> {
        match *step {
            HandOverStep::Adopt { job, source, ref state }
                if self.handing.ingestion.as_ref().is_none_or(|(ready, _)| *ready != job) =>
            {
                let checkpoint = Checkpoint { job, source, target: self.tree.id().0 };
                self.adoptable(job, state).map(|_| Awaited::Rows(checkpoint))
            }
            HandOverStep::Release { job, ref slots }
                if !slots.is_empty() && self.handing.checkpointed < job =>
            {
                self.state.tenure.fence.as_ref().map(|_| Awaited::Checkpoint)
            }
            _ => None,
        }
    }

    #[cold]
    pub(super) fn take_step(&mut self, step: &[u8]) -> Result<(), HaltCause> {
        let tenure = &mut self.state.tenure;
        match serde_json::from_slice(step).map_err(|_| HaltCause::UnknownControl)? {
            HandOverStep::Fence(fence) => {
                let has_prepared = self.state.transactions.open.values().any(RecordState::is_prepared);
                if !tenure.has_finished(fence.job) && (!has_prepared || planted::is("prepare-left-behind")) {
                    tenure.fence.get_or_insert(fence);
                }
            }
            HandOverStep::Adopt { job, state, .. } => match self.adoptable(job, &state) {
                Some((source, slots)) => self.adopt(job, source, &slots)?,
                None => self.refuse(job),
            },
            HandOverStep::Abandon { job } => self.refuse(job),
            HandOverStep::Release { job, slots } if tenure.epoch < job => {
                let (spans, kept) = (tenure.spans(&slots), without(&self.state.slots(), &slots));
                self.handing.change = (!slots.is_empty()).then_some(TreeChange::Excise(spans));
                self.change_range(job, &kept);
            }
            HandOverStep::Release { .. } => {}
        }
        Ok(())
    }

    fn refuse(&mut self, job: u64) {
        if self.state.tenure.decision.0 < job {
            self.state.tenure.decision = (job, false);
            self.handing.ingestion.take_if(|(ready, _)| *ready <= job);
        }
    }

    /// The entry's timestamp lies above all of the source, and so do all later ones (S6).
    fn adopt(&mut self, job: u64, mut source: State, slots: &Range<u16>) -> Result<(), HaltCause> {
        let (_, ingestion) = self.handing.ingestion.take().ok_or(HaltCause::RowsMissing)?;
        self.handing.change = Some(TreeChange::Ingest(ingestion));
        let state = &mut self.state;
        if state.owned().is_empty() {
            state.databases = source.databases.clone();
            state.tenure.pins = source.tenure.pins.clone();
        }
        state.tenure.pins.intersect(&source.tenure.pins);
        state.databases.note_swap_times(&source.databases);
        state.tenure.databases.append(&mut source.tenure.databases);
        state.tenure.decision = (job, true);
        state.safe_point = state.safe_point.max(source.safe_point);
        source.marks.clip(slots);
        if !planted::is("flush-marks-left-behind") {
            state.marks.join(&source.marks);
        }
        self.change_range(job, &joined(&self.state.slots(), slots));
        Ok(())
    }

    fn change_range(&mut self, epoch: u64, slots: &Range<u16>) {
        if *slots != self.state.slots() {
            let mut census = Census::new(true, self.state.last);
            census.set_bytes_max(self.census.borrow().bytes_max());
            // Counts that are under way go on with the old one.
            self.census = Rc::new(RefCell::new(census));
        }
        self.forget_flushes();
        self.reshaped_at = self.state.last;
        self.state.own_only(RangeId(self.tree.id().0.into()), epoch, slots);
        self.release_garbage();
        self.follow_ranges();
    }
}

impl Apply {
    /// What the next entry waits for, if it is a step that cannot be applied yet.
    #[inline]
    pub fn awaited(&self) -> Option<Awaited> {
        let Some(Waiting::Step(_, step)) = self.submitted.front() else { return None };
        let is_next = self.reading.is_none() && self.reorder_buffer.is_empty() && self.halted.is_none();
        self.store.awaited_by(step).filter(|_| is_next && !self.is_held())
    }

    /// Changes the tree as the step in the entry that was just applied demands.
    #[inline]
    pub(super) fn end_step(&mut self) {
        let Some(change) = self.store.handing.change.take() else { return };
        let flush_point = self.flush_point(self.store.state.clone());
        match change {
            TreeChange::Ingest(ingestion) => ingestion.enter(flush_point),
            TreeChange::Excise(spans) => {
                let ranges: Vec<_> = spans.iter().map(|(from, to)| KeyRange { from, to: Some(to) }).collect();
                self.tree().excise_all(&ranges, flush_point);
            }
        }
    }

    /// Keeps the rows of a job until it is decided.
    pub fn offer_rows(&mut self, job: u64, ingestion: Ingestion) {
        if self.state().tenure.decision.0 < job {
            self.store.handing.ingestion = Some((job, ingestion));
        }
    }

    /// Whether the rows of a job are ready to be adopted.
    pub fn has_rows_of(&self, job: u64) -> bool {
        self.store.handing.ingestion.as_ref().is_some_and(|(ready, _)| *ready == job)
    }

    /// The step that adopts the rows of a checkpoint, and the state of their source, if they are ready.
    pub fn adoption(&self, checkpoint: Checkpoint) -> Option<(HandOverStep, State)> {
        let (_, ingestion) =
            self.store.handing.ingestion.as_ref().filter(|_| self.has_rows_of(checkpoint.job))?;
        let source = State::decode(&ingestion.flush_point().state).ok()?;
        Some((HandOverStep::adopting(checkpoint, &source), source))
    }

    /// The fence whose checkpoint this replica has yet to make.
    pub fn fence_to_checkpoint(&self) -> Option<&Fence> {
        self.state().tenure.fence.as_ref().filter(|fence| fence.job > self.store.handing.checkpointed)
    }

    /// Notes that the checkpoint of the current fence is made, or will not be. Its rows may then be released.
    pub fn end_checkpoint(&mut self) {
        if let Some(job) = self.fence_to_checkpoint().map(|fence| fence.job) {
            self.store.handing.checkpointed = job;
        }
    }

    /// Applies nothing more to these rows. Unless the group is retired, another replica has to supply them.
    pub fn stop(&mut self) -> Halt {
        self.halted
            .get_or_insert(Halt { index: self.applied.0.next(), cause: HaltCause::RowsMissing })
            .clone()
    }

    /// Withdraws what the tree was told about flushes. Call it before a snapshot replaces the rows: its range may
    /// include slots that were not flushed.
    pub fn forget_flushes(&mut self) {
        // A table that is not followed yet would declare the flushes again.
        self.follow_flushes();
        self.store.forget_flushes();
    }

    /// Counts the parts of files that a hand-over has left unused as garbage, so that they are reclaimed.
    pub fn note_cut_tables(&mut self) {
        let bytes = self.tree().cut_bytes() / 2;
        self.store.garbage.bytes = self.store.garbage.bytes.saturating_add(bytes);
    }
}
