//! Forced recovery and accepted losses, on disks that were taken during splits and merges.
//!
//! Groups 0, 1 and 16 live on core 0 of node 0, and group 17 on core 1. A disk that has each core from
//! another moment is that of a node whose groups lag by different amounts.

use std::ops::Range;
use std::rc::Rc;

use pinion_io::disk::{Access, AlignedBuf, Disk, block_on};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine};
use pinion_runtime::Tsc;
use pinion_shard::directory::loss::{LossError, accept_loss};
use pinion_shard::directory::recovery::{self, Plan, RecoveryError};
use pinion_state::catalog::Request;
use pinion_state::{ClusterId, HaltCause, SLOT_COUNT, State, layout};
use pinion_testkit::disk::{Faults, Image, PATTERNS, SimDisk};
use pinion_wal::GroupId;

use super::ranges::{QUARTER, fill, merge, options, scene_of, sorted, split};
use super::recovery::{crash_all, disk_of, options as recovery_options, plan_of, recovered, start_from};
use super::transactions::Scene;
use super::*;

const HALF: u16 = 2 * QUARTER;

/// What a group of node 0 has applied: its id, slots and epoch, and whether it is fenced.
type Tenure = (u32, Range<u16>, u64, bool);

/// The disk of node 0, had the power failed just after a group or the catalog changed.
struct Moment {
    tenures: Vec<Tenure>,
    image: Image,
}

/// A cluster with one range, and the reads that check its keys.
struct Fixture {
    scene: Scene,
    reads: String,
    expected: String,
}

fn image_of(cluster: &mut Cluster) -> Image {
    cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs").crashed(Pattern::Nothing, 1)
}

impl Fixture {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut scene = scene_of(options(seed, nodes, 1));
        let (reads, expected) = fill(&mut scene);
        scene.wait(1_000);
        Self { scene, reads, expected }
    }

    /// Runs a job until its groups have settled. The first moment precedes it. At the last, tables have all steps.
    fn film(&mut self, request: &Request) -> Vec<Moment> {
        let (mut moments, mut last) = (Vec::new(), None);
        let mut look = |cluster: &mut Cluster| {
            let owners: Vec<_> =
                cluster.node(0).expect("it runs").machines().map(|core| core.owner()).collect();
            let tenure =
                |id: GroupId, state: &State| (id.0, state.slots(), state.epoch(), state.fence().is_some());
            let tenures: Vec<_> = owners
                .iter()
                .flat_map(|owner| owner.ids().filter_map(|id| Some(tenure(id, owner.machine(id)?.state()))))
                .collect();
            let version = owners[0].catalog().map(|catalog| catalog.version);
            let now = Some((tenures.clone(), version, owners[0].layout().homes.clone()));
            if last != now {
                last = now;
                moments.push(Moment { tenures, image: image_of(cluster) });
            }
            false
        };
        look(&mut self.scene.cluster);
        let job = self.scene.begin(request);
        self.scene.cluster.run_until(2_500, &mut look);
        assert!(!self.scene.catalog().jobs[&job].is_running());
        moments.push(Moment { tenures: Vec::new(), image: image_of(&mut self.scene.cluster) });
        moments
    }

    fn start(&mut self, image: &Image) {
        crash_all(&mut self.scene.cluster);
        start_from(&mut self.scene.cluster, image);
    }

    /// Checks that every key is as it was, and that the catalog fits the groups.
    #[track_caller]
    fn check(&mut self) {
        assert_eq!(self.scene.catalog().running().count(), 0);
        assert_eq!(sorted(&self.scene.ask(0, &self.reads)), self.expected);
        assert_eq!(self.scene.ask(0, "MSET {@0}x 1 {@1}x 1 {@2}x 1, DEL {@0}x {@1}x {@2}x"), "+OK :3");
        self.scene.check_settled();
    }

    /// Recovers a disk that has all keys, and checks them.
    #[track_caller]
    fn recover(&mut self, image: &Image) -> Plan {
        let (image, plan, _) = recovered(image, &[]);
        assert!(plan.lost_slots().is_empty(), "{plan:?}");
        assert!(image.paths().iter().all(|(path, _)| !path.starts_with("handover-")));
        self.start(&image);
        self.check();
        let mut planned: Vec<_> = plan.groups.iter().map(|it| (it.group, it.slots.clone())).collect();
        planned.extend(plan.new_groups.iter().cloned());
        planned.retain(|(_, slots)| !slots.is_empty());
        planned.sort_by_key(|(_, slots)| slots.start);
        let catalog = self.scene.catalog();
        assert_eq!(
            planned,
            catalog.ranges().iter().map(|(id, it)| (*id, it.slots.clone())).collect::<Vec<_>>()
        );
        plan
    }

    /// Merges all ranges, which needs valid epochs, ids and database maps in all groups.
    fn merge_all(&mut self) {
        while let Some(slot) = self.scene.catalog().ranges().get(1).map(|(_, record)| record.slots.start) {
            self.scene.run(&merge(slot));
        }
    }
}

