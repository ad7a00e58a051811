use std::path::PathBuf;
use std::sync::Arc;

use pinion_config::{IoBackend, Live};
use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::volumes::Volume;
use pinion_io::disk::{BLOCK_BYTES, Outcome, block_on};
use pinion_mesh::Mesh;
use pinion_mesh::publish::Published;
use rustix::process::{Resource, Rlimit, setrlimit};

use super::*;
use crate::budget::memory_budget::Budget;
use crate::linux::tests::backends;
use crate::linux::{Host, HostOptions, Setup, Siblings};

/// A directory that is removed at the end.
pub struct Directory(pub PathBuf);

impl Directory {
    pub fn new(name: &str) -> Self {
        let at = std::env::temp_dir().join(format!("pinion-host-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&at);
        std::fs::create_dir_all(&at).expect("a directory can be made");
        Self(at)
    }

    pub fn open(&self) -> OwnedFd {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        fs::open(&self.0, flags, Mode::empty()).expect("it is there")
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn host(root: OwnedFd, disk: Disk) -> Host {
    host_on(HostOptions::default().backend, root, disk)
}

fn host_on(backend: IoBackend, root: OwnedFd, disk: Disk) -> Host {
    let mesh = Mesh::of(1).pop().expect("one core");
    let siblings: Arc<Siblings> = Siblings::new(mesh.parking()).expect("bells can be made");
    let options =
        HostOptions { receive_buffers: 2, receive_buffer_bytes: 64, backend, ..HostOptions::default() };
    let live = Published::new(Live::default());
    let tls_memory = Budget::fixed(0).reservation();
    Host::new(Setup { options, data_dir: Some(root), disk, mesh, siblings, live, tls_memory })
        .expect("this machine supports the back end")
}

fn say(outcome: Outcome) -> String {
    match outcome {
        Ok(Done::Buffer(buf)) => format!("{} bytes, crc {:08x}", buf.len(), crc(&buf)),
        Ok(Done::Free(bytes)) => format!("free {}", bytes > 0),
        other => format!("{other:?}"),
    }
}

fn crc(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// A few hundred operations drawn from `seed`, valid and not; answers what each brought.
async fn script(disk: Disk, seed: u64) -> Vec<String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut said, mut open) = (Vec::new(), Vec::new());
    let name = |rng: &mut fastrand::Rng| {
        let dir = ["", "a/", "b/", "missing/"][rng.usize(..4)];
        format!("{dir}f{}", rng.u8(..4))
    };
    for _ in 0..400 {
        let file = (!open.is_empty()).then(|| open[rng.usize(..open.len())]);
        let block = rng.u64(..8);
        let (offset, blocks) = (block * BLOCK_BYTES as u64, rng.usize(1..4));
        let op = match rng.u8(..16) {
            0..=2 => {
                let path = name(&mut rng);
                let access = [Access::Read, Access::ReadWrite, Access::CreateNew][rng.usize(..3)];
                if open.len() < 6
                    && let Ok((file, bytes)) = disk.open(&path, access).await
                {
                    said.push(format!("{path} has {bytes} bytes"));
                    open.push(file);
                }
                continue;
            }
            3 => {
                let Some(file) = open.pop() else { continue };
                DiskOp::Close { file }
            }
            4..=6 => {
                let Some(file) = file else { continue };
                let mut buf = AlignedBuf::zeroed(blocks * BLOCK_BYTES);
                buf.iter_mut().for_each(|byte| *byte = rng.u8(..));
                DiskOp::Write { file, offset, buf, len: blocks * BLOCK_BYTES, durable: rng.bool() }
            }
            7..=9 => {
                let Some(file) = file else { continue };
                let buf = AlignedBuf::zeroed(blocks * BLOCK_BYTES);
                DiskOp::Read { file, offset, buf, len: blocks * BLOCK_BYTES }
            }
            10 => {
                let Some(file) = file else { continue };
                if rng.bool() {
                    DiskOp::Sync { file }
                } else {
                    DiskOp::Preallocate { file, bytes: offset + 4096 }
                }
            }
            11 => DiskOp::Rename { from: name(&mut rng), to: name(&mut rng) },
            12 => DiskOp::Link { from: name(&mut rng), to: name(&mut rng) },
            13 => DiskOp::Remove { path: if rng.bool() { name(&mut rng) } else { "b".to_owned() } },
            14 => DiskOp::MakeDir { path: ["a", "b", "a/f0"][rng.usize(..3)].to_owned() },
            _ => match rng.u8(..3) {
                0 => DiskOp::List { dir: ["", "a", "missing"][rng.usize(..3)].to_owned() },
                1 => DiskOp::SyncDir { dir: ["", "a", "missing"][rng.usize(..3)].to_owned() },
                _ => DiskOp::FreeSpace,
            },
        };
        said.push(say(disk.start(op).await));
    }
    for file in open {
        said.push(say(disk.start(DiskOp::Close { file }).await));
    }
    said
}

/// Every operation of the seam does on the ring what the blocking driver does, errors included.
#[test]
fn the_ring_and_the_blocking_driver_agree() {
    let seeds: Vec<u64> = pinion_testkit::seeds::Seeds::new(5).iter().collect();
    for (backend, &seed) in backends().into_iter().flat_map(|it| seeds.iter().map(move |seed| (it, seed))) {
        let (blocking, ringed) = (Directory::new("blocking"), Directory::new("ring"));
        let disk = Disk::new();
        let mut driver = DirectDisk::new(&blocking.0).expect("the directory is there");
        let expected = block_on(&disk, &mut driver, None, script(disk.clone(), seed));
        let disk = Disk::new();
        let mut host = host_on(backend, ringed.open(), disk.clone());
        let got = host.complete(None, script(disk, seed)).expect("every operation completes");
        assert_eq!(expected.len(), got.len());
        for (step, (expected, got)) in expected.iter().zip(&got).enumerate() {
            assert_eq!(expected, got, "step {step} of seed {seed} on {backend:?}");
        }
        assert!(
            got.iter().any(|said| said.contains("NotFound")) && got.iter().any(|said| said.contains("crc"))
        );
    }
}

/// A limit on the size of files cuts a write short, as a full disk does. It applies to a whole process, so the test
/// runs itself in a child that ignores the limit's signal.
#[test]
fn a_write_that_is_cut_short_reports_its_cause() {
    const NAME: &str = "linux::disk::tests::a_write_that_is_cut_short_reports_its_cause";
    if std::env::var_os("IS_CHILD").is_none() {
        let child = std::process::Command::new("sh")
            .args(["-c", r#"trap '' XFSZ; IS_CHILD=1 exec "$0" --exact "$1""#])
            .args([std::env::current_exe().unwrap(), NAME.into()])
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&child.stdout);
        return assert!(output.contains("ok. 1 passed"), "{output}");
    }
    let limit = Some(2 * BLOCK_BYTES as u64);
    setrlimit(Resource::Fsize, Rlimit { current: limit, maximum: limit }).unwrap();
    let causes = async |disk: Disk| {
        let mut causes = Vec::new();
        for is_durable in [false, true] {
            let (file, _) = disk.open(&is_durable.to_string(), Access::CreateNew).await.unwrap();
            let buf = AlignedBuf::zeroed(3 * BLOCK_BYTES);
            causes.push(disk.write(file, 0, buf, 3 * BLOCK_BYTES, is_durable).await.unwrap_err().cause);
        }
        causes
    };
    let expected = [Cause::Os(libc::EFBIG); 2];
    for backend in backends() {
        let (directory, disk) = (Directory::new("short"), Disk::new());
        let mut host = host_on(backend, directory.open(), disk.clone());
        assert_eq!(host.complete(None, causes(disk)).unwrap(), expected, "on {backend:?}");
    }
    let (directory, disk) = (Directory::new("short"), Disk::new());
    let mut driver = DirectDisk::new(&directory.0).unwrap();
    assert_eq!(block_on(&disk, &mut driver, None, causes(disk.clone())), expected);
}

/// D10: a file on a volume has the content that was written, and stays until its last name is removed.
#[test]
fn files_on_volumes_behave_like_others() {
    for backend in backends() {
        let [data, tables, logs] =
            ["data", "tables", "logs"].map(|name| Directory::new(&format!("volumes-{name}")));
        let volume = |dir: &Directory| vec![Volume::new(dir.0.display().to_string(), dir.open()).unwrap()];
        let count = |dir: &Directory| std::fs::read_dir(&dir.0).unwrap().count();
        let disk = Disk::new();
        let mut host = host_on(backend, data.open(), disk.clone());
        host.use_volumes(Arc::new(Volumes::new(volume(&tables), volume(&logs), 7)));
        let names = ["log-0000/HEAD", "log-0000/new-1", "a/1.table", "a/2.table", "a/3.blobs", "a/4.table"];
        let work = async {
            for dir in ["log-0000", "a", "b"] {
                disk.make_dir(dir).await.unwrap();
            }
            for (number, name) in (0..).zip(names) {
                let (file, _) = disk.open(name, Access::CreateNew).await.unwrap();
                let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
                buf.fill(number);
                disk.write(file, 0, buf, BLOCK_BYTES, true).await.unwrap();
                disk.close(file).await.unwrap();
                disk.link(name, &format!("b/{number}")).await.unwrap();
            }
            let placed = (count(&tables), count(&logs));
            assert!((1..4).contains(&placed.0) && placed.1 == 1, "{placed:?}");
            for name in names {
                assert_eq!(disk.open(name, Access::CreateNew).await.unwrap_err().cause, Cause::Exists);
                disk.remove(name).await.unwrap();
            }
            assert_eq!((count(&tables), count(&logs)), placed);
            for number in 0..names.len() as u8 {
                let (file, _) = disk.open(&format!("b/{number}"), Access::Read).await.unwrap();
                let buf = disk.read(file, 0, AlignedBuf::zeroed(BLOCK_BYTES), BLOCK_BYTES).await.unwrap();
                assert_eq!(buf[..BLOCK_BYTES], [number; BLOCK_BYTES]);
                disk.remove(&format!("b/{number}")).await.unwrap();
            }
            assert_eq!((count(&tables), count(&logs)), (0, 0));
        };
        host.complete(None, work).expect("every operation completes");
    }
}

#[test]
fn a_buffer_that_is_used_again_is_registered_and_writes_what_it_holds_each_time() {
    let directory = Directory::new("registered");
    let disk = Disk::new();
    let mut host = host(directory.open(), disk.clone());
    let written = host.complete(None, async move {
        let (file, _) = disk.open("f", Access::CreateNew).await.expect("a new file");
        let mut buf = AlignedBuf::zeroed(2 * BLOCK_BYTES);
        let mut written = Vec::new();
        for round in 1..=3_u8 {
            buf.fill(round);
            buf = disk.write(file, 0, buf, 2 * BLOCK_BYTES, true).await.expect("there is room");
            let place = AlignedBuf::zeroed(2 * BLOCK_BYTES);
            let back = disk.read(file, 0, place, 2 * BLOCK_BYTES).await.expect("it was written");
            written.push((back[0], back[2 * BLOCK_BYTES - 1]));
        }
        disk.close(file).await.expect("it is open");
        written
    });
    assert_eq!(written.expect("every operation completes"), [(1, 1), (2, 2), (3, 3)]);
}

#[test]
fn many_operations_are_in_flight_together() {
    let directory = Directory::new("many");
    let disk = Disk::new();
    let mut host = host(directory.open(), disk.clone());
    let handle = disk.clone();
    let bytes = host.complete(None, async move {
        let (file, _) = handle.open("f", Access::CreateNew).await.expect("a new file");
        let writes: Vec<_> = (0..64_u64)
            .map(|block| {
                let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
                buf.fill(block as u8);
                let offset = block * BLOCK_BYTES as u64;
                handle.start(DiskOp::Write { file, offset, buf, len: BLOCK_BYTES, durable: true })
            })
            .collect();
        for write in writes {
            write.await.expect("there is room");
        }
        let buf = AlignedBuf::zeroed(64 * BLOCK_BYTES);
        let buf = handle.read(file, 0, buf, 64 * BLOCK_BYTES).await.expect("it was written");
        handle.close(file).await.expect("it is open");
        buf.iter().step_by(BLOCK_BYTES).copied().collect::<Vec<u8>>()
    });
    assert_eq!(bytes.expect("every operation completes"), (0..64).collect::<Vec<u8>>());
    assert_eq!(disk.in_flight(), 0);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "somebody else writes the file")]
fn a_registered_buffer_may_outlive_its_ring() {
    if let Err(why) = crate::linux::choose_backend(IoBackend::IoUring) {
        return pinion_testkit::skip::not_run(&why.to_string());
    }
    let dir = Directory::new("outlived");
    let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
    buf.set_fixed(Fixed::Wanted);
    for byte in [1, 2] {
        std::fs::write(dir.0.join("f"), [byte; BLOCK_BYTES]).unwrap();
        let disk = Disk::new();
        let read = async {
            let (file, _) = disk.open("f", Access::Read).await?;
            disk.start(DiskOp::Read { file, offset: 0, buf, len: BLOCK_BYTES }).await
        };
        buf = host_on(IoBackend::IoUring, dir.open(), disk.clone())
            .complete(None, read)
            .unwrap()
            .unwrap()
            .into_buffer();
        assert!(matches!(buf.fixed(), Fixed::At { .. }) && *buf == [byte; BLOCK_BYTES]);
    }
}

#[test]
fn a_file_system_without_fallocate_gets_files_of_the_same_size() {
    let directory = Directory::new("no-fallocate");
    let (disk, mut ops) = (Disk::new(), DiskOps::new(directory.open()));
    let fd = fs::openat(&ops.root, "f", OFlags::RDWR | OFlags::CREATE, Mode::from(0o600)).unwrap();
    ops.files.push(Some(Rc::new(OpenFile { fd, lane: Lane::Other })));
    for (errno, bytes, expected) in [
        (libc::EOPNOTSUPP, 8192, Ok(8192)),
        (libc::EOPNOTSUPP, 4096, Ok(8192)),
        (libc::ENOSPC, 16_384, Err(Cause::NoSpace)),
    ] {
        let Continuation::Done(done) = ops.step(&disk, Work::Preallocate { file: FileId(0), bytes }, -errno)
        else {
            panic!("preallocation has one step");
        };
        assert_eq!(done.map(|_| std::fs::metadata(directory.0.join("f")).unwrap().len()), expected);
    }
}

/// Runs `test` on epoll while all threads of [`Lane::Other`] are stuck, with more operations queued after
/// theirs: opening a FIFO blocks until it has a writer. Then frees them and returns the host.
fn with_stuck_threads(dir: &Directory, disk: &Disk, mut host: Host, test: impl FnOnce(&mut Host)) -> Host {
    fs::mknodat(dir.open(), "fifo", fs::FileType::Fifo, Mode::from(0o600), 0).unwrap();
    let open =
        |number: u32| DiskOp::Open { file: FileId(100 + number), path: "fifo".into(), access: Access::Read };
    let stuck: Vec<_> = (0..40).map(|number| disk.start(open(number))).collect();
    host.drive_disk(false);
    let (finish, finished) = std::sync::mpsc::channel();
    let (is_in_time, _writer) = std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            let is_in_time = finished.recv_timeout(std::time::Duration::from_secs(20)).is_ok();
            (
                is_in_time,
                fs::openat(dir.open(), "fifo", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap(),
            )
        });
        test(&mut host);
        let _ = finish.send(());
        writer.join().unwrap()
    });
    for open in stuck {
        host.complete(None, open).unwrap().unwrap();
    }
    assert!(is_in_time, "the test waited for the stuck threads");
    host
}

