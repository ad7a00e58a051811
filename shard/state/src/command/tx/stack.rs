//! Runs programs on the caller's stack, over the rows in memory. One [`Tx`] serves many of them in turn.

use std::pin::{Pin, pin};
use std::task::{Poll, Waker};

use pinion_lsm::Tree;

use super::{
    Context, Done, Event, Interrupt, Outcome, Overlay, Removed, Reservation, Source, StateUpdate, Tx,
};
use crate::command::operation::Program;
use crate::limits::ExecLimits;
use crate::replicated::DatabaseMap;

/// A spare transaction keeps a reply buffer of at most this size.
const SPARE_REPLY_BYTES_MAX: usize = 2 << 10;

/// What a program has changed. The store takes it piece by piece.
pub(crate) struct Changes<'a> {
    pub writes: &'a mut Overlay,
    pub removed: &'a mut Removed,
    pub events: &'a mut Vec<Event>,
    pub update: &'a mut Option<Box<StateUpdate>>,
    pub databases: Option<DatabaseMap>,
}

impl Outcome {
    pub const fn changes(&mut self) -> Changes<'_> {
        let Self { writes, removed, events, update, databases, .. } = self;
        Changes { writes, removed, events, update, databases: databases.take() }
    }
}

#[inline(always)]
fn poll_once(future: Pin<&mut impl Future<Output = Done>>) -> Done {
    match future.poll(&mut std::task::Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a transaction over memory never suspends"),
    }
}

impl Tx {
    /// Runs a program whose outcome is kept for later.
    pub fn run_now(
        tree: &Tree,
        context: Context,
        reservation: Option<Reservation>,
        program: Program<'_>,
    ) -> Result<Outcome, Interrupt> {
        let mut tx = Self::new(context, Source::Memory(tree.clone()), reservation);
        tx.run_on_stack(program, None).map(|()| tx.into_outcome())
    }

    /// A transaction over the memory of a tree. `spare` must have had the same tree.
    #[inline]
    pub fn reuse(spare: Option<Box<Self>>, tree: &Tree, context: Context) -> Box<Self> {
        let Some(mut tx) = spare else {
            return Box::new(Self::new(context, Source::Memory(tree.clone()), None));
        };
        (tx.limits, tx.context) = (ExecLimits::at(context.env.level), context);
        tx
    }

    pub fn run_on_stack(
        &mut self,
        program: Program<'_>,
        only_key: Option<&crate::Key<'_>>,
    ) -> Result<(), Interrupt> {
        let is_read = self.begin(&program);
        let mut result = poll_once(pin!(program.run_with(only_key, self)));
        if result.is_ok() && self.derives_events() {
            result = poll_once(pin!(self.derive_events()));
        }
        self.finish(result, is_read)
    }

    #[inline]
    pub fn changes(&mut self) -> Changes<'_> {
        let Self { overlay: writes, removed, events, update, has_swapped, context, .. } = self;
        let databases = std::mem::take(has_swapped).then(|| context.databases.clone());
        Changes { writes, removed, events, update, databases }
    }

    pub fn reply_bytes(&self) -> &[u8] {
        &self.reply
    }

    /// Resets a transaction whose changes were taken. Returns `None` if its buffers have grown.
    #[inline]
    pub fn into_spare(mut self: Box<Self>) -> Option<Box<Self>> {
        // The pattern names every field, so that a new one cannot be forgotten.
        let Self {
            context: _,
            limits: _,
            source: _,
            reservation: None,
            turn: None,
            outlet: None,
            cold_row: None,
            update: None,
            has_swapped: false,
            overlay,
            reply,
            events,
            removed,
            written_bytes,
            processed_bytes,
            element_bytes,
            value_bytes,
            rows,
            draws,
            lookups,
        } = &mut *self
        else {
            return None;
        };
        (*written_bytes, *processed_bytes, *element_bytes, *value_bytes, *rows, *draws, *lookups, *removed) =
            Default::default();
        reply.clear();
        if reply.capacity() > SPARE_REPLY_BYTES_MAX {
            *reply = Vec::new();
        }
        (overlay.reset() && events.capacity() == 0).then_some(self)
    }
}