fn first(moments: &[Moment], holds: impl Fn(&Tenure) -> bool) -> &Image {
    &moments.iter().find(|moment| moment.tenures.iter().any(&holds)).expect("there is such a moment").image
}

fn last(moments: &[Moment]) -> &Image {
    &moments.last().expect("there are moments").image
}

/// The first moment after a group has applied a step, at which its tables do not have the step yet.
fn after_step(moments: &[Moment], group: u32) -> &Image {
    first(moments, |(id, _, epoch, _)| *id == group && *epoch > 1)
}

/// The first moment with a checkpoint.
fn staged(moments: &[Moment]) -> &Image {
    let has_checkpoint = |image: &&Image| image.paths().iter().any(|(path, _)| path.starts_with("handover-"));
    moments.iter().map(|moment| &moment.image).find(has_checkpoint).expect("there is a checkpoint")
}

const CORE_0: &[&str] = &["log-0000", "tree-00000000", "tree-00000001", "tree-00000016"];
const CORE_1: &[&str] = &["NODE", "log-0001", "tree-00000017"];
const CHECKPOINTS: &[&str] = &["handover-"];

/// A disk with the files of each image whose paths have one of its prefixes.
fn assemble(parts: &[(&Image, &[&str])]) -> Image {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        for (image, prefixes) in parts {
            for (path, _) in
                image.paths().iter().filter(|(path, _)| prefixes.iter().any(|it| path.starts_with(it)))
            {
                for (end, _) in path.match_indices('/') {
                    drop(disk.make_dir(&path[..end]).await);
                }
                let bytes = image.contents(path).expect("it is listed");
                let (file, _) = disk.open(path, Access::CreateNew).await.expect("the disk works");
                if !bytes.is_empty() {
                    let mut buf = AlignedBuf::zeroed(bytes.len());
                    buf[..bytes.len()].copy_from_slice(&bytes);
                    disk.write(file, 0, buf, bytes.len(), false).await.expect("the disk works");
                }
                disk.close(file).await.expect("the disk works");
            }
        }
    });
    sim.crashed(Pattern::Everything, 1)
}

fn bounds(ranges: &[Range<u16>]) -> Vec<(u16, u16)> {
    ranges.iter().map(|slots| (slots.start, slots.end)).collect()
}

/// S2, S4
#[test]
fn a_survivor_keeps_all_keys_at_every_step_of_a_split_and_a_merge() {
    let mut fixture = Fixture::new(520, 3);
    let moments = [split(HALF), merge(HALF)].map(|request| fixture.film(&request));
    for moments in &moments {
        assert!(moments.iter().any(|moment| moment.tenures.iter().any(|(.., is_fenced)| *is_fenced)));
        let plans: Vec<_> = moments.iter().map(|moment| fixture.recover(&moment.image)).collect();
        assert!(plans.iter().filter(|plan| plan.ended_jobs().count() == 1).count() > 3);
    }
    fixture.scene.run(&split(QUARTER));
    fixture.check();
}

/// S2: the newest rows win, wherever they are.
#[test]
fn groups_that_stand_at_different_steps_keep_the_rows_that_the_node_has() {
    let mut fixture = Fixture::new(521, 3);
    let moments = fixture.film(&split(HALF));
    let (before, after) = (&moments[0].image, last(&moments));
    let (adopted, released) = (after_step(&moments, 17), after_step(&moments, 16));
    let fenced = first(&moments, |(.., is_fenced)| *is_fenced);
    let upper = [(HALF, SLOT_COUNT)];

    // The source and the catalog know nothing of the split.
    let plan = fixture.recover(&assemble(&[(before, CORE_0), (after, CORE_1)]));
    assert!(plan.outdated_slots.is_empty() && plan.new_groups.is_empty(), "{plan:?}");
    fixture.merge_all();
    fixture.check();

    // Only the logs have the steps, and the checkpoint was never made.
    let plan = fixture.recover(&assemble(&[(released, CORE_0), (adopted, CORE_1)]));
    assert!(plan.outdated_slots.is_empty() && plan.new_groups.is_empty(), "{plan:?}");
    let plan = fixture.recover(&assemble(&[(released, CORE_0), (fenced, CORE_1)]));
    assert_eq!((bounds(&plan.outdated_slots), plan.new_groups.len()), (upper.into(), 1));

    // The target cannot adopt, because the source has not reached its fence.
    let image = assemble(&[(before, CORE_0), (adopted, CORE_1)]);
    let plan = fixture.recover(&image);
    assert_eq!((bounds(&plan.outdated_slots), plan.groups[1].is_log_damaged), (upper.into(), true));
    let halts = recovered(&image, &[]).2;
    assert!(matches!(&halts[..], [(GroupId(17), halt)] if halt.cause == HaltCause::RowsMissing), "{halts:?}");
    assert_eq!(halts[0].1.index, plan.groups[1].last.next());

    // The node lacks the target, and only the checkpoint has the rows.
    let rescued = assemble(&[(after, CORE_0), (before, CORE_1), (staged(&moments), CHECKPOINTS)]);
    assert_eq!(bounds(&fixture.recover(&rescued).outdated_slots), upper);
    fixture.merge_all();
    fixture.check();

    // The checkpoint is damaged as well.
    let mut image = rescued;
    let is_table = |path: &String| path.starts_with("handover-") && path.ends_with(".table");
    image.remove(&image.paths().into_iter().map(|(path, _)| path).find(is_table).expect("it has tables"));
    let (image, plan, _) = recovered(&image, &[]);
    assert_eq!(bounds(&plan.lost_slots()), upper);
    assert!(image.paths().iter().any(|(path, _)| path.starts_with("lost-1-handover-")));
    fixture.start(&image);
    assert_eq!(fixture.scene.ask(0, "GET @0, EXISTS @2, SET @2 new"), "a :0 +OK");
    fixture.merge_all();
    assert_eq!(fixture.scene.ask(0, "MGET @0 @2"), "*2 a new");
}

