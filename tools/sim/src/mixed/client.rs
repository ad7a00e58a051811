//! The clients of a mixed seed, and the rule for which of their requests may fail.
//!
//! A fault *excuses* the requests on the nodes that it hits. Any other request must succeed.

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeBounds;
use std::rc::Rc;
use std::task::Poll;

use pinion_io::Mono;
use pinion_protocol::resp::reply::Value;
use pinion_server_testkit::{Cluster, ClusterClient};
use pinion_wal::GroupId;

use super::faults::Fault;
use super::features::Models;
use super::{REQUEST_TIMEOUT_MS, Report};
use crate::connection::ANSWER_MS_MAX;
use crate::mirror::Requests;
use crate::patient::Patient;
use crate::reshape::LINGER_MS;

/// A node is excused for this long after its fault has ended.
const RECOVERY_MS: u64 = 2_000;
/// A client gives up an excused request after this time.
const GIVE_UP_MS: u64 = 4_000;
/// A leader learns within this time that the disk of a follower has space again.
const REPORT_MS: u64 = 250;
const NEVER: Mono = Mono(u64::MAX);

/// Why a round of a feature ends early.
pub(super) enum Stop {
    /// An excused request has failed. It may still take effect.
    Excused,
    Violation(String),
}

impl From<String> for Stop {
    fn from(violation: String) -> Self {
        Self::Violation(violation)
    }
}

pub(super) type Outcome<T = ()> = Result<T, Stop>;

/// Opens a connection to a core of a node.
type Open = fn(&mut Cluster, usize, usize) -> Option<ClusterClient>;

/// The cluster, and what its clients share.
pub(super) struct Scene {
    pub patient: Patient,
    pub rng: fastrand::Rng,
    pub fault: Option<Fault>,
    /// Whether features begin new rounds, and ranges change.
    pub is_loaded: bool,
    /// When the oldest unanswered request without an excuse was sent.
    pub oldest_wait: Mono,
    pub models: Models,
    pub report: Report,
    /// By node: the requests that were sent before this time are excused.
    excused_until: Vec<Mono>,
    /// The number of retired groups, and when it last rose.
    retirements: (usize, Mono),
    /// Until then, a leader may believe that the disks of all its voters are full.
    all_full_until: Mono,
    /// The version of the catalog in which they were counted.
    counted_version: u64,
}

impl Scene {
    fn new(patient: Patient, rng: fastrand::Rng) -> Self {
        Self {
            excused_until: vec![Mono(0); patient.cluster.count()],
            patient,
            rng,
            fault: None,
            is_loaded: false,
            oldest_wait: NEVER,
            models: Models::default(),
            report: Report::default(),
            retirements: (0, Mono(0)),
            all_full_until: Mono::default(),
            counted_version: 0,
        }
    }

    pub const fn now(&self) -> Mono {
        self.patient.cluster.now()
    }

    pub fn begin_fault(&mut self, fault: Fault, victims: &[usize]) {
        self.fault = Some(fault);
        victims.iter().for_each(|&node| self.excused_until[node] = NEVER);
    }

    pub fn end_fault(&mut self) {
        let end = self.now().plus_millis(RECOVERY_MS);
        self.excused_until.iter_mut().for_each(|until| *until = end.min(*until));
        self.fault = None;
    }

    pub fn is_excused(&self, node: usize, sent: Mono) -> bool {
        sent < self.excused_until[node]
    }

    pub fn note_retirements(&mut self) {
        let newer = self.patient.cluster.catalog().filter(|it| it.version > self.counted_version);
        let Some(catalog) = newer else { return };
        self.counted_version = catalog.version;
        let count = (0..catalog.next_group).filter(|&id| catalog.is_retired(GroupId(id))).count();
        if count > self.retirements.0 {
            self.retirements = (count, self.now());
        }
    }

    /// Notes whether as many nodes count as full as a group has voters. A disk counts as full for up to 3 seconds after
    /// its fault, so faults that follow each other quickly are no longer those of a minority.
    pub fn note_full_disks(&mut self) {
        if !matches!(self.fault, Some(Fault::FullDisk | Fault::FullTables)) {
            return;
        }
        let nodes = (0..self.patient.cluster.count()).filter_map(|node| self.patient.cluster.node(node));
        let full = nodes.filter(|node| node.machines().any(|core| core.owner().lacks_space()));
        if full.count() >= pinion_state::limits::REPLICATION_FACTOR.into() {
            self.all_full_until = self.now().plus_millis(REPORT_MS);
        }
    }

    /// Whether a request may have outlasted its group, which then cannot tell its outcome. A server keeps a group without
    /// slots for three times the default `request-timeout`. Here that time is shorter than one attempt at a frozen disk.
    fn may_have_outlasted_group(&self, sent: Mono) -> bool {
        let waited_ms = self.now().nanos_since(sent) / 1_000_000;
        self.retirements.1 > sent && (LINGER_MS / 4 * 3..REQUEST_TIMEOUT_MS).contains(&waited_ms)
    }
}

