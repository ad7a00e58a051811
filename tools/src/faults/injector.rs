//! Injects faults into a real cluster, one after the other, as a seed decides.
//!
//! | target | faults |
//! |---|---|
//! | processes | one or all are killed, paused or restarted; some lose their data and rejoin |
//! | network | 1, 2 or all nodes are cut off, in one or both directions |
//! | packets | lost, duplicated, delayed or reordered; slow links |
//! | disks | one node's disk is slow, or full while large values are written |
//!
//! A process may also be killed or paused during a network or disk fault. All faults are healed at
//! the end.
#![expect(clippy::disallowed_methods, reason = "breaks processes in real time")]

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use pinion_protocol::resp::reply::Value;
use rustix::process::Signal;

use super::network::Network;
use super::network::switch::Way;
use super::site::{START, Site, TIMEOUT};
use crate::process::Running;

/// Pauses between two faults, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 500..5_000;
/// A process is away for so many milliseconds.
const AWAY_MS: std::ops::Range<u64> = 1..4_000;
/// A process is stopped for so many milliseconds if others shall be elected meanwhile.
const ELECTED_MS: std::ops::Range<u64> = 2_500..5_000;
/// A value that fills the log of a node.
const LARGE_BYTES: usize = 256 << 10;
/// So many keys have one.
const LARGE_KEYS: usize = 16;
/// A disk that is full should be noticed within this time.
const FILLING: Duration = Duration::from_secs(20);
/// A disk or the network is in trouble for so many milliseconds: for less than a lease, and for longer than an election.
const TROUBLE_MS: std::ops::Range<u64> = 300..10_000;

/// What can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Realm {
    /// Kill, pause, restart and replace nodes
    Processes,
    /// Partition the network, and drop, duplicate and delay packets. Needs root
    Network,
    /// Slow down or fill the disk of one node. Needs root
    Disks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    Stop,
    Restart,
    Replace,
    KillAll,
    CutOff,
    CutOffAndStop,
    CutOneWay,
    CutBetweenTwo,
    CutAll,
    BadWays,
    SlowWays,
    SlowDisk,
    FullDisk,
}

/// Each fault with what it breaks, how often it is drawn beside the others, and what it is called.
const FAULTS: [(Fault, Realm, u32, &str); 14] = [
    (Fault::Kill, Realm::Processes, 5, "killed"),
    (Fault::Stop, Realm::Processes, 3, "stopped for a while"),
    (Fault::Restart, Realm::Processes, 1, "restarted"),
    (Fault::Replace, Realm::Processes, 1, "replaced without data"),
    (Fault::KillAll, Realm::Processes, 1, "all killed"),
    (Fault::CutOff, Realm::Network, 3, "cut off"),
    (Fault::CutOffAndStop, Realm::Network, 2, "cut off and stopped for a while"),
    (Fault::CutOneWay, Realm::Network, 2, "cut off in one direction"),
    (Fault::CutBetweenTwo, Realm::Network, 2, "two cut off from each other"),
    (Fault::CutAll, Realm::Network, 1, "all cut off"),
    (Fault::BadWays, Realm::Network, 3, "packets lost, repeated, late"),
    (Fault::SlowWays, Realm::Network, 1, "slow ways"),
    (Fault::SlowDisk, Realm::Disks, 2, "slow disk"),
    (Fault::FullDisk, Realm::Disks, 2, "full disk"),
];

/// How often each thing has happened, by what it is called.
pub type Counts = BTreeMap<&'static str, u64>;

/// Whoever breaks the nodes.
pub struct Plan<'a> {
    site: &'a Site,
    realms: &'a [Realm],
    running: Vec<Running>,
    rng: fastrand::Rng,
    counts: Counts,
}

impl<'a> Plan<'a> {
    /// Breaks what belongs to `realms` of the nodes of a site, which are running.
    #[must_use]
    pub fn new(site: &'a Site, realms: &'a [Realm], running: Vec<Running>, seed: u64) -> Self {
        Self { site, realms, running, rng: fastrand::Rng::with_seed(seed), counts: Counts::new() }
    }

