//! An in-memory disk that can lose power. A real process uses it through a FUSE file system.
//!
//! The kernel's requests run against the [`Image`] of the simulated disk, so the same code as in
//! the simulator decides what survives. The disk can also be slow or full for a while
//! ([`Trouble`]).
//!
//! The file system has no mount point, only a descriptor, and is reached through `/proc/PID/fd`. It
//! ends with this process, however that ends. Remaining users then get errors, and nothing has to
//! be unmounted.
//!
//! It supports only what a data directory needs. Files hold whole blocks, as with direct I/O. A
//! write of part of a block, such as the process id in the lock file, is padded with zeros.
#![expect(
    clippy::disallowed_methods,
    reason = "a device beside the server, with a thread and a file of its own"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use pinion_io::disk::{BLOCK_BYTES, Cause};
use pinion_testkit::disk::{Image, Kind, Node, ROOT};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};

use super::fuse::{Answer, Ask, Attributes, REQUEST_BYTES_MAX, Request};

/// The device through which the kernel asks.
pub const DEVICE: &str = "/dev/fuse";

/// Blocks that the disk says it has: more than any run writes.
const BLOCKS: u64 = (64 << 30) / BLOCK_BYTES as u64;

/// The image has no symbolic links. One is stored as a block that has these bytes, and then its target.
const LINK: &[u8] = b"\0symbolic link\0";

/// A disk that has power.
#[derive(Debug)]
pub struct Disk {
    root: OwnedFd,
    off: PipeWriter,
    thread: JoinHandle<(Image, File)>,
    /// What it suffers from, to be changed.
    pub trouble: Arc<Trouble>,
}

/// What a disk suffers from that has power.
#[derive(Debug, Default)]
pub struct Trouble {
    /// What is to be durable takes so many milliseconds longer.
    pub delay_ms: AtomicU64,
    /// No file can be made, and none becomes longer.
    pub is_full: AtomicBool,
}

/// What is left when the power has failed: nothing is answered any more, and who waits for an answer waits as long as
/// this lives.
#[derive(Debug)]
pub struct Dark {
    /// All that was done, with what was under way pending.
    pub image: Image,
    /// Dropped, it lets those go who wait.
    pub device: File,
    /// Dropped before the server is dead, it would tell one that only now begins that there is no such directory.
    pub root: OwnedFd,
}

impl Disk {
    /// Serves `image` from now on.
    ///
    /// # Errors
    /// When this process may not mount, or the kernel has no FUSE.
    pub fn serve(image: Image) -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let device = File::from(rustix::fs::open(DEVICE, flags, rustix::fs::Mode::empty())?);
        let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
        let number = device.as_raw_fd().to_string();
        for (key, value) in [
            ("source", "pinion"),
            ("fd", &number),
            ("rootmode", "40755"),
            ("user_id", "0"),
            ("group_id", "0"),
        ] {
            fsconfig_set_string(&context, key, value)?;
        }
        fsconfig_create(&context)?;
        let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        let (on, off) = io::pipe()?;
        let trouble = Arc::<Trouble>::default();
        let serving = Serving { image, open: BTreeMap::new(), powered: true, trouble: Arc::clone(&trouble) };
        let thread = std::thread::spawn(move || serving.run(device, &on.into()));
        Ok(Self { root, off, thread, trouble })
    }

    /// Where other processes of this user find its root directory.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.root.as_raw_fd()))
    }

    /// Cuts the power: from now on nothing is answered.
    #[must_use]
    pub fn cut(self) -> Dark {
        drop(self.off);
        let (image, device) = self.thread.join().expect("the disk panics on nothing");
        Dark { image, device, root: self.root }
    }
}

struct Serving {
    image: Image,
    /// How often each file is open: its bytes stay when its names go.
    open: BTreeMap<Node, usize>,
    /// Without power nothing becomes durable.
    powered: bool,
    trouble: Arc<Trouble>,
}

