//! A cluster to be tried out: its nodes are real servers on this machine. One that is killed is started again after a while.
#![expect(clippy::disallowed_methods, reason = "starts processes and watches them in real time")]

use std::io;
use std::time::{Duration, Instant};

use pinion_node::signal::{Asked, StopSignals};
use pinion_state::FIRST_DATA_GROUP;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::nodes::Options;
use super::survey::{Contact, within};
use crate::login::Login;
use crate::process::{Running, Server};

/// The nodes have so long to find each other and to elect leaders.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Then they have so many seconds to spread these.
const SPREAD_SECONDS: u64 = 15;
/// A node that has ended is started again after this time: until then the others can be seen to go on without it.
const AWAY: Duration = Duration::from_secs(10);
/// The nodes are looked at so often.
const LOOK: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };

/// A node, and since when it is away.
struct Node {
    server: Server,
    cpu: String,
    running: Option<Running>,
    ended: Instant,
}

impl Node {
    fn start(&mut self) -> Result<(), String> {
        self.running = Some(self.server.start(&self.cpu).map_err(|error| error.to_string())?);
        Ok(())
    }
}

/// Runs the cluster until a signal asks it to end.
///
/// # Errors
/// When it cannot be started.
pub fn run(options: &Options) -> Result<String, String> {
    let signals =
        StopSignals::take_over().map_err(|error| format!("signals cannot be taken over: {error}"))?;
    let node = |(server, cpu)| Node { server, cpu, running: None, ended: Instant::now() };
    let mut nodes: Vec<Node> = options
        .servers(&["--cluster-enabled", "yes"], |place| options.on_loopback(place))?
        .into_iter()
        .map(node)
        .collect();
    nodes.iter_mut().try_for_each(Node::start)?;
    println!("starting {} nodes, with their data and logs in {}", options.nodes, options.dir.display());
    for (number, node) in (1..).zip(&mut nodes) {
        let running = node.running.as_mut().expect("it was started above");
        running.wait_until_ready(TIMEOUT).map_err(|error| format!("node {number}: {error}"))?;
        println!("node {number}: 127.0.0.1:{}, process {}", node.server.port, running.id());
    }
    if let Err(why) = within(SPREAD_SECONDS, || check_spread(options.port)) {
        println!("leaderships are not spread {why}");
    }
    println!("{}", advice(options.port));
    while !is_asked_to_stop(&signals).map_err(|error| format!("waiting failed: {error}"))? {
        for (number, node) in (1..).zip(&mut nodes) {
            watch(number, node)?;
        }
    }
    for running in nodes.iter_mut().filter_map(|node| node.running.take()) {
        // One that does not end in time is killed when it is dropped.
        drop(running.stop(Duration::from_secs(10)));
    }
    Ok(format!("stopped; the data is still in {}", options.dir.display()))
}

/// Who has started first may lead everything for some seconds, and `redis-benchmark --cluster` refuses a cluster like that.
fn check_spread(port: u16) -> Result<(), String> {
    let survey = Contact { address: format!("127.0.0.1:{port}"), login: Login::default() }.survey()?;
    let data = survey.groups().split_off(&FIRST_DATA_GROUP.0);
    let leaders: Option<Vec<u64>> = data.iter().map(|group| Some(survey.leader(*group)?.0.id)).collect();
    let leaders = leaders.ok_or("a group has no leader")?;
    let led =
        survey.members.iter().map(|member| leaders.iter().filter(|leader| **leader == member.id).count());
    let is_even = led.clone().max() <= led.min().map(|least| least + 1);
    if is_even { Ok(()) } else { Err("`pinionctl cluster status` shows them".to_owned()) }
}

fn advice(port: u16) -> String {
    format!(
        "try:  redis-cli -c -p {port} set hello world\n      redis-cli -c -p {} get hello\n      redis-benchmark --cluster -p {port} \
         -t set,get -n 100000\nthen kill a process with -9: the others go on, and it comes back after {} s\nCtrl-C ends them all",
        port + 1,
        AWAY.as_secs()
    )
}

/// Notices when a node has ended, and starts it again when it was away for long enough.
fn watch(number: usize, node: &mut Node) -> Result<(), String> {
    if let Some(running) = &mut node.running {
        if let Some(status) = running.ended().map_err(|error| error.to_string())? {
            println!("node {number} has ended ({status}); it comes back in {} s", AWAY.as_secs());
            node.running = None;
            node.ended = Instant::now();
        }
    } else if node.ended.elapsed() >= AWAY {
        node.start()?;
        println!("node {number} is back");
    }
    Ok(())
}

/// Waits a moment for a signal.
fn is_asked_to_stop(signals: &StopSignals) -> io::Result<bool> {
    match poll(&mut [PollFd::new(signals, PollFlags::IN)], Some(&LOOK)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(signals.next() == Some(Asked::Stop)),
        Err(errno) => Err(errno.into()),
    }
}
