#![expect(clippy::disallowed_methods, reason = "these tests set up the files of an operator")]

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

use super::*;

struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("pinion-text-file-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, content).unwrap();
        path
    }

    fn names(&self) -> Vec<String> {
        let names = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn named_pipe(&self) -> PathBuf {
        let path = self.0.join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::from(0o600)).unwrap();
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn files_are_read_up_to_their_limit() {
    let scratch = Scratch::new("limit");
    let largest = scratch.write("largest", vec![b'#'; SETTINGS_BYTES_MAX]);
    assert_eq!(read_settings(&largest).unwrap().len(), SETTINGS_BYTES_MAX);
    let larger = scratch.write("larger", vec![b'#'; SETTINGS_BYTES_MAX + 1]);
    for path in [&larger, Path::new("/dev/zero")] {
        assert!(read_settings(path).unwrap_err().to_string().contains("larger than 1 MiB"), "{path:?}");
    }
    assert_eq!(read_settings(Path::new("/dev/null")).unwrap(), "");
}

#[test]
fn files_that_are_not_text_are_named() {
    let scratch = Scratch::new("kinds");
    for (path, cause) in [
        (scratch.0.clone(), "it is a directory"),
        (scratch.named_pipe(), "no process writes to it"),
        (scratch.write("der", b"\x30\x82\x01\x0a"), "openssl x509 -inform der"),
    ] {
        let error = read_pem(&path).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_pipe_is_read_until_its_writer_closes_it() {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"first ").unwrap();
    let late = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(50));
        writer.write_all(b"second\r\n").unwrap();
    });
    let path = format!("/proc/self/fd/{}", reader.as_raw_fd());
    assert_eq!(read_settings(Path::new(&path)).unwrap(), "first second\n");
    late.join().unwrap();
    let drained = read_settings(Path::new(&path)).unwrap_err().to_string();
    assert!(drained.contains("can be read only once"), "{drained}");
}

#[test]
fn a_file_of_another_user_is_replaced_by_a_rename() {
    let scratch = Scratch::new("foreign");
    let (path, of_root) = (scratch.write("file", "old"), fs::metadata("/dev/null").unwrap());
    swap(&path, b"new", Some(&of_root), &|from, to| fs::rename(from, to)).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, of_root.mode() & 0o777);
}

#[test]
fn replacing_keeps_links_owner_and_mode() {
    let scratch = Scratch::new("links");
    let target = scratch.write("target", "old");
    fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
    // Only root can give a file away. For other users, the owner stays the same.
    let _ = chown(&target, Some(12_345), Some(12_345));
    let before = fs::metadata(&target).unwrap();
    symlink("target", scratch.0.join("inner")).unwrap();
    symlink(scratch.0.join("inner"), scratch.0.join("outer")).unwrap();
    replace(&scratch.0.join("outer"), b"new", 10).unwrap();
    let after = fs::metadata(&target).unwrap();
    assert_eq!(fs::read(&target).unwrap(), b"new");
    assert_eq!((after.uid(), after.gid(), after.mode()), (before.uid(), before.gid(), before.mode()));
    assert_ne!(after.ino(), before.ino(), "the replacement is atomic");
    assert!(scratch.0.join("outer").is_symlink() && scratch.0.join("inner").is_symlink());

    fs::hard_link(&target, scratch.0.join("hard")).unwrap();
    replace(&target, b"newer", 10).unwrap();
    assert_eq!(fs::read(scratch.0.join("hard")).unwrap(), b"newer");

    symlink("missing", scratch.0.join("dangling")).unwrap();
    replace(&scratch.0.join("dangling"), b"made", 10).unwrap();
    assert_eq!(fs::metadata(scratch.0.join("missing")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(scratch.names(), ["dangling", "hard", "inner", "missing", "outer", "target"]);
}

/// The kernel refuses to rename over a mount point with EBUSY.
#[test]
fn a_bind_mounted_file_is_overwritten_in_place() {
    let scratch = Scratch::new("mounted");
    let path = scratch.write("file", "old\n");
    for text in ["longer than before\n", "short\n"] {
        replace_with(&path, text.as_bytes(), 100, &|_, _| Err(io::Error::from_raw_os_error(libc::EBUSY)))
            .unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(scratch.names(), ["file"]);
    }
}

#[test]
fn a_failed_replacement_changes_nothing() {
    let scratch = Scratch::new("failed");
    let path = scratch.write("file", "old");
    let full = replace_with(&path, b"new", 10, &|_, _| Err(io::Error::from_raw_os_error(libc::ENOSPC)));
    assert_eq!(full.unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(replace(&path, b"too long", 7).unwrap_err().kind(), ErrorKind::FileTooLarge);
    assert_eq!(fs::read(&path).unwrap(), b"old");
    let error = replace(&scratch.named_pipe(), b"new", 10).unwrap_err();
    assert_eq!(error.to_string(), "it is not a regular file");
    assert_eq!(scratch.names(), ["file", "pipe"]);
}