impl Serving {
    fn run(mut self, mut device: File, on: &OwnedFd) -> (Image, File) {
        let mut buffer = vec![0; REQUEST_BYTES_MAX];
        loop {
            let mut ready =
                [PollFd::new(&device, PollFlags::IN), PollFd::new(on, PollFlags::IN | PollFlags::HUP)];
            let polled = poll(&mut ready, None);
            if polled.is_ok() && !ready[1].revents().is_empty() {
                break;
            }
            match device.read(&mut buffer) {
                Ok(len) => {
                    if let Some(answer) = self.answer(&buffer[..len]) {
                        // Fails when nobody waits for it any more.
                        let _ = device.write(&answer);
                    }
                }
                // The file system has ended: nobody can reach it again.
                Err(error) if error.raw_os_error() == Some(Errno::NODEV.raw_os_error()) => break,
                // Nothing there, or it was taken back.
                Err(_) => {}
            }
        }
        // What was asked for and not answered yet may be on the disk or not, in part too.
        self.powered = false;
        while let Ok(len) = device.read(&mut buffer) {
            self.answer(&buffer[..len]);
        }
        (self.image, device)
    }

    fn answer(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let Some(Request { number, node, ask }) = Request::parse(bytes) else {
            let number =
                bytes.get(8..16).map_or(0, |n| u64::from_ne_bytes(n.try_into().expect("eight bytes")));
            return Some(Answer::seal(number, Err(Errno::INVAL.raw_os_error())));
        };
        if matches!(ask, Ask::Silent) {
            return None;
        }
        let outcome = self.carry_out(of_kernel(node), ask).map_err(|cause| match cause {
            Cause::NotFound => Errno::NOENT.raw_os_error(),
            Cause::Exists => Errno::EXIST.raw_os_error(),
            Cause::Os(errno) => errno,
            _ => Errno::IO.raw_os_error(),
        });
        Some(Answer::seal(number, outcome))
    }

    /// Takes its time, or refuses, as the trouble of the disk has it.
    fn suffer(&self, node: Node, ask: &Ask) -> Result<(), Cause> {
        if matches!(ask, Ask::Sync | Ask::Write { durable: true, .. }) {
            std::thread::sleep(Duration::from_millis(self.trouble.delay_ms.load(Ordering::Relaxed)));
        }
        let size = match self.image.kind(node) {
            Some(Kind::File { bytes }) => bytes,
            _ => 0,
        };
        let needs_space = match ask {
            Ask::MakeDir(_) | Ask::Create(_) | Ask::Symlink { .. } => true,
            Ask::Write { offset, data, .. } => offset + data.len() as u64 > size,
            Ask::Reserve { bytes } => *bytes > size,
            _ => false,
        };
        let is_refused = needs_space && self.trouble.is_full.load(Ordering::Relaxed);
        if is_refused { Err(errno(Errno::NOSPC)) } else { Ok(()) }
    }

    fn carry_out(&mut self, node: Node, ask: Ask) -> Result<Answer, Cause> {
        if self.powered {
            self.suffer(node, &ask)?;
        }
        let image = &mut self.image;
        match ask {
            Ask::Begin => return Ok(Answer::begin()),
            Ask::Find(name) => return Ok(Answer::entry(attributes(image, image.child(node, name)?)?)),
            Ask::Describe => return Ok(Answer::description(attributes(image, node)?)),
            Ask::MakeDir(name) => {
                let made = image.make_dir_in(node, name)?;
                return Ok(Answer::entry(attributes(image, made)?));
            }
            Ask::Create(name) => {
                let made = image.create_in(node, name)?;
                *self.open.entry(made).or_default() += 1;
                return Ok(Answer::entry(attributes(image, made)?).opened());
            }
            Ask::Symlink { name, target } => {
                let (made, mut block) = (image.create_in(node, name)?, [LINK, target.as_bytes()].concat());
                block.resize(BLOCK_BYTES, 0);
                // A journaling file system stores the target together with the name.
                image.write_node(made, 0, &block, true);
                return Ok(Answer::entry(attributes(image, made)?));
            }
            Ask::ReadLink => return link_target(image, node).map(Answer::bytes).ok_or(errno(Errno::STALE)),
            Ask::Remove(name) => image.unlink_in(node, name)?,
            Ask::Rename { name, dir, new } => image.rename_in((node, name), (of_kernel(dir), new), false)?,
            Ask::Link { file, name } => {
                let file = of_kernel(file);
                image.link_in(file, node, name)?;
                return Ok(Answer::entry(attributes(image, file)?));
            }
            Ask::OpenDir => return Ok(Answer::opened_dir()),
            Ask::List { from, len } => return list(image, node, from, len),
            Ask::Space => {
                let used = image.used_bytes() / BLOCK_BYTES as u64;
                let is_full = self.trouble.is_full.load(Ordering::Relaxed);
                return Ok(Answer::space(BLOCKS, if is_full { 0 } else { BLOCKS.saturating_sub(used) }));
            }
            Ask::Sync if self.powered => {
                image.sync(node);
                let open = self.open.keys().copied().collect();
                image.reclaim(&open);
            }
            Ask::Sync | Ask::Nothing | Ask::Silent => {}
            Ask::Close => self.close(node),
            Ask::Change(bytes) => {
                let attributes = attributes(image, node)?;
                // A file never becomes shorter.
                return match bytes {
                    Some(_) if bytes != attributes.bytes => Err(errno(Errno::NOSYS)),
                    _ => Ok(Answer::description(attributes)),
                };
            }
            Ask::Other => return Err(errno(Errno::NOSYS)),
            Ask::Open | Ask::Read { .. } | Ask::Write { .. } | Ask::Reserve { .. } => {
                return self.carry_out_on_file(node, ask);
            }
        }
        Ok(Answer::default())
    }

