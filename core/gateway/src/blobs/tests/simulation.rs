//! Runs the blob stores of 3 to 7 nodes under random faults. One seed decides everything.
//!
//! In each round, clients upload, overwrite, delete and read objects while one fault begins and lasts.
//! The members or the replication factor may change at the same time. Lost nodes stay members.
//!
//! | Invariant | Meaning |
//! |---|---|
//! | durability | An object has a majority of its copies when it is acknowledged, and all after a copy is deleted. |
//! | progress | A request that begins during a lasting fault succeeds in time. |
//! | repair | Soon after `dead-after`, each object has all its copies on live nodes. |
//! | cleanup | In the end, no other files remain. |

use futures_util::future::join3;
use pinion_testkit::seeds::Seeds;

use super::*;

const DEAD_AFTER_MS: u64 = 15_000;
/// Far less than the pause between two periodic passes, so a repair must be triggered.
const REPAIR_MS: u64 = 2 * MINUTE;
/// A node that has just started can wait 10 seconds for each silent node.
const REQUEST_MS: u64 = 45_000;
const ROUNDS: usize = 5;
const CLIENTS: u64 = 3;
const NAMES: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Down,
    Lost,
    CutLink,
    FullDisk,
    FrozenDisk,
    /// Some or all nodes restart.
    PowerCut,
}

struct Simulation {
    world: World,
    /// The acknowledged objects, by client and name.
    objects: RefCell<BTreeMap<(u64, u64), Blob>>,
    /// The lowest replication factor of this round.
    factor_min: Cell<usize>,
    /// When a node was last lost.
    lost_ms: Cell<u64>,
    /// Counts the faults that have begun.
    faults: Cell<u64>,
    history: RefCell<Vec<String>>,
    violation: RefCell<Option<String>>,
}

impl Simulation {
    fn below(&self, bound: u64) -> u64 {
        self.world.memory.store().random_below(bound)
    }

    fn log(&self, event: &str) {
        let millis = self.world.memory.now_ms() - self.world.memory.start_ms.get();
        self.history.borrow_mut().push(format!("{millis} ms: {event}"));
    }

    fn fail(&self, what: &str) {
        self.log("violation");
        self.violation
            .borrow_mut()
            .get_or_insert_with(|| format!("{what}, after {:#?}", self.history.borrow()));
    }

    fn running(&self) -> Vec<u64> {
        self.world.nodes.borrow().keys().copied().collect()
    }

    fn factor(&self) -> usize {
        let placement = &self.world.network.view.borrow().placement;
        placement.members.len().min(placement.copies as usize)
    }

    /// A node that was lost after `since_ms` may have counted as a copy.
    fn check_durability(&self, blob: &Blob, needed: usize, since_ms: u64, when: &str) {
        let copies = self.world.copies(blob);
        if copies.len() + usize::from(self.lost_ms.get() >= since_ms) < needed {
            self.fail(&format!("durability: {:x} is only on {copies:?} after {when}", blob.id));
        }
    }

    async fn request(&self, blobs: &Rc<Blobs>, name: (u64, u64)) -> Result<(), Error> {
        let (world, old) = (&self.world, self.objects.borrow().get(&name).cloned());
        let begun_ms = world.memory.now_ms();
        match (self.below(6), &old) {
            (0, Some(_)) => drop(self.objects.borrow_mut().remove(&name)),
            (1..=3, Some(blob)) => {
                assert!(read(blobs, blob, 0..blob.size).await? == content(blob.size as usize));
                return Ok(());
            }
            _ => {
                let size = self.below(500) as usize + if self.below(30) == 0 { MIB + 200_000 } else { 0 };
                let blob = world.put(blobs, size, self.below(300)).await?;
                self.check_durability(&blob, self.factor_min.get() / 2 + 1, begun_ms, "its upload");
                self.objects.borrow_mut().insert(name, blob);
            }
        }
        if let Some(old) = old { world.release(&old).await } else { Ok(()) }
    }

