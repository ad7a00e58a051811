//! Runs a read that hands its reply over in chunks.
//!
//! The program is suspended after each chunk, for as long as its client needs. It then holds no view and no cursor,
//! because those keep flushed rows in memory.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::Poll;

use pinion_io::task::yield_now;
use pinion_lsm::{Cursor, Snapshot};

use super::{Context, Done, Source, Tx};
use crate::command::operation::Program;
use crate::limits::{ExecLimits, REPLY_CHUNK_BYTES};
use crate::{BoxFuture, Read};

/// The cursor of a scan. The scan opens another one if a suspension has dropped it.
pub(super) type CursorSlot = Cell<Option<Box<Cursor>>>;

/// What a program shares with its [`Chunks`].
pub(super) struct Outlet {
    snapshot: Rc<Snapshot>,
    chunk: Cell<Option<Vec<u8>>>,
    cursors: RefCell<Vec<Weak<CursorSlot>>>,
}

impl Outlet {
    pub fn add_cursor(&self) -> Rc<CursorSlot> {
        let slot = Rc::default();
        self.cursors.borrow_mut().push(Rc::downgrade(&slot));
        slot
    }
}

/// One run of a read. All runs on the same snapshot give the same chunks.
pub(crate) struct Chunks {
    outlet: Rc<Outlet>,
    program: BoxFuture<'static, Done<Vec<u8>>>,
}

impl Chunks {
    pub fn new(snapshot: Rc<Snapshot>, context: Context, archive: Vec<u8>) -> Self {
        let mut tx = Tx::over_snapshot(&snapshot, context, None);
        let outlet = Rc::new(Outlet { snapshot, chunk: Cell::new(None), cursors: RefCell::default() });
        tx.limits =
            ExecLimits { reply_value_bytes_max: usize::MAX, command_work_bytes_max: usize::MAX, ..tx.limits };
        tx.outlet = Some(outlet.clone());
        let program = Box::pin(async move {
            Program::Read(Read::open(&archive).expect("it was archived here")).run(&mut tx).await?;
            Ok(std::mem::take(&mut tx.reply))
        });
        Self { outlet, program }
    }

    /// Returns the next chunk, and whether it is the last one.
    pub async fn next(&mut self) -> Done<(Vec<u8>, bool)> {
        std::future::poll_fn(|context| match self.program.as_mut().poll(context) {
            Poll::Ready(last) => Poll::Ready(last.map(|chunk| (chunk, true))),
            Poll::Pending => {
                self.outlet.chunk.take().map_or(Poll::Pending, |chunk| Poll::Ready(Ok((chunk, false))))
            }
        })
        .await
    }
}

impl Tx {
    /// Whether the reply leaves in chunks. A header must then get its count before the first element.
    pub const fn is_streamed(&self) -> bool {
        self.outlet.is_some()
    }

    /// Takes the next chunk of a reply that is one long value. Only the last one may be short.
    pub async fn reply_raw(&mut self, chunk: Vec<u8>) -> Done {
        debug_assert!(self.reply.is_empty());
        self.reply = chunk;
        self.pace().await
    }

    /// Like [`Tx::pace`], but ends no chunk. A suspended program would keep the element in memory.
    pub async fn pace_within_element(&mut self) -> Done {
        if self.count_row()? {
            self.context.spawner.pace().await;
        }
        Ok(())
    }

    #[inline]
    pub(super) const fn has_chunk(&self) -> bool {
        self.is_streamed() && self.reply.len() >= REPLY_CHUNK_BYTES
    }

    /// Suspends the program until its next chunk is wanted.
    pub(super) async fn hand_over_chunk(&mut self) {
        let outlet = self.outlet.clone().expect("it has a chunk");
        outlet.chunk.set(Some(std::mem::take(&mut self.reply)));
        outlet.cursors.borrow_mut().retain(|slot| slot.upgrade().inspect(|slot| slot.set(None)).is_some());
        self.source = Source::Memory(outlet.snapshot.tree().clone());
        yield_now().await;
        self.source = Source::Pinned(outlet.snapshot.tree().clone(), outlet.snapshot.view());
    }
}
