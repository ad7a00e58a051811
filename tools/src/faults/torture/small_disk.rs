//! A real file system that is small enough to be filled: ext4 in a file behind a loop device.
//!
//! It is mounted nowhere and reached through a descriptor of this process. When nobody uses it any more, the kernel gives
//! back the mount, the device and the space.
#![expect(clippy::disallowed_methods, reason = "a tool beside the server makes files of its own")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};

/// A file system of its own.
pub struct SmallDisk {
    root: OwnedFd,
}

impl SmallDisk {
    /// An empty one of `bytes`, whose file lies in `dir` without a name.
    ///
    /// # Errors
    /// When `mkfs.ext4` or `losetup` is missing or fails, or this process may not mount.
    pub fn make(dir: &Path, bytes: u64) -> io::Result<Self> {
        let file = dir.join("small-disk");
        File::create_new(&file)?.set_len(bytes)?;
        let root = mount(&file);
        std::fs::remove_file(&file)?;
        Ok(Self { root: root? })
    }

    /// Where processes of this user find its root directory.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.root.as_raw_fd()))
    }

    /// Takes all space but `left` bytes.
    ///
    /// # Errors
    /// When the system refuses for another reason than a lack of space.
    pub fn fill(&self, left: u64) -> io::Result<()> {
        let ballast = File::create(self.ballast())?;
        let mut taken = 0;
        loop {
            let stat = fstatvfs(&ballast)?;
            let more = (stat.f_bavail * stat.f_frsize).saturating_sub(left);
            if more < stat.f_frsize {
                return Ok(());
            }
            match fallocate(&ballast, FallocateFlags::empty(), taken, more) {
                Ok(()) => taken += more,
                // The server was faster.
                Err(Errno::NOSPC) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Gives back what [`SmallDisk::fill`] took.
    ///
    /// # Errors
    /// When there is nothing to give back.
    pub fn make_room(&self) -> io::Result<()> {
        std::fs::remove_file(self.ballast())
    }

    fn ballast(&self) -> PathBuf {
        self.path().join("ballast")
    }
}

fn mount(file: &Path) -> io::Result<OwnedFd> {
    run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(file))?;
    let device = run(Command::new("losetup").args(["--find", "--show"]).arg(file))?;
    let mounted = mount_device(device.trim());
    // The kernel lets the device go when the mount does.
    run(Command::new("losetup").args(["--detach", device.trim()]))?;
    mounted
}

fn mount_device(device: &str) -> io::Result<OwnedFd> {
    let context = fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "source", device)?;
    fsconfig_create(&context)?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?)
}

fn run(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|e| io::Error::new(e.kind(), format!("{program}: {e}")))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(io::Error::other(format!("{program}: {said}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