/// A task's handle on the scene.
#[derive(Clone)]
pub(super) struct World(Rc<RefCell<Scene>>);

impl World {
    pub fn new(patient: Patient, rng: fastrand::Rng) -> Self {
        Self(Rc::new(RefCell::new(Scene::new(patient, rng))))
    }

    pub fn scene(&self) -> RefMut<'_, Scene> {
        self.0.borrow_mut()
    }

    pub fn now(&self) -> Mono {
        self.scene().now()
    }

    pub fn draw(&self, range: impl RangeBounds<u64>) -> u64 {
        self.scene().rng.u64(range)
    }

    /// Sleeps for a random time of up to `millis_max`.
    pub async fn pause(&self, millis_max: u64) {
        let end = self.now().plus_micros(self.draw(1..=millis_max * 1_000));
        poll_fn(|_| if self.now() < end { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    /// Connects to a random node. Most connections go to healthy nodes.
    pub fn connect(&self) -> Outcome<Client> {
        self.connect_with(|cluster, node, core| Some(cluster.connect(node, core)))
    }

    /// The same as a gateway of that node.
    pub fn connect_gateway(&self) -> Outcome<Client> {
        self.connect_with(Cluster::connect_gateway)
    }

    fn connect_with(&self, open: Open) -> Outcome<Client> {
        let mut scene = self.scene();
        let count = scene.excused_until.len();
        let drawn: [usize; 3] = std::array::from_fn(|_| scene.rng.usize(..count));
        let node = drawn.into_iter().find(|&node| !scene.is_excused(node, scene.now())).unwrap_or(drawn[0]);
        drop(scene);
        self.connect_to(node, open)
    }

    fn connect_to(&self, node: usize, open: Open) -> Outcome<Client> {
        let scene = &mut *self.scene();
        let cores = scene.patient.cluster.node(node).ok_or(Stop::Excused)?.machines().count();
        let line = open(&mut scene.patient.cluster, node, scene.rng.usize(..cores)).ok_or(Stop::Excused)?;
        Ok(Client {
            world: self.clone(),
            line,
            starts: scene.patient.cluster.starts(node),
            accepted: &[],
            input: Vec::new(),
            sent: VecDeque::new(),
            last: (Mono(0), String::new()),
        })
    }
}

/// A connection that may pipeline. Dropping it disconnects.
pub(super) struct Client {
    world: World,
    line: ClusterClient,
    /// How often its node had been started when it connected.
    starts: u32,
    /// The error codes that are regular replies to its requests.
    accepted: &'static [&'static str],
    input: Vec<u8>,
    /// The time and the text of each unanswered request.
    sent: VecDeque<(Mono, String)>,
    /// The same for the request whose reply is awaited, or was read last.
    last: (Mono, String),
}

impl Drop for Client {
    fn drop(&mut self) {
        self.world.scene().patient.cluster.vanish(self.line);
    }
}

impl Client {
    /// Makes errors with these codes regular replies.
    pub const fn accepting(mut self, codes: &'static [&'static str]) -> Self {
        self.accepted = codes;
        self
    }

    /// Opens another connection to the same node.
    pub fn connect_beside(&self) -> Outcome<Self> {
        self.world.connect_to(self.line.node, |cluster, node, core| Some(cluster.connect(node, core)))
    }

    /// Leaves all further replies unread.
    pub fn stop_reading(&mut self) {
        self.world.scene().patient.cluster.set_reading(self.line, false);
    }

    fn accepts(&self, error: &str) -> bool {
        self.accepted.iter().any(|code| error.starts_with(code))
    }

    /// Sends commands. Semicolons separate the commands, and spaces their words.
    pub fn send(&mut self, commands: &str) {
        let mut requests = Requests::default();
        for command in commands.split("; ") {
            requests = requests.and(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
            self.sent.push_back((self.world.now(), format!("{command:.60}")));
        }
        self.world.scene().patient.cluster.send(self.line, &requests.bytes);
    }

    /// Sends encoded commands.
    pub fn send_requests(&mut self, requests: &Requests) {
        let text = format!("{:.200}", requests.bytes.escape_ascii().to_string());
        self.sent.extend(std::iter::repeat_n((self.world.now(), text), requests.replies));
        self.world.scene().patient.cluster.send(self.line, &requests.bytes);
    }

    /// Sends one command whose words may contain any bytes.
    pub fn send_words(&mut self, words: &[&[u8]]) {
        self.send_requests(&Requests::of(words));
    }

    /// Waits until there is unread input, or until `end`.
    pub async fn has_input_before(&mut self, end: Mono) -> bool {
        poll_fn(|_| {
            let mut scene = self.world.scene();
            self.input.extend(scene.patient.cluster.take_received(self.line).iter().flatten());
            let has_input = !self.input.is_empty();
            if has_input || scene.now() >= end { Poll::Ready(has_input) } else { Poll::Pending }
        })
        .await
    }

    /// The next reply, which may be an excused error.
    pub async fn reply_or_error(&mut self) -> Outcome<Value> {
        self.last = self.sent.pop_front().unwrap_or_else(|| (self.world.now(), "a subscription".to_owned()));
        poll_fn(|_| self.poll().transpose().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn poll(&mut self) -> Outcome<Option<Value>> {
        let (scene, sent) = (&mut *self.world.scene(), self.last.0);
        let has_crashed = scene.patient.cluster.starts(self.line.node) != self.starts;
        let is_excused = has_crashed || scene.is_excused(self.line.node, sent);
        let waited_ms = scene.now().nanos_since(sent) / 1_000_000;
        let received = scene.patient.cluster.take_received(self.line);
        self.input.extend(received.iter().flatten());
        let Some((reply, length)) = Value::parse(&self.input).map_err(|error| error.to_string())? else {
            if is_excused {
                return if received.is_none() || waited_ms > GIVE_UP_MS {
                    Err(Stop::Excused)
                } else {
                    Ok(None)
                };
            }
            scene.oldest_wait = scene.oldest_wait.min(sent);
            scene.report.longest_wait_ms = scene.report.longest_wait_ms.max(waited_ms);
            let is_lost = received.is_none() || waited_ms > ANSWER_MS_MAX;
            return if is_lost { Err(self.violation("no progress: no reply")) } else { Ok(None) };
        };
        self.input.drain(..length);
        scene.report.counts.add("replies", 1);
        if let Value::Error(text) = &reply
            && !self.accepts(text)
        {
            if !["TRYAGAIN", "UNKNOWN", "NOSPACE", "EXECABORT"].iter().any(|code| text.starts_with(code)) {
                return Err(self.violation(&format!("unexpected error: {text}")));
            }
            if !is_excused && text.starts_with("UNKNOWN") && scene.may_have_outlasted_group(sent) {
                scene.report.counts.add("outlasted_groups", 1);
            } else if !is_excused && text.starts_with("NOSPACE") && sent < scene.all_full_until {
                scene.report.counts.add("full_groups", 1);
            } else if !is_excused {
                return Err(self.violation(&format!("no progress: {text:.40} after {waited_ms} ms")));
            }
        }
        Ok(Some(reply))
    }

    /// The next reply. An excused error ends the round.
    pub async fn value(&mut self) -> Outcome<Value> {
        match self.reply_or_error().await? {
            Value::Error(text) if !self.accepts(&text) => Err(Stop::Excused),
            reply => Ok(reply),
        }
    }

    /// The next reply as text, such as `[1 a nil]`. A null array is `[]`.
    pub async fn reply(&mut self) -> Outcome<String> {
        Ok(text_of(&self.value().await?))
    }

    /// Sends commands, and returns the last reply.
    pub async fn call(&mut self, commands: &str) -> Outcome<String> {
        self.send(commands);
        self.last_reply().await
    }

    /// The reply to the last command that was sent.
    pub async fn last_reply(&mut self) -> Outcome<String> {
        while self.sent.len() > 1 {
            self.reply().await?;
        }
        self.reply().await
    }

    /// Compares the next replies with `expected`, in which semicolons separate them.
    pub async fn expect_replies(&mut self, expected: &str) -> Outcome {
        for expected in expected.split("; ") {
            let reply = self.reply().await?;
            if reply != expected {
                return Err(self.violation(&format!("wrong reply: {reply:.80} instead of {expected:.80}")));
            }
        }
        Ok(())
    }

    /// Sends commands, and compares their replies with `expected`.
    pub async fn expect(&mut self, commands: &str, expected: &str) -> Outcome {
        self.send(commands);
        self.expect_replies(expected).await
    }

    /// Whether a fault excuses the last request.
    pub fn is_excused(&self) -> bool {
        self.world.scene().is_excused(self.line.node, self.last.0)
    }

    /// Whether its node has neither the shared users nor all groups yet. A real server accepts no client then (M5).
    pub fn is_on_unready_joiner(&self) -> bool {
        self.world.scene().patient.cluster.node(self.line.node).is_some_and(|node| {
            !node.serves() && node.machines().all(|core| !core.owner().cluster_view().accounts.are_shared())
        })
    }

    /// A violation that names the last request.
    pub fn violation(&self, what: &str) -> Stop {
        let ((sent, request), node) = (&self.last, self.line.node);
        Stop::Violation(format!("{what}: {request}, sent to node {node} at {sent:?}"))
    }
}

fn text_of(reply: &Value) -> String {
    match reply {
        Value::Simple(text) | Value::Error(text) => text.clone(),
        Value::Int(number) => number.to_string(),
        Value::Bulk(None) => "nil".to_owned(),
        Value::Bulk(Some(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(text_of)).join(" ")),
    }
}