    fn carry_out_on_file(&mut self, node: Node, ask: Ask) -> Result<Answer, Cause> {
        // It may have gone since the kernel looked.
        let Some(Kind::File { bytes: size }) = self.image.kind(node) else { return Err(errno(Errno::STALE)) };
        match ask {
            Ask::Read { offset, len } => {
                let mut bytes = vec![0; len];
                let got = self.image.read_node(node, offset, &mut bytes);
                bytes.truncate(got);
                Ok(Answer::bytes(bytes))
            }
            Ask::Write { offset, data, durable } => {
                let ahead = (offset % BLOCK_BYTES as u64) as usize;
                let mut blocks = vec![0; (ahead + data.len()).next_multiple_of(BLOCK_BYTES)];
                if blocks.len() > data.len() {
                    self.image.read_node(node, offset - ahead as u64, &mut blocks);
                }
                blocks[ahead..ahead + data.len()].copy_from_slice(data);
                self.image.write_node(node, offset - ahead as u64, &blocks, durable && self.powered);
                Ok(Answer::written(data.len()))
            }
            Ask::Reserve { bytes } => {
                if bytes > size {
                    self.image.grow(node, bytes);
                }
                Ok(Answer::default())
            }
            _ => {
                *self.open.entry(node).or_default() += 1;
                Ok(Answer::default().opened())
            }
        }
    }

    fn close(&mut self, node: Node) {
        if let Some(count) = self.open.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(&node);
            }
        }
    }
}

/// The kernel calls the root 1; 0 is nothing.
const fn of_kernel(number: u64) -> Node {
    Node(number.wrapping_sub(1))
}

fn attributes(image: &Image, node: Node) -> Result<Attributes, Cause> {
    let bytes = match image.kind(node).ok_or(errno(Errno::STALE))? {
        Kind::File { bytes } => Some(bytes),
        Kind::Directory => None,
    };
    Ok(match bytes.and_then(|_| link_target(image, node)) {
        Some(target) => Attributes {
            node: node.0 + 1,
            bytes: Some(target.len() as u64),
            link_names: Some(count_names(image, ROOT, node)),
        },
        None => Attributes { node: node.0 + 1, bytes, link_names: None },
    })
}

fn link_target(image: &Image, node: Node) -> Option<Vec<u8>> {
    let mut block = [0; BLOCK_BYTES];
    (image.kind(node)? == Kind::File { bytes: BLOCK_BYTES as u64 })
        .then(|| image.read_node(node, 0, &mut block))?;
    Some(block.strip_prefix(LINK)?.iter().copied().take_while(|&byte| byte != 0).collect())
}

/// The names of `node` in `dir` and below it.
fn count_names(image: &Image, dir: Node, node: Node) -> u32 {
    let children = image.children(dir).into_iter().flatten();
    children.map(|(_, child)| u32::from(child == node) + count_names(image, child, node)).sum()
}

fn list(image: &Image, node: Node, from: u64, len: usize) -> Result<Answer, Cause> {
    let mut answer = Answer::default();
    let skipped = usize::try_from(from).unwrap_or(usize::MAX);
    for (place, (name, child)) in image.children(node)?.enumerate().skip(skipped) {
        if !answer.name(name, attributes(image, child)?, place as u64 + 1, len) {
            break;
        }
    }
    Ok(answer)
}

fn errno(errno: Errno) -> Cause {
    Cause::Os(errno.raw_os_error())
}

#[cfg(test)]
mod tests {
    use pinion_testkit::disk::Pattern;

    use super::*;