    async fn run_client(&self, client: u64, requests: usize) {
        for _ in 0..requests {
            self.world.memory.sleep(self.below(1000)).await;
            let (blobs, faults) = (self.world.any(), self.faults.get());
            let result = blobs.within(REQUEST_MS, self.request(&blobs, (client, self.below(NAMES)))).await;
            if result != Some(Ok(())) && faults == self.faults.get() {
                self.fail(&format!("progress: node {} answers {result:?}", blobs.options.node));
            }
        }
    }

    async fn run_clients(&self, requests: usize) {
        join_all((0..CLIENTS).map(|client| self.run_client(client, requests))).await;
    }

    async fn inject(&self, fault: Fault, node: u64) {
        let (world, network) = (&self.world, &self.world.network);
        world.memory.sleep(self.below(3000)).await;
        self.faults.update(|faults| faults + 1);
        self.log(&format!("{fault:?} of node {node}"));
        let others = Vec::from_iter(self.running().into_iter().filter(|other| *other != node));
        match fault {
            Fault::Down => world.cut_power(node),
            Fault::Lost => {
                world.destroy(node);
                self.lost_ms.set(world.memory.now_ms());
            }
            Fault::CutLink => {
                let other = others[self.below(others.len() as u64) as usize];
                network.cut.borrow_mut().extend(&[(node, other), (other, node)][self.below(2) as usize..]);
            }
            Fault::FullDisk => drop(network.full.replace([node].into())),
            Fault::FrozenDisk => drop(network.frozen.replace([node].into())),
            Fault::PowerCut => {
                for node in others.iter().copied().filter(|_| self.below(4) > 0).chain([node]) {
                    world.cut_power(node);
                    world.start(node);
                }
            }
        }
        // The machine of a stopped node either refuses connections or is silent.
        if !self.running().contains(&node) && self.below(2) == 0 {
            network.cut.borrow_mut().extend(others.into_iter().map(|other| (other, node)));
        }
    }

    fn heal(&self, fault: Fault, node: u64) {
        let network = &self.world.network;
        if fault == Fault::Down {
            self.world.start(node);
        }
        network.cut.borrow_mut().retain(|(_, callee)| !self.running().contains(callee));
        network.full.take();
        network.frozen.take();
        self.log("healed");
    }

    /// May change the placement, so that `healthy` nodes are still a majority of the copies.
    async fn reconfigure(&self, healthy: usize) {
        self.world.memory.sleep(self.below(3000)).await;
        let Placement { copies, members } = self.world.network.view.borrow().placement.clone();
        match (self.below(4), 3 + self.below(3)) {
            (0 | 1, factor) if healthy as u64 > factor / 2 => {
                self.log(&format!("replication factor {factor}"));
                self.world.network.change(|placement| placement.copies = factor);
            }
            (2, _) if members.len() < 7 && healthy as u64 > copies / 2 => {
                self.log("a node joins");
                self.world.add(members.len() as u64);
            }
            _ => {}
        }
        self.factor_min.update(|factor| factor.min(self.factor()));
    }

    /// An object that has too few copies on live nodes, although a further one could take it.
    fn under_replicated(&self) -> Option<String> {
        let (network, mut live) = (&self.world.network, self.running());
        live.retain(|node| !network.frozen.borrow().contains(node));
        self.objects.borrow().values().find_map(|blob| {
            let copies = self.world.copies(blob);
            let (with, without): (Vec<u64>, Vec<u64>) = live.iter().partition(|node| copies.contains(node));
            let has_room = without.iter().any(|node| !network.full.borrow().contains(node));
            (with.len() < self.factor() && has_room)
                .then(|| format!("repair: {:x} is only on {with:?}", blob.id))
        })
    }

    fn surplus(&self) -> Option<String> {
        let needed = self.objects.borrow().len() * self.factor().min(self.running().len());
        let files = self.world.network.files.borrow().len();
        (files != needed).then(|| format!("cleanup: there are {files} files instead of {needed}"))
    }

    async fn wait_until_none(&self, millis: u64, find: fn(&Self) -> Option<String>) {
        let deadline_ms = self.world.memory.now_ms() + millis;
        while let Some(what) = find(self).filter(|_| self.violation.borrow().is_none()) {
            if self.world.memory.now_ms() > deadline_ms {
                self.fail(&what);
            }
            self.world.memory.sleep(1000).await;
        }
    }

