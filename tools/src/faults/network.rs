//! A virtual network between nodes on this machine. It can be partitioned, and can lose, duplicate,
//! delay and throttle packets.
//!
//! Each node runs in a network namespace with 2 interfaces. Clients use loopback, which faults do
//! not affect. A thread of this process carries the packets of the other interface between the
//! nodes ([`switch`]). Nothing has a name outside this process. However the process ends, the
//! kernel releases whatever is no longer in use.
#![expect(clippy::disallowed_methods, reason = "a wire in real time, with a thread of its own")]
#![expect(unsafe_code, reason = "interfaces are made with ioctl")]

pub mod switch;

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Opcode, Setter, ioctl};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use switch::{PREFIX, Switch};

/// The device through which an interface hands out its packets.
pub const DEVICE: &str = "/dev/net/tun";
/// Longer than any packet of an interface.
const PACKET_BYTES_MAX: usize = 2048;
/// Packets of one node that are taken before the next one has its turn.
const PACKETS_AT_ONCE: usize = 64;
/// Whether the network is still wanted is looked at so often.
const LOOK: Duration = Duration::from_millis(500);

/// The network namespaces of the nodes, and the switch between them. Dropping it ends the network.
#[derive(Debug)]
pub struct Network {
    /// The namespace of this process.
    home: File,
    /// Those of the nodes.
    nodes: Vec<File>,
    switch: Arc<Mutex<Switch>>,
}

impl Network {
    /// A network of so many nodes, on which everything comes through. The seed decides which packets fare badly later.
    ///
    /// # Errors
    /// When this process may not make namespaces or interfaces.
    pub fn make(nodes: usize, seed: u64) -> io::Result<Self> {
        let home = own_namespace()?;
        let (mut namespaces, mut wires) = (Vec::new(), Vec::new());
        for node in 0..nodes {
            // A namespace belongs to a thread: this one goes there, and ends.
            let made = std::thread::spawn(move || make_node(node)).join();
            let (namespace, wire) = made.expect("it does not panic")?;
            namespaces.push(namespace);
            wires.push(wire);
        }
        let switch = Arc::new(Mutex::new(Switch::new(nodes, seed)));
        let watched = Arc::downgrade(&switch);
        std::thread::spawn(move || carry(&wires, &watched));
        Ok(Self { home, nodes: namespaces, switch })
    }

    /// Does something where a node runs: processes that are started and sockets that are opened there belong there.
    ///
    /// # Errors
    /// When the thread cannot go there.
    pub fn at<T>(&self, node: usize, what: impl FnOnce() -> T) -> io::Result<T> {
        let go = |to: &File| move_into_link_name_space(to.as_fd(), Some(LinkNameSpaceType::Network));
        go(&self.nodes[node])?;
        let done = what();
        go(&self.home)?;
        Ok(done)
    }

    /// What happens to packets, to be changed.
    ///
    /// # Panics
    /// When the thread that carries them did.
    pub fn switch(&self) -> MutexGuard<'_, Switch> {
        self.switch.lock().expect("nobody panics with it")
    }
}

/// The address of a node.
///
/// # Panics
/// When there are more than 254.
#[must_use]
pub fn address(node: usize) -> IpAddr {
    let [first, second, third] = PREFIX;
    IpAddr::from([first, second, third, u8::try_from(node + 1).expect("there are few nodes")])
}

/// The namespace in which this thread is.
fn own_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

/// Makes a namespace with its interfaces and leaves this thread there; answers with it and the packets of the node.
fn make_node(node: usize) -> io::Result<(File, File)> {
    // SAFETY: files are shared as before.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let wire = File::from(rustix::fs::open(DEVICE, flags, Mode::empty())?);
    let any = UdpSocket::bind(("0.0.0.0", 0))?;
    const UP: [u8; 2] = 1u16.to_ne_bytes();
    // Packets as they are, without any header of a link.
    configure::<0x4004_54ca>(&wire, "nodes", &0x1001u16.to_ne_bytes())?;
    configure::<0x8916>(&any, "nodes", &socket_address(address(node)))?;
    configure::<0x891c>(&any, "nodes", &socket_address(IpAddr::from([255, 255, 255, 0])))?;
    configure::<0x8914>(&any, "nodes", &UP)?;
    configure::<0x8914>(&any, "lo", &UP)?;
    Ok((own_namespace()?, wire))
}

/// `sockaddr_in` of an IPv4 address.
fn socket_address(address: IpAddr) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..2].copy_from_slice(&2u16.to_ne_bytes());
    if let IpAddr::V4(address) = address {
        bytes[4..8].copy_from_slice(&address.octets());
    }
    bytes
}

/// Says something about an interface: its name, then the value (`struct ifreq`).
fn configure<const WHAT: Opcode>(of: &impl AsFd, interface: &str, value: &[u8]) -> io::Result<()> {
    let mut request = [0u8; 40];
    request[..interface.len()].copy_from_slice(interface.as_bytes());
    request[16..16 + value.len()].copy_from_slice(value);
    // SAFETY: all of these read one `struct ifreq`, which has 40 bytes; TUNSETIFF writes back the name, which is there.
    unsafe { ioctl(of, Setter::<WHAT, [u8; 40]>::new(request)) }.map_err(io::Error::from)
}

/// Carries packets as long as somebody has the switch.
fn carry(wires: &[File], switch: &Weak<Mutex<Switch>>) {
    let begun = Instant::now();
    let hand_on = |switch: Arc<Mutex<Switch>>| {
        let mut switch = switch.lock().expect("nobody panics with it");
        pass(wires, &mut switch, begun);
        switch.next_at().map_or(LOOK, |at| at.saturating_sub(begun.elapsed()).min(LOOK))
    };
    while let Some(wait) = switch.upgrade().map(hand_on) {
        let mut ready: Vec<_> = wires.iter().map(|wire| PollFd::new(wire, PollFlags::IN)).collect();
        let wait = Timespec::try_from(wait).expect("it is short");
        // However it ends: the wires are read without waiting.
        let _ = poll(&mut ready, Some(&wait));
    }
}

/// Takes what the nodes have sent, and gives them what is due.
fn pass(wires: &[File], switch: &mut Switch, begun: Instant) {
    let mut packet = [0; PACKET_BYTES_MAX];
    for (from, mut wire) in wires.iter().enumerate() {
        for _ in 0..PACKETS_AT_ONCE {
            let Ok(bytes) = wire.read(&mut packet) else { break };
            switch.take(from, &packet[..bytes], begun.elapsed());
        }
    }
    while let Some((to, packet)) = switch.next(begun.elapsed()) {
        // What a node has no room for is lost, as on any network.
        let _ = (&wires[to]).write(&packet);
    }
}