    const BLOCK: [u8; BLOCK_BYTES] = [7; BLOCK_BYTES];

    /// A disk without a kernel in front of it, with a file that was made and synced.
    fn with_file() -> (Serving, Node) {
        let trouble = Arc::default();
        let mut serving = Serving { image: Image::default(), open: BTreeMap::new(), powered: true, trouble };
        serving.carry_out(ROOT, Ask::Create("file")).expect("the name is free");
        let node = serving.image.child(ROOT, "file").expect("it was made");
        serving.carry_out(ROOT, Ask::Sync).expect("a sync succeeds");
        (serving, node)
    }

    fn bytes_left(serving: &Serving, pattern: Pattern) -> Vec<(String, u64)> {
        let mut image = serving.image.clone();
        image.lose_power(pattern, 1);
        image.paths()
    }

    /// D1: without power only that is left which was durable when it was answered.
    #[test]
    fn what_was_not_synced_goes_with_the_power() {
        let (mut serving, node) = with_file();
        let write = |durable| Ask::Write { offset: 0, data: &BLOCK, durable };
        let size = |bytes| vec![("file".to_owned(), bytes)];
        serving.carry_out(node, write(false)).expect("it is written");
        assert_eq!(bytes_left(&serving, Pattern::Nothing), size(0));
        assert_eq!(bytes_left(&serving, Pattern::Everything), size(BLOCK_BYTES as u64));
        serving.carry_out(node, Ask::Sync).expect("a sync succeeds");
        assert_eq!(bytes_left(&serving, Pattern::Nothing), size(BLOCK_BYTES as u64));

        let (mut serving, node) = with_file();
        serving.carry_out(node, write(true)).expect("it is written");
        assert_eq!(bytes_left(&serving, Pattern::Nothing), size(BLOCK_BYTES as u64));

        // What is taken in after the power has failed was never answered: it may be there or not.
        let (mut serving, node) = with_file();
        serving.powered = false;
        serving.carry_out(node, write(true)).expect("it is taken in");
        serving.carry_out(node, Ask::Sync).expect("it is taken in");
        assert_eq!(bytes_left(&serving, Pattern::Nothing), size(0));
        assert_eq!(bytes_left(&serving, Pattern::Everything), size(BLOCK_BYTES as u64));
    }

    #[test]
    fn an_open_file_stays_when_its_name_goes() {
        let (mut serving, node) = with_file();
        serving.carry_out(ROOT, Ask::Remove("file")).expect("it is there");
        serving.carry_out(ROOT, Ask::Sync).expect("a sync succeeds");
        serving.carry_out(node, Ask::Read { offset: 0, len: 1 }).expect("it is open");
        serving.carry_out(node, Ask::Close).expect("it is open");
        serving.carry_out(ROOT, Ask::Sync).expect("a sync succeeds");
        let gone = serving.carry_out(node, Ask::Open).expect_err("nothing refers to it");
        assert_eq!(gone, errno(Errno::STALE));
    }

    #[test]
    fn behind_a_part_of_a_block_stand_zeros() {
        let (mut serving, node) = with_file();
        for (offset, data) in [(0, &b"ab"[..]), (1, b"cd")] {
            serving.carry_out(node, Ask::Write { offset, data, durable: false }).expect("it is written");
        }
        let mut bytes = [1; 4];
        serving.image.read_node(node, 0, &mut bytes);
        assert_eq!(&bytes, b"acd\0");
        assert_eq!(serving.image.kind(node), Some(Kind::File { bytes: BLOCK_BYTES as u64 }));
    }

    #[test]
    fn a_full_disk_takes_only_what_needs_no_space() {
        let (mut serving, node) = with_file();
        let write = |offset| Ask::Write { offset, data: &BLOCK, durable: false };
        serving.carry_out(node, write(0)).expect("there is room");
        serving.trouble.is_full.store(true, Ordering::Relaxed);
        serving.carry_out(node, write(0)).expect("it has the block");
        let more = [write(BLOCK_BYTES as u64), Ask::Reserve { bytes: 2 * BLOCK_BYTES as u64 }];
        for ask in more.into_iter().chain([Ask::Create("other"), Ask::MakeDir("dir")]) {
            assert_eq!(serving.carry_out(node, ask).err(), Some(errno(Errno::NOSPC)));
        }
        serving.trouble.is_full.store(false, Ordering::Relaxed);
        serving.carry_out(node, write(BLOCK_BYTES as u64)).expect("there is room again");
    }
}