/// S2, D5: group 17 cuts the outdated range of group 16 in two, so one part needs a new group.
#[test]
fn a_recovery_that_moves_rows_can_be_interrupted() {
    let mut fixture = Fixture::new(522, 3);
    let before = image_of(&mut fixture.scene.cluster);
    fixture.scene.run(&split(QUARTER));
    fixture.scene.run(&split(HALF));
    fixture.scene.ask(0, "HSET @1 g newer");
    fixture.expected = sorted(&fixture.scene.ask(0, &fixture.reads));
    fixture.scene.wait(1_000);
    let image = assemble(&[(&before, CORE_0), (&image_of(&mut fixture.scene.cluster), CORE_1)]);
    let plan = fixture.recover(&image);
    assert_eq!(plan.new_groups, [(GroupId(19), HALF..SLOT_COUNT)]);
    fixture.merge_all();
    fixture.check();
    for (operations, pattern) in (seed(522) % 23..).step_by(23).zip(PATTERNS.into_iter().cycle()) {
        let mut disk = disk_of(&image);
        disk.halt_after(Some(operations));
        match recovery::recover(&mut disk, &recovery_options(&[]), &plan, ClusterId(2), &mut |_, _| Ok(())) {
            Ok(()) => return assert!(operations > 100),
            Err(error) => assert!(matches!(error, RecoveryError::Stalled), "{error}"),
        }
        let image = disk.crashed(pattern, operations);
        if plan_of(&image, &[]).is_some() {
            fixture.recover(&image);
        }
    }
}

fn accept(image: &Image, group: u32) -> Result<Image, LossError> {
    let (disk, mut sim, options) = (Disk::new(), disk_of(image), recovery_options(&[]));
    let tasks = Tasks::new(Rc::new(Tsc::new()));
    let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(0), options.rows);
    block_on(&disk, &mut sim, None, async {
        let layout = layout::load(&disk).await.expect("the disk works").expect("it has a layout");
        accept_loss(&disk, &engine, &layout, GroupId(group), &options.wal).await
    })?;
    Ok(sim.crashed(Pattern::Nothing, 1))
}

/// S2, D4
#[test]
fn a_loss_is_accepted_only_if_the_ranges_still_fit() {
    let mut fixture = Fixture::new(523, 1);
    let moments = fixture.film(&split(HALF));
    let (before, after) = (&moments[0].image, last(&moments));
    fixture.scene.ask(0, "PINION FLUSH");
    fixture.scene.wait(1_000);
    let flushed = image_of(&mut fixture.scene.cluster);
    assert!(plan_of(staged(&moments), &[]).is_none(), "a single node finishes its job by itself");

    // The tables have the split, so a lost log changes no range.
    let image = assemble(&[(after, CORE_0), (after, &["NODE", "tree-00000017"])]);
    fixture.start(&accept(&image, 17).unwrap());
    fixture.check();
    let image = assemble(&[(&flushed, &CORE_0[1..]), (&flushed, CORE_1)]);
    fixture.start(&[0, 1, 16].into_iter().fold(image, |image, group| accept(&image, group).unwrap()));
    fixture.check();

    // The catalog, the source or the target would forget it.
    let catalog = [(before, &CORE_0[1..2]), (after, &CORE_0[2..]), (after, CORE_1)];
    let source = [(&flushed, &CORE_0[1..3]), (staged(&moments), &CORE_0[3..]), (after, CORE_1)];
    let target = [(after, CORE_0), (after, &CORE_1[..1]), (staged(&moments), CHECKPOINTS)];
    for (group, parts) in [(0, catalog), (16, source), (17, target)] {
        let image = assemble(&parts);
        let error = accept(&image, group).map(drop).expect_err("two groups could own a slot");
        assert!(matches!(error, LossError::Ranges { .. }), "{error}");
        fixture.recover(&image);
    }
}
