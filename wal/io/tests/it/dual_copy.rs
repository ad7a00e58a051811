//! Tests of dual-copy files under crashes and damage.

use pinion_io::disk::dual_copy::{DualCopyError, read, replace};
use pinion_io::disk::{BLOCK_BYTES, Cause, Disk, OpKind, block_on, run_until};
use pinion_testkit::disk::{Fault, Faults, Image, PATTERNS, Pattern, SimDisk};

const PATH: &str = "a/FILE";

fn contents(number: u8) -> Vec<u8> {
    vec![number; 100 + 7 * usize::from(number)]
}

fn with<T>(image: &Image, with: impl AsyncFnOnce(&Disk) -> T) -> (T, Image) {
    let (disk, mut sim) = (Disk::new(), SimDisk::from_image(image.clone(), 1, Faults::default()));
    let answer = block_on(&disk, &mut sim, None, with(&disk));
    (answer, sim.crashed(Pattern::Nothing, 0))
}

fn found(image: &Image) -> Result<Option<Vec<u8>>, DualCopyError> {
    with(image, async |disk| read(disk, PATH).await).0
}

fn replaced(times: u8) -> Image {
    with(&Image::default(), async |disk| {
        disk.make_dir("a").await.expect("the disk has no faults");
        disk.sync_dir("").await.expect("the disk has no faults");
        for time in 0..times {
            replace(disk, PATH, &contents(time)).await.expect("the disk has no faults");
        }
    })
    .1
}

/// D5: a crash at any moment leaves the content before or the one after, and a crash in the replacement after that
/// never brings back an older one than was read.
#[test]
fn a_crash_leaves_the_content_before_or_the_one_after() {
    let large = vec![9; 10_000];
    for (before, next) in [(0, &contents(3)), (1, &contents(3)), (2, &contents(3)), (2, &large)] {
        let old = replaced(before);
        let old_content = found(&old).unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for halt in 0..20 {
            for (number, pattern) in PATTERNS.into_iter().enumerate() {
                let (disk, mut sim) = (Disk::new(), SimDisk::from_image(old.clone(), 1, Faults::default()));
                sim.halt_after(Some(halt));
                let ended = run_until(&disk, &mut sim, None, replace(&disk, PATH, next));
                let crashed = sim.crashed(pattern, halt * 8 + number as u64);
                let content = found(&crashed).unwrap();
                assert!(content == old_content || content.as_ref() == Some(next), "{halt} {pattern:?}");
                assert!(ended.is_err() || content.as_ref() == Some(next), "what was answered is there");
                seen.insert(content.clone());
                for halt in 0..10 {
                    let (disk, mut sim) =
                        (Disk::new(), SimDisk::from_image(crashed.clone(), 1, Faults::default()));
                    sim.halt_after(Some(halt));
                    drop(run_until(&disk, &mut sim, None, replace(&disk, PATH, b"last")));
                    let last = found(&sim.crashed(Pattern::Torn512, halt)).unwrap();
                    assert!(last == content || last.as_deref() == Some(b"last"), "went back to {last:?}");
                }
            }
        }
        assert_eq!(seen.len(), 2, "crashes fell before and after");
    }
}

/// D3: no flipped byte changes the content, and two damaged copies are told.
#[test]
fn one_damaged_copy_is_made_good_and_two_are_told() {
    let image = replaced(3);
    for offset in (0..2 * BLOCK_BYTES as u64).step_by(61) {
        let mut damaged = image.clone();
        damaged.flip(PATH, offset, (offset % 8) as u8);
        assert_eq!(found(&damaged).unwrap(), Some(contents(2)), "byte {offset}");
        let (_, healed) = with(&damaged, async |disk| replace(disk, PATH, b"new").await.unwrap());
        for half in [0, BLOCK_BYTES as u64] {
            let mut damaged = healed.clone();
            damaged.flip(PATH, half + 30, 0);
            assert_eq!(found(&damaged).unwrap().as_deref(), Some(&b"new"[..]), "both copies are new");
        }
        damaged.flip(PATH, (offset + BLOCK_BYTES as u64) % (2 * BLOCK_BYTES as u64), 1);
        assert!(matches!(found(&damaged), Err(DualCopyError::Damaged { .. })), "byte {offset}");
    }
}

/// D4: what was read once stays, whatever happened to the replacement that wrote it and to one of the copies later.
#[test]
fn what_was_read_is_not_read_older_when_a_copy_is_damaged() {
    let old = replaced(1);
    let mut interrupted = 0;
    for halt in 0..10 {
        let (disk, mut sim) = (Disk::new(), SimDisk::from_image(old.clone(), 1, Faults::default()));
        sim.halt_after(Some(halt));
        drop(run_until(&disk, &mut sim, None, replace(&disk, PATH, b"new")));
        let crashed = sim.crashed(Pattern::Everything, 0);
        let (content, image) = with(&crashed, async |disk| read(disk, PATH).await.unwrap());
        interrupted += u32::from(image.contents(PATH) != crashed.contents(PATH));
        for half in [0, BLOCK_BYTES as u64] {
            let mut damaged = image.clone();
            damaged.flip(PATH, half + 30, 0);
            assert_eq!(found(&damaged).unwrap(), content, "after {halt} operations");
        }
    }
    assert!(interrupted > 0, "no crash fell between the two halves");
}

/// A half that the disk cannot read counts as damaged.
#[test]
fn an_unreadable_copy_is_made_good() {
    let faults = Faults::default().with(OpKind::Read, 1, false, Fault::Error(libc::EIO));
    let (disk, mut sim) = (Disk::new(), SimDisk::from_image(replaced(2), 1, faults));
    assert_eq!(block_on(&disk, &mut sim, None, read(&disk, PATH)).unwrap(), Some(contents(1)));
}

/// D6: a file that exists is replaced without a free byte; one that must grow tells that there is no room, and stays.
#[test]
fn a_full_disk_takes_a_replacement() {
    let faults = Faults { capacity_bytes: Some(2 * BLOCK_BYTES as u64), ..Faults::default() };
    let (disk, mut sim) = (Disk::new(), SimDisk::from_image(replaced(1), 1, faults));
    block_on(&disk, &mut sim, None, async {
        for number in 0..9 {
            replace(&disk, PATH, &contents(number)).await.unwrap();
        }
        let error = replace(&disk, PATH, &[1; BLOCK_BYTES]).await.unwrap_err();
        assert_eq!(error.cause, Cause::NoSpace);
        assert_eq!(read(&disk, PATH).await.unwrap(), Some(contents(8)));
        assert_eq!(disk.list("a").await.unwrap(), ["FILE"]);
    });
}