#[test]
fn log_writes_and_reads_do_not_queue_behind_other_disk_work() {
    let (dir, disk) = (Directory::new("lanes"), Disk::new());
    let mut host = host_on(IoBackend::Epoll, dir.open(), disk.clone());
    let block = || AlignedBuf::zeroed(BLOCK_BYTES);
    let table = host.complete(None, async {
        let (table, _) = disk.open("table", Access::CreateNew).await?;
        disk.write(table, 0, block(), BLOCK_BYTES, false).await.map(|_| table)
    });
    let work = async {
        disk.start(DiskOp::MakeDir { path: "log-0000".into() }).await?;
        let (segment, _) = disk.open("log-0000/segment", Access::CreateNew).await?;
        disk.write(segment, 0, block(), BLOCK_BYTES, true).await?;
        disk.sync_dir("log-0000").await?;
        disk.read(table.unwrap()?, 0, block(), BLOCK_BYTES).await
    };
    with_stuck_threads(&dir, &disk, host, |host| drop(host.complete(None, work).unwrap().unwrap()));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "reads back what the host has written")]
fn a_queued_write_reaches_its_file_although_that_was_closed() {
    let (dir, disk) = (Directory::new("closed"), Disk::new());
    let mut host = host_on(IoBackend::Epoll, dir.open(), disk.clone());
    let (file, _) = host.complete(None, disk.open("table", Access::CreateNew)).unwrap().unwrap();
    let (mut buf, mut write) = (AlignedBuf::zeroed(BLOCK_BYTES), None);
    buf.fill(7);
    let mut host = with_stuck_threads(&dir, &disk, host, |host| {
        write = Some(disk.start(DiskOp::Write { file, offset: 0, buf, len: BLOCK_BYTES, durable: false }));
        host.complete(None, disk.close(file)).unwrap().unwrap();
    });
    host.complete(None, write.unwrap()).unwrap().unwrap();
    assert!(std::fs::read(dir.0.join("table")).unwrap() == [7; BLOCK_BYTES]);
}