    /// Breaks them for so long, and leaves all of them whole and running. Answers what has happened.
    ///
    /// # Errors
    /// When one ends that nobody has ended, or does not come back.
    pub fn carry_out(mut self, time: Duration) -> Result<(Vec<Running>, Counts), String> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.pause(PAUSE_MS);
            let realms = self.realms;
            let fault = self.draw(|_, realm| realms.contains(&realm));
            self.carry_out_one(fault)?;
        }
        self.wait_for_all()?;
        Ok((self.running, self.counts))
    }

    fn pause(&mut self, range: std::ops::Range<u64>) {
        std::thread::sleep(Duration::from_millis(self.rng.u64(range)));
    }

    /// Draws one of the faults that are asked for.
    fn draw(&mut self, is_asked_for: impl Fn(Fault, Realm) -> bool) -> Fault {
        let mut possible = FAULTS.iter().filter(|(fault, realm, ..)| is_asked_for(*fault, *realm));
        let weights: u32 = possible.clone().map(|(.., weight, _)| weight).sum();
        let mut left = self.rng.u32(..weights);
        let is_drawn = |&(.., weight, _): &&(Fault, Realm, u32, &str)| {
            let is_drawn = left < *weight;
            left = left.saturating_sub(*weight);
            is_drawn
        };
        possible.find(is_drawn).expect("less than all weights together was drawn").0
    }

    /// Counts a fault, and says that it begins.
    fn note(&mut self, fault: Fault, node: usize) -> io::Result<&'static str> {
        let (.., name) = FAULTS.iter().find(|(other, ..)| *other == fault).expect("all are there");
        *self.counts.entry(name).or_default() += 1;
        self.site.tell(&format!("node {}: {name}", node + 1))?;
        Ok(name)
    }

    fn carry_out_one(&mut self, fault: Fault) -> Result<(), String> {
        let drawn = self.rng.usize(..self.running.len());
        let disk = self.site.disk.as_ref().filter(|_| matches!(fault, Fault::SlowDisk | Fault::FullDisk));
        let node = disk.map_or(drawn, |(node, _)| *node);
        let text = |error: io::Error| format!("node {}: {error}", node + 1);
        let name = self.note(fault, node).map_err(text)?;
        match fault {
            Fault::Kill => {
                // Its place is filled with the next start.
                self.running.remove(node).kill().map_err(text)?;
                self.pause(AWAY_MS);
                self.running.insert(node, self.site.start(node, &[]).map_err(text)?);
            }
            Fault::Stop => self.stop_for_a_while(node, AWAY_MS).map_err(text)?,
            Fault::Restart => {
                let status = self.running.remove(node).stop(START).map_err(text)?;
                if !status.success() {
                    return Err(format!("node {} was asked to stop, and ended with {status}", node + 1));
                }
                self.running.insert(node, self.site.start(node, &[]).map_err(text)?);
            }
            Fault::Replace => self.replace(node)?,
            Fault::KillAll => {
                self.running.drain(..).try_for_each(Running::kill).map_err(text)?;
                for node in 0..self.site.servers.len() {
                    self.running.push(self.site.start(node, &[]).map_err(text)?);
                }
            }
            Fault::SlowDisk | Fault::FullDisk => self.trouble_disk(fault)?,
            _ => {
                let network = self.site.network.as_ref().expect("its faults are drawn when there is one");
                spoil(network, fault, node, self.running.len(), &mut self.rng);
                if fault == Fault::CutOffAndStop {
                    // Others are elected, of whom it has heard nothing when it goes on.
                    self.stop_for_a_while(node, ELECTED_MS).map_err(text)?;
                }
                self.sit_out()?;
                network.switch().mend();
            }
        }
        // What was broken is whole, or on its way back.
        self.site.tell(&format!("over: {name}")).map_err(text)
    }

    fn stop_for_a_while(&mut self, node: usize, millis: std::ops::Range<u64>) -> io::Result<()> {
        self.running[node].signal(Signal::STOP)?;
        self.pause(millis);
        self.running[node].signal(Signal::CONT)
    }

    /// Kills a node, removes its directory, and lets another one join in its place, until all groups have followed.
    fn replace(&mut self, node: usize) -> Result<(), String> {
        let text = |error: io::Error| format!("node {}: {error}", node + 1);
        // Who is lost now must be the only one that lacks anything.
        self.wait_for_all()?;
        let lost = self.site.info(node, "node")?;
        self.running.remove(node).kill().map_err(text)?;
        std::fs::remove_dir_all(&self.site.servers[node].0.data_dir).map_err(text)?;
        let mut joined = self.site.start(node, &["--join".to_owned(), lost]).map_err(text)?;
        self.site.wait_for(node, &mut joined).map_err(text)?;
        self.running.insert(node, joined);
        let end = Instant::now() + START;
        for other in 0..self.running.len() {
            while self.site.info(other, "groups_changing")? != "0" {
                if Instant::now() > end {
                    return Err(format!("node {} has joined, and not all groups have followed", node + 1));
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    fn wait_for_all(&mut self) -> Result<(), String> {
        let each = self.running.iter_mut().enumerate();
        each.map(|(node, running)| (node, self.site.wait_for(node, running)))
            .try_for_each(|(node, ready)| ready.map_err(|error| format!("node {}: {error}", node + 1)))
    }

    /// Lets a trouble go on for a while, and sometimes breaks a process meanwhile.
    fn sit_out(&mut self) -> Result<(), String> {
        self.pause(TROUBLE_MS);
        if self.realms.contains(&Realm::Processes) && self.rng.u8(..4) == 0 {
            let fault = self.draw(|fault, _| matches!(fault, Fault::Kill | Fault::Stop));
            self.carry_out_one(fault)?;
        }
        Ok(())
    }

    fn trouble_disk(&mut self, fault: Fault) -> Result<(), String> {
        let (_, disk) = self.site.disk.as_ref().expect("its faults are drawn when there is one");
        if fault == Fault::SlowDisk {
            disk.trouble.delay_ms.store(self.rng.u64(1..300), Ordering::Relaxed);
        } else {
            disk.trouble.is_full.store(true, Ordering::Relaxed);
            self.fill_logs();
        }
        let outcome = self.sit_out();
        disk.trouble.delay_ms.store(0, Ordering::Relaxed);
        disk.trouble.is_full.store(false, Ordering::Relaxed);
        outcome
    }

    /// Writes large values until one is refused for want of space: a log has some in reserve.
    fn fill_logs(&mut self) {
        let end = Instant::now() + FILLING;
        let mut value = vec![0; LARGE_BYTES];
        while Instant::now() < end {
            let Ok(mut client) = self.site.connect(self.rng.usize(..self.running.len()), TIMEOUT) else {
                continue;
            };
            self.rng.fill(&mut value);
            for key in 0..LARGE_KEYS {
                client.push(&[b"SET", format!("filler:{key}").as_bytes(), &value]);
            }
            if client.flush().is_err() {
                continue;
            }
            let mut replies = (0..LARGE_KEYS).map_while(|_| client.reply().ok());
            if replies.any(|reply| matches!(reply, Value::Error(text) if text.starts_with("NOSPACE"))) {
                *self.counts.entry("full disk noticed").or_default() += 1;
                return;
            }
        }
    }
}

/// Changes the ways between nodes as a fault has it that concerns `node` most.
fn spoil(network: &Network, fault: Fault, node: usize, nodes: usize, rng: &mut fastrand::Rng) {
    let cut = Way { is_cut: true, ..Way::default() };
    let other = (node + rng.usize(1..nodes)) % nodes;
    let is_outward = rng.bool();
    let spoilt = match fault {
        Fault::BadWays => Way {
            lost: rng.u8(..=30),
            repeated: rng.u8(..=50),
            delay_ms_max: rng.u64(..=100),
            ..Way::default()
        },
        Fault::SlowWays => Way { bytes_per_second: Some(rng.u64(10_000..1_000_000)), ..Way::default() },
        _ => cut,
    };
    let is_everywhere = rng.bool();
    let mut switch = network.switch();
    for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
        let concerned = match fault {
            Fault::CutOneWay => node == if is_outward { from } else { to },
            Fault::CutBetweenTwo => [(node, other), (other, node)].contains(&(from, to)),
            Fault::CutAll => true,
            Fault::BadWays | Fault::SlowWays => is_everywhere || from == node || to == node,
            _ => from == node || to == node,
        };
        if concerned {
            *switch.way(from, to) = spoilt;
        }
    }
}
