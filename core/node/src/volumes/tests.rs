use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::{Access, AlignedBuf, BLOCK_BYTES, Disk, block_on};

use super::identity::MARKER;
use super::*;

/// A data directory `data`, and the empty directories `a`, `b` and `c`.
struct Site(PathBuf);

impl Site {
    fn new(name: &str) -> Self {
        let root = std::env::temp_dir().join(format!("pinion-volumes-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&root);
        for dir in ["data/tree-1", "data/tree-2", "data/log-0000", "data/log-0001", "a", "b", "c"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        Self(root)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn open_at(&self, data: &str, tables: &[&str], logs: &[&str]) -> Result<Opened, String> {
        let paths = |names: &[&str]| Vec::from_iter(names.iter().map(|name| self.path(name)));
        open(&self.path(data), &paths(tables), &paths(logs))
    }

    fn open(&self, tables: &[&str], logs: &[&str]) -> Result<Opened, String> {
        self.open_at("data", tables, logs)
    }

    fn run(&self, opened: &Opened, work: impl AsyncFnOnce(&Disk)) {
        let driver = DirectDisk::new(self.path("data")).unwrap();
        let disk = Disk::new();
        block_on(&disk, &mut driver.with_volumes(opened.volumes.clone()), None, work(&disk));
    }

    /// Writes 12 tables. Each is filled with its number.
    fn write_tables(&self, opened: &Opened) {
        self.run(opened, async |disk| {
            for number in 0..12 {
                let (file, _) =
                    disk.open(&format!("tree-1/{number}.table"), Access::CreateNew).await.unwrap();
                let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
                buf.fill(number);
                disk.write(file, 0, buf, BLOCK_BYTES, false).await.unwrap();
            }
        });
    }

    fn assert_tables(&self, tree: &str) {
        for number in 0..12 {
            assert_eq!(
                fs::read(self.path(&format!("{tree}/{number}.table"))).unwrap(),
                [number; BLOCK_BYTES]
            );
        }
    }

    fn files_in(&self, dir: &str) -> usize {
        fs::read_dir(self.path(dir))
            .unwrap()
            .filter(|entry| entry.as_ref().unwrap().file_name() != MARKER)
            .count()
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    fn copy(&self, flags: &str, from: &str, to: &str) {
        let mut command = std::process::Command::new("cp");
        assert!(command.arg(flags).args([self.path(from), self.path(to)]).status().unwrap().success());
    }

    /// Asserts that the error has `words`, in which `$` is the root of the site.
    #[track_caller]
    fn assert_refused<T>(&self, outcome: Result<T, String>, words: &str) {
        let error = outcome.err().expect("it is refused");
        assert!(error.contains(&words.replace('$', self.0.to_str().unwrap())), "{error}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn with_tables(name: &str) -> Site {
    let site = Site::new(name);
    site.write_tables(&site.open(&["a", "b"], &[]).unwrap());
    assert!(site.files_in("a") > 0 && site.files_in("b") > 0 && site.files_in("a") + site.files_in("b") < 12);
    site
}

/// D10
#[test]
fn a_missing_swapped_or_foreign_volume_is_refused_by_name() {
    let site = with_tables("refused");
    site.rename("a", "away");
    site.assert_refused(site.open(&["a", "b"], &[]), "needs the disk at $/a, which is missing");
    fs::create_dir(site.path("a")).unwrap();
    site.assert_refused(site.open(&["a", "b"], &[]), "needs the disk at $/a, which is missing");
    site.assert_refused(check(&site.path("data")), "needs the disk at $/a, which is missing");

    site.rename("b", "a");
    site.rename("away", "b");
    site.assert_refused(site.open(&["a", "b"], &[]), "the disk at $/a belongs at $/b");
    site.rename("b", "away");
    site.rename("a", "b");

    fs::create_dir(site.path("other")).unwrap();
    site.open_at("other", &["c"], &[]).unwrap();
    site.rename("c", "a");
    site.assert_refused(site.open(&["a", "b"], &[]), "the disk at $/a belongs to another node");
    site.rename("a", "c");
    site.rename("away", "a");
    site.assert_refused(site.open(&["a", "b", "c"], &[]), "earlier use with the data directory $/other");
    site.assert_refused(site.open(&["a"], &[]), "has files in $/b, such as tree-1/");

    assert_eq!(site.open(&["b", "a"], &[]).unwrap().remove_orphans(), 0);
    site.assert_tables("data/tree-1");
}

#[test]
fn a_new_volume_must_be_an_empty_directory_of_its_own() {
    let site = Site::new("new");
    site.assert_refused(site.open(&["unmounted"], &[]), "cannot use $/unmounted");
    site.assert_refused(site.open(&["data"], &[]), "$/data is the data directory");
    site.assert_refused(site.open(&["a", "a/"], &[]), "has $/a twice");
    symlink(site.path("a"), site.path("alias")).unwrap();
    site.assert_refused(site.open(&["a"], &["alias"]), "listed under two names");
    fs::write(site.path("b/notes"), "").unwrap();
    site.assert_refused(site.open(&["a", "b"], &[]), "$/b is not empty: it has notes");
    assert!(!site.path("data").join(RECORD).exists() && !site.path("a").join(MARKER).exists());

    // An unused volume is refused while it is listed, and forgotten when it is not.
    site.open(&["a"], &["a"]).unwrap();
    fs::remove_file(site.path("a").join(MARKER)).unwrap();
    site.assert_refused(site.open(&["a"], &[]), "start once without listing it");
    site.open(&[], &[]).unwrap();
    site.open(&["a"], &[]).unwrap();
}

/// D10
#[test]
fn older_copies_of_volumes_are_refused() {
    let site = with_tables("older");
    site.copy("-a", "a", "old-a");
    site.copy("-a", "data", "old-data");
    site.assert_refused(site.open_at("old-data", &["a", "b"], &[]), "$/old-data is a copy of $/data");
    site.assert_refused(check(&site.path("old-data")), "$/old-data is a copy of $/data");
    site.open(&["a", "b"], &[]).unwrap();

    site.rename("a", "new-a");
    site.rename("old-a", "a");
    site.assert_refused(site.open(&["a", "b"], &[]), "the disk at $/a is an older copy");
    site.rename("a", "old-a");
    site.rename("new-a", "a");
    site.rename("data", "new-data");
    site.rename("old-data", "data");
    site.assert_refused(site.open(&["a", "b"], &[]), "$/data is an older copy");
}

#[test]
fn a_copy_that_follows_links_is_independent() {
    let site = with_tables("independent");
    site.copy("-aL", "data", "copy");
    // The original is set aside, and must stay whole.
    site.rename("data", "original");
    site.assert_refused(site.open_at("copy", &["a", "b"], &[]), "$/a has files from an earlier use");
    site.rename("original", "data");
    site.open_at("copy", &["c"], &[]).unwrap();
    site.open(&["a", "b"], &[]).unwrap();
    fs::remove_dir_all(site.path("a")).unwrap();
    site.open_at("copy", &["c"], &[]).unwrap();
    site.assert_tables("copy/tree-1");
}

/// These are the copies that `rsync -r` and `rsync -a --copy-unsafe-links` make.
#[test]
fn a_copy_without_the_links_to_volumes_does_not_harm_its_original() {
    let site = with_tables("unlinked");
    let follow = ["-lname", "/*", "-exec", "sh", "-c", r#"cp "$0" "$0~" && mv "$0~" "$0""#, "{}", ";"];
    for (change, words) in [(&["-delete"][..], "lacks the symbolic links"), (&follow, "from an earlier use")]
    {
        site.rename("data", "original");
        site.copy("-a", "original", "data");
        let mut find = std::process::Command::new("find");
        assert!(find.arg(site.path("data")).args(["-type", "l"]).args(change).status().unwrap().success());
        site.assert_refused(site.open(&["a", "b"], &[]), words);
        fs::remove_dir_all(site.path("data")).unwrap();
        site.rename("original", "data");
        site.open(&["a", "b"], &[]).unwrap();
        site.assert_tables("data/tree-1");
    }
}

#[test]
fn a_lost_record_or_marker_is_written_again() {
    let site = with_tables("rewritten");
    for file in [site.path("data").join(RECORD), site.path("a").join(MARKER)] {
        fs::write(&file, "{").unwrap();
        site.assert_refused(site.open(&["a", "b"], &[]), "is damaged");
        fs::remove_file(&file).unwrap();
        site.open(&["a", "b"], &[]).unwrap();
        assert_eq!(site.open(&["a", "b"], &[]).unwrap().remove_orphans(), 0);
        assert!(file.exists());
    }
    site.assert_tables("data/tree-1");
}

#[test]
fn a_shared_file_stays_until_its_last_link_is_removed_also_after_a_plain_copy() {
    let site = with_tables("shared");
    let path = |tree: u32, number: u8| format!("tree-{tree}/{number}.table");
    site.run(&site.open(&["a", "b"], &[]).unwrap(), async |disk| {
        for number in 0..12 {
            disk.link(&path(1, number), &path(2, number)).await.unwrap();
        }
    });
    site.rename("data", "former");
    site.copy("-r", "former", "data");
    let opened = site.open(&["a", "b"], &[]).unwrap();
    let remove = |tree| {
        site.run(&opened, async |disk| {
            for number in 0..12 {
                disk.remove(&path(tree, number)).await.unwrap();
            }
        });
    };
    remove(1);
    site.assert_tables("data/tree-2");
    remove(2);
    assert_eq!(site.files_in("a") + site.files_in("b"), 0);
}

#[test]
fn only_own_files_without_a_link_are_orphans() {
    let site = with_tables("orphans");
    let orphan = site.path("a/00000000000000ff-1.table");
    for path in [&orphan, &site.path("a/notes.table")] {
        fs::write(path, "").unwrap();
    }
    // An operator has put a tree elsewhere.
    site.rename("data/tree-1", "tree");
    symlink(site.path("tree"), site.path("data/tree-1")).unwrap();
    let mut opened = site.open(&["a", "b"], &[]).unwrap();
    assert!(orphan.exists());
    assert_eq!(opened.remove_orphans(), 1);
    assert!(!orphan.exists());
    site.assert_tables("tree");
}

#[test]
fn log_segments_follow_the_setting() {
    let site = Site::new("logs");
    let segments = ["log-0000/segment-00000000", "log-0000/free-00000001", "log-0001/segment-00000000"];
    for name in segments.iter().chain(&["log-0000/HEAD"]) {
        fs::write(site.path("data").join(name), name).unwrap();
    }
    symlink("/nowhere", site.path("data/log-0000/pinion-replacement")).unwrap();
    for (logs, moved, files) in [
        (&["a"][..], 3, [3, 0]),
        (&["a"], 0, [3, 0]),
        (&["a", "b"], 1, [2, 1]),
        (&["b"], 2, [0, 3]),
        (&[], 3, [0, 0]),
    ] {
        let mut opened = site.open(&[], logs).unwrap();
        assert_eq!((opened.moved_segments, opened.remove_orphans()), (moved, 0), "{logs:?}");
        assert_eq!([site.files_in("a"), site.files_in("b")], files, "{logs:?}");
        for name in segments {
            let path = site.path("data").join(name);
            assert_eq!(fs::read_to_string(&path).unwrap(), name);
            assert_eq!(fs::metadata(path).unwrap().nlink(), 1);
        }
    }
    assert!(!site.path("data").join(RECORD).exists());
}

#[test]
fn a_copy_takes_the_place_of_its_original_with_emptied_volumes() {
    let site = with_tables("rollback");
    site.copy("-aL", "data", "copy");
    site.open(&["a", "b"], &[]).unwrap();
    site.rename("data", "original");
    site.rename("copy", "data");
    for dir in ["a", "b"] {
        site.rename(dir, &format!("original-{dir}"));
        fs::create_dir(site.path(dir)).unwrap();
    }
    site.open(&["a", "b"], &[]).unwrap();
    site.open(&["a", "b"], &[]).unwrap();
    site.assert_tables("data/tree-1");
}

#[test]
fn a_missing_disk_is_noticed_without_the_record_and_a_missing_data_directory_takes_no_volume() {
    let site = with_tables("unmounted");
    site.open(&["a", "b", "c"], &[]).unwrap();
    site.rename("data", "unmounted");
    fs::create_dir(site.path("data")).unwrap();
    site.assert_refused(site.open(&["c"], &[]), "$/c has files from an earlier use");
    site.rename("unmounted", "data");

    fs::remove_file(site.path("data").join(RECORD)).unwrap();
    site.rename("a", "away");
    site.assert_refused(check(&site.path("data")), "needs the disk at $/a");
}
