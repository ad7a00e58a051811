//! The real node for the simulator: the cores of production over the groups of production, on a simulated disk.

use std::rc::Rc;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_io::crypto::Keys;
use pinion_io::disk::{Disk, run_until};
use pinion_io::task::Tasks;
use pinion_lsm::Cache;
use pinion_runtime::{Inbox, Machine, Outbox};
use pinion_server::turn::{Core, Settings};
use pinion_server_testkit::{NodeOptions, SimHost, SimTicks, World};
use pinion_shard::clock::TimestampAllocator;
use pinion_shard::cluster_view::ClusterView;
use pinion_shard::directory::rehome::rehome;
use pinion_shard::{Groups, Setup};
use pinion_state::layout::{self, Bootstrap, Wanted};
use pinion_state::{ClusterId, CoreId, Layout, NodeId, Now};
use pinion_testkit::disk::SimDisk;

use super::{Opener, Opening};

/// Data groups of a simulated node: few, so that keys meet.
const DATA_GROUPS: u32 = 3;

/// Groups that do not lead after this much virtual time have failed, in milliseconds.
const READY_MS_MAX: u64 = 60_000;

/// Turns within which they must lead, whatever time does.
const READY_TURNS_MAX: u64 = 1_000_000;

/// The least time between two turns of a core, in microseconds: a turn takes time, also one that asks for the next at
/// once or has a deadline that has passed.
const TURN_MICROS: u64 = 2;

/// A core of production whose turns take time.
pub struct TimedCore {
    core: Core,
    /// The next turn begins no earlier.
    soonest: Mono,
}

impl TimedCore {
    const fn new(core: Core) -> Self {
        Self { core, soonest: Mono(0) }
    }

    fn take_time(&self, outbox: &mut Outbox) {
        if outbox.take_run_again() {
            outbox.wake_at(self.soonest);
        }
        if let Some(deadline) = outbox.take_deadline() {
            outbox.wake_at(deadline.max(self.soonest));
        }
    }
}

impl Machine for TimedCore {
    fn turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) {
        self.core.turn(now, inbox, outbox);
        self.soonest = now.mono.plus_micros(TURN_MICROS);
        self.take_time(outbox);
    }

    fn background(&mut self, outbox: &mut Outbox) {
        self.core.background(outbox);
        self.take_time(outbox);
    }
}

/// Opens real nodes with small segments and pools, so that little work reaches every corner.
#[derive(Debug, Default)]
pub struct RealNode;

impl Opener for RealNode {
    type Machine = TimedCore;

    fn open(&mut self, sim: SimDisk, cores: u16, seed: u64, world: World) -> Opening<TimedCore> {
        self.open_with_keys(sim, Keys::default(), cores, seed, world)
    }

    fn open_with_keys(
        &mut self,
        mut sim: SimDisk,
        keys: Keys,
        cores: u16,
        seed: u64,
        world: World,
    ) -> Opening<TimedCore> {
        let (disk, ticks) = (Disk::new().with_keys(keys), SimTicks::new());
        let mut options = NodeOptions { world, ..NodeOptions::small(cores, DATA_GROUPS, seed) };
        options.is_order_strict = seed % 7 >= 3;
        // Any deletion starts a full compaction soon.
        if seed.is_multiple_of(3) {
            (options.shard.reclaim_ms, options.shard.reclaim_bytes_min) = (300, 1);
        }
        match open_cores(&disk, &mut sim, &ticks, &options) {
            Ok(machines) => until_ready(SimHost::new(seed, world, machines, ticks, Some((disk, sim)))),
            Err(_) if sim.halted() => Opening::Halted(Box::new(sim)),
            Err(why) => Opening::Refused(Box::new(sim), why),
        }
    }
}

/// Clients may come when every group leads and serves.
fn until_ready(mut host: SimHost<TimedCore>) -> Opening<TimedCore> {
    let halted = |host: &mut SimHost<TimedCore>| host.disk_mut().is_some_and(|disk| disk.halted());
    let serves = |host: &SimHost<TimedCore>| host.machines().all(|core| core.core.has_started());
    host.run_until(READY_MS_MAX, |host| {
        halted(host) || host.any_exit().is_some() || serves(host) || host.turns() > READY_TURNS_MAX
    });
    if serves(&host) && host.any_exit().is_none() && !halted(&mut host) {
        return Opening::Ready(Box::new(host));
    }
    let exit = host.any_exit().map(|exit| format!("{exit:?}"));
    let (turns, now) = (host.turns(), host.now().mono.0);
    let disk = host.crash().expect("the host was made with a disk");
    match exit {
        _ if disk.halted() => Opening::Halted(Box::new(disk)),
        Some(why) => Opening::Refused(Box::new(disk), why),
        None => Opening::Silent(format!("its groups do not serve after {turns} turns, at {now} ns")),
    }
}

fn open_cores(
    disk: &Disk,
    sim: &mut SimDisk,
    ticks: &SimTicks,
    options: &NodeOptions,
) -> Result<Vec<TimedCore>, String> {
    let stalled = |_| "the disk has stopped".to_owned();
    let found = async {
        let bootstrap = Bootstrap::alone(ClusterId(1), NodeId(1));
        let wanted = Wanted { cores: options.cores, groups: Some(options.groups), bootstrap };
        let stored = layout::open(disk, &wanted).await.map_err(|e| e.to_string())?;
        rehome(disk, stored, options.cores, &options.shard.wal).await.map_err(|e| e.to_string())
    };
    let layout: Layout = run_until(disk, sim, None, found).map_err(stalled)??;
    let (allocator, cluster_view) =
        (Arc::new(TimestampAllocator::new()), Arc::new(ClusterView::new(layout.first_members())));
    let settings = Settings::new(CoreId(0), options.cores, layout.node);
    let mut machines = Vec::new();
    for core in (0..options.cores).map(CoreId) {
        let mut tasks = Tasks::new(Rc::new(ticks.clone()));
        let cache = Cache::new(options.cache_bytes);
        let setup = Setup {
            core,
            layout: layout.clone(),
            disk: disk.clone(),
            spawner: tasks.spawner(),
            engine: options.engine(disk.clone(), tasks.spawner(), cache),
            allocator: allocator.clone(),
            cluster_view: cluster_view.clone(),
            seed: options.seed ^ u64::from(core.0) << 32,
            options: options.shard.clone(),
        };
        let now = pinion_state::Now { mono: sim.clock(), wall_ms: options.world.wall_at(sim.clock()) };
        let opened = run_until(disk, sim, Some(&mut tasks), Groups::open(setup, now)).map_err(stalled)?;
        let groups = opened.map_err(|e| e.to_string())?;
        let settings = Rc::new(Settings { core, ..settings.clone() });
        machines.push(TimedCore::new(Core::new(settings, groups, tasks, Rc::new(ticks.clone()))));
    }
    Ok(machines)
}
