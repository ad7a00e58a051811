//! The file `NODE` on a simulated disk.

use pinion_io::disk::{Disk, block_on, run_until};
use pinion_state::layout::{self, Bootstrap, LayoutError, Wanted};
use pinion_state::{ClusterId, NodeId};
use pinion_testkit::disk::{Faults, Image, PATTERNS, SimDisk};

fn wanted(cores: u16, groups: Option<u32>) -> Wanted {
    Wanted { cores, groups, bootstrap: Bootstrap::alone(ClusterId(77), NodeId(3)) }
}

fn open(sim: &mut SimDisk, wanted: &Wanted) -> Result<layout::Layout, LayoutError> {
    let disk = Disk::new();
    block_on(&disk, sim, None, layout::open(&disk, wanted))
}

/// M3: the layout of the first start stands; another explicit number of groups is refused, with both shown.
#[test]
fn later_flags_do_not_change_the_layout() {
    let mut sim = SimDisk::new(1, Faults::default());
    let first = open(&mut sim, &wanted(2, None)).unwrap();
    assert_eq!((first.groups.len(), first.cores), (8, 2));
    assert_eq!(open(&mut sim, &wanted(2, Some(8))).unwrap(), first);
    let other = Wanted { bootstrap: Bootstrap::alone(ClusterId(5), NodeId(9)), ..wanted(1, None) };
    assert_eq!(open(&mut sim, &other).unwrap(), first, "identities and homes stay as they are stored");
    let refused = open(&mut sim, &wanted(2, Some(4))).unwrap_err();
    assert_eq!(refused, LayoutError::Groups { stored: 8, wanted: 4 });
    let text = refused.to_string();
    assert!(text.contains(" 8 ") && text.contains(" 4"), "{text}");
    let founders = vec![NodeId(5), NodeId(4), NodeId(3)];
    let together = Wanted { bootstrap: Bootstrap { founders, ..other.bootstrap }, ..wanted(2, None) };
    assert_eq!(open(&mut sim, &together).unwrap(), first, "who it was founded with stays as well");
    let joined =
        Wanted { bootstrap: Bootstrap { node: NodeId(7), ..together.bootstrap.clone() }, ..together };
    let mut fresh = SimDisk::new(2, Faults::default());
    let founded = open(&mut fresh, &joined).unwrap();
    assert!(founded.founders.len() == 3 && !founded.founders.contains(&founded.replica()));
    assert_eq!(open(&mut fresh, &wanted(2, None)).unwrap(), founded, "who joins later is no founder");
    assert!(matches!(open(&mut sim, &wanted(0, None)), Err(LayoutError::Limit { .. })));
    assert!(matches!(open(&mut sim, &wanted(1, Some(20_000))), Err(LayoutError::Limit { .. })));
}

/// D3: damage to the file is refused, never used; a directory that lost it is not bootstrapped
/// again.
#[test]
fn damage_and_loss_are_refused() {
    let mut sim = SimDisk::new(1, Faults::default());
    open(&mut sim, &wanted(2, None)).unwrap();
    let disk = Disk::new();
    block_on(&disk, &mut sim, None, disk.make_dir("log-0000")).unwrap();
    let sound = sim.image().clone();
    sim.image_mut().flip(layout::FILE, 60, 3);
    assert!(matches!(open(&mut sim, &wanted(2, None)), Err(LayoutError::Format(_))));
    let mut sim = SimDisk::from_image(sound, 1, Faults::default());
    sim.image_mut().remove(layout::FILE);
    assert!(matches!(open(&mut sim, &wanted(2, None)), Err(LayoutError::Lost { .. })));
}

/// D5: a crash at any operation of bootstrapping or replacing leaves the old layout or the new one,
/// and what was reported as done stays.
#[test]
fn a_crash_leaves_the_old_layout_or_the_new_one() {
    let mut points = 0;
    for pattern in PATTERNS {
        for halt in 0.. {
            let mut sim = SimDisk::new(halt, Faults::default());
            sim.halt_after(Some(halt));
            let disk = Disk::new();
            let work = async {
                let mut layout = layout::open(&disk, &wanted(1, None)).await.unwrap();
                layout.home_on(2);
                layout::store(&disk, &layout).await.unwrap();
            };
            let done = run_until(&disk, &mut sim, None, work).is_ok();
            let mut after = SimDisk::from_image(sim.crashed(pattern, halt), halt, Faults::default());
            let layout = open(&mut after, &wanted(1, None)).unwrap();
            assert!(layout.cores == 2 || !done, "a finished replacement is durable");
            points += 1;
            if done {
                break;
            }
        }
    }
    assert!(points > 50, "{points} crash points");
}

/// D2: whichever operation fails, bootstrap either reports the error or is complete.
#[test]
fn a_failed_operation_is_reported() {
    for nth in 1..20 {
        let mut sim = SimDisk::new(nth, Faults::default().fail_nth(nth, false));
        let founded = open(&mut sim, &wanted(1, None));
        let mut after = SimDisk::from_image(reset(&sim), 1, Faults::default());
        let again = open(&mut after, &wanted(1, None));
        assert!(founded.is_err() || founded == again, "operation {nth}");
    }
}

fn reset(sim: &SimDisk) -> Image {
    sim.crashed(pinion_testkit::disk::Pattern::Nothing, 1)
}