    async fn run_round(&self) {
        use Fault::{CutLink, Down, FrozenDisk, FullDisk, Lost, PowerCut};
        self.factor_min.set(self.factor());
        let (node, healthy) = (self.world.any().options.node, self.running().len() - 1);
        let fault = [Down, Lost, Lost, CutLink, FullDisk, FrozenDisk, PowerCut][self.below(7) as usize];
        let fault = if healthy <= self.factor() / 2 { PowerCut } else { fault };
        join3(self.inject(fault, node), self.reconfigure(healthy), self.run_clients(8)).await;
        // The other faults end before `dead-after`.
        if self.below(4) > 0 {
            self.wait_until_none(DEAD_AFTER_MS + REPAIR_MS, Self::under_replicated).await;
            self.run_clients(4).await;
            self.wait_until_none(DEAD_AFTER_MS + REPAIR_MS, Self::under_replicated).await;
        }
        self.heal(fault, node);
        self.wait_until_none(DEAD_AFTER_MS + REPAIR_MS, Self::under_replicated).await;
    }

    async fn start(seed: u64) -> Rc<Self> {
        let simulation = Rc::new(Self {
            world: World::new(seed, 3 + seed % 5).await,
            objects: RefCell::default(),
            factor_min: Cell::new(3),
            lost_ms: Cell::new(0),
            faults: Cell::new(0),
            history: RefCell::default(),
            violation: RefCell::default(),
        });
        let (network, weak) = (&simulation.world.network, Rc::downgrade(&simulation));
        network.dead_after_ms.set(Some(DEAD_AFTER_MS));
        network.latency_ms.set([0, 2, 20][simulation.below(3) as usize]);
        network.on_delete.get_or_init(|| {
            Box::new(move |id| {
                let Some(simulation) = weak.upgrade() else { return };
                if let Some(blob) = simulation.objects.borrow().values().find(|blob| blob.id == id) {
                    let confirmed_ms = simulation.world.memory.now_ms() - 1000;
                    simulation.check_durability(
                        blob,
                        simulation.factor_min.get(),
                        confirmed_ms,
                        "a deletion",
                    );
                }
            })
        });
        simulation
    }
}

/// Returns the history of a seed, or its first violation.
fn simulate(seed: u64) -> Result<Vec<String>, String> {
    run(async {
        let simulation = Simulation::start(seed).await;
        for _ in 0..ROUNDS {
            simulation.run_round().await;
            simulation.violation.take().map_or(Ok(()), Err)?;
        }
        // This needs a periodic pass, and costs as much as all rounds.
        if seed.is_multiple_of(4) {
            simulation.wait_until_none(15 * MINUTE, Simulation::surplus).await;
        }
        for blob in simulation.objects.clone().into_inner().values() {
            if !is_readable(&simulation.world.any(), blob).await {
                simulation.fail(&format!("durability: {:x} cannot be read", blob.id));
            }
        }
        simulation.violation.take().map_or_else(|| Ok(simulation.history.take()), Err)
    })
}

/// D1.
#[test]
fn objects_stay_durable_and_available_under_faults() {
    for seed in Seeds::new(5).iter() {
        simulate(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn a_seed_replays_exactly() {
    assert_eq!(simulate(5), simulate(5));
}

/// To save time, each search starts at a seed that has found the bug before.
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn random_seeds_find_the_planted_bugs() {
    for (bug, invariant, first) in [
        ("upload-only-to-holders", "progress", 2),
        ("dead-holder-not-replaced", "repair", 1),
        ("full-holder-not-replaced", "repair", 18),
        ("copy-deleted-unconfirmed", "durability", 1),
    ] {
        pinion_io::planted::plant(bug);
        let found =
            (first..first + 200).find(|seed| simulate(*seed).is_err_and(|why| why.starts_with(invariant)));
        println!("{bug}: seed {}", found.unwrap_or_else(|| panic!("no seed finds {bug}")));
    }
}
