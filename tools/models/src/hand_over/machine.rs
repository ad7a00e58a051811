//! Runs the steps of a hand-over in the product's state machine, on a simulated disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_io::Ticks;
use pinion_io::disk::Disk;
use pinion_io::task::{Class, Tasks};
use pinion_lsm::{Cache, Engine, Options, Timestamp, TreeId};
use pinion_state::apply::{Fence, HandOverStep, ingest};
use pinion_state::catalog::{Checkpoint, to_json};
use pinion_state::members::Level;
use pinion_state::{
    Apply, BatchBuilder, Committed, Control, CoreId, Kind, Lanes, NodeId, Origin, Reply, Stamp, State,
};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_wal::Term;

use super::log::Entry;

/// The tree that applies the entry, and the one that it adopts from.
const OWN: u32 = 1;
const SOURCE: u32 = 2;
const ROUNDS_MAX: usize = 10_000;

/// The replicated state after an entry.
pub fn state_after(state: &State, entry: &Entry) -> State {
    thread_local! {
        static KNOWN: RefCell<BTreeMap<(Vec<u8>, String), State>> = RefCell::default();
    }
    let key = (state.encode().to_vec(), format!("{entry:?}"));
    KNOWN.with_borrow_mut(|known| {
        known.entry(key).or_insert_with(|| Host::new().execute(state, entry)).clone()
    })
}

struct Host {
    tasks: Tasks,
    disk: Disk,
    sim: SimDisk,
    engine: Engine,
}

struct StoppedClock;

impl Ticks for StoppedClock {
    fn now(&self) -> u64 {
        0
    }

    fn per_micro(&self) -> u64 {
        1
    }
}

impl Host {
    fn new() -> Self {
        let (tasks, disk) = (Tasks::new(Rc::new(StoppedClock)), Disk::new());
        let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(0), Options::default());
        Self { tasks, disk, sim: SimDisk::new(1, Faults::default()), engine }
    }

    fn execute(mut self, state: &State, entry: &Entry) -> State {
        let mut own = self.open(OWN, state);
        let step = match entry.clone() {
            Entry::Write => return state.clone(),
            Entry::Fence(fence) => HandOverStep::Fence(fence),
            Entry::Adopt { job, slots, .. } => self.stage(&mut own, Fence { job, target: OWN, slots }),
            Entry::Abandon { job } => HandOverStep::Abandon { job },
            Entry::Release { job, slots } => HandOverStep::Release { job, slots },
        };
        own.end_checkpoint();
        self.apply_and_flush(&mut own, &step);
        own.state().clone()
    }

    /// Fences an empty source, links its checkpoint into the target, and returns the `Adopt`.
    fn stage(&mut self, target: &mut Apply, fence: Fence) -> HandOverStep {
        let checkpoint = Checkpoint { job: fence.job, source: SOURCE, target: OWN };
        let mut source = self.open(SOURCE, &State::default());
        self.apply_and_flush(&mut source, &HandOverStep::Fence(fence));
        let tree = source.tree().clone();
        self.finish(async move { tree.checkpoint(&checkpoint.dir()).await }).unwrap();
        target.offer_rows(checkpoint.job, self.finish(ingest(target.tree().clone(), checkpoint)).unwrap());
        target.adoption(checkpoint).expect("the job is undecided").0
    }

    fn open(&mut self, tree: u32, state: &State) -> Apply {
        let engine = self.engine.clone();
        let (tree, mut flush_point) =
            self.finish(async move { engine.open_tree(TreeId(tree)).await }).unwrap();
        flush_point.state = state.encode();
        Apply::open(tree, &flush_point, Lanes::default(), self.tasks.spawner()).unwrap()
    }

    fn apply_and_flush(&mut self, apply: &mut Apply, step: &HandOverStep) {
        let mut builder = BatchBuilder::default();
        builder.push_control(&Control::HandOver { step: &to_json(step) });
        let mut batch = builder.finish(Kind::Control, Origin { node: NodeId(1), core: CoreId(0), slot: 0 });
        batch.stamp_at(Level::OWN, &Stamp { base: Timestamp(apply.state().last.0 + 1), ..Stamp::default() });
        let index = apply.applied().0.next();
        apply
            .submit(Committed { index, term: Term(1), data: batch.into_bytes().into(), answer: false })
            .unwrap();
        self.run_until(|| {
            apply.run_dyn(1, &mut |_, _: Reply<'_>| {}).unwrap();
            if apply.applied().0 == index {
                apply.request_seal();
            }
            (apply.tree().flushed_index() == index).then_some(())
        });
    }

    fn finish<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> T {
        let task = self.tasks.spawner().spawn_join(Class::Raft, work);
        self.run_until(|| task.take())
    }

    fn run_until<T>(&mut self, mut result: impl FnMut() -> Option<T>) -> T {
        let round = |_| {
            self.tasks.run_all();
            self.sim.drive(&self.disk, self.sim.next_due().unwrap_or(self.sim.clock()));
            result()
        };
        (0..ROUNDS_MAX).find_map(round).expect("the state machine is not stuck")
    }
}
