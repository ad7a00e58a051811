//! The host of a gateway: it sends requests to the cores as `PINION RECORDS`, and signals as pub/sub messages.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pinion_gateway::pool::Pool;
use pinion_gateway::store::{Error, Host, Record, RequestStep, Signals, Turns};
use pinion_shard::cluster_view::ClusterView;
use pinion_state::Key;
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::sync::Notify;

use super::lanes::Lane;
use super::link::{Link, Reply, command};
use super::links::Links;
use super::records::{decode, encode};

/// The topics that wait to be sent. More are lost.
const TOPICS_MAX: usize = 10_000;
/// The random values of one system call. The kernel never returns only a part of 256 bytes.
const RANDOM_VALUES: usize = 16;
/// About what the task of a request holds while it waits for the cores.
const CALLER_BYTES: usize = 4 << 10;
/// The pause before a lost subscription is made again.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(250);

pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

pub(super) struct CoreHost {
    links: Rc<Links>,
    cluster_view: Arc<ClusterView>,
    pool: Pool,
    turns: Turns,
    channel: String,
    signals: Signals,
    unsent: RefCell<BTreeSet<Vec<u8>>>,
    has_unsent: Notify,
    /// Random values that nobody has got yet.
    random: RefCell<Vec<[u8; 16]>>,
}

impl CoreHost {
    pub fn new(name: &str, shared: &super::Shared, links_max: usize) -> Self {
        Self {
            links: Links::start(shared.cores.clone(), shared.live.clone(), links_max),
            cluster_view: shared.cluster_view.clone(),
            pool: shared.pool.clone(),
            turns: shared.turns.clone(),
            channel: format!("__gateway__:{name}"),
            signals: Signals::default(),
            unsent: RefCell::default(),
            has_unsent: Notify::new(),
            random: RefCell::default(),
        }
    }

    /// Executes a command with a short reply.
    pub async fn call(&self, words: &[&[u8]]) -> Reply {
        self.links.call(Lane::Keyless, command(words), None).await
    }

    /// `None` if the keys of a request are in several groups, or in an unknown one.
    fn lane_of(&self, steps: &[RequestStep], writes: bool) -> Option<Lane> {
        let mut keys = steps.iter().flat_map(keys_of).flatten();
        let Some(first) = keys.next() else { return Some(Lane::Keyless) };
        let group = self.group_of(first)?;
        keys.all(|key| key == first || self.group_of(key) == Some(group)).then(|| match writes {
            true => Lane::Writes(group),
            false if steps.contains(&RequestStep::Timestamp) => Lane::LockingReads(group),
            false => Lane::Reads(group),
        })
    }

    /// Publishes the signals of this node. Those of one topic that wait together become one.
    pub async fn send_signals(self: Rc<Self>) {
        loop {
            self.has_unsent.notified().await;
            for topic in self.unsent.take() {
                let _ = self.call(&[b"PUBLISH", self.channel.as_bytes(), &topic]).await;
            }
        }
    }

    /// Delivers the signals of all nodes.
    pub async fn receive_signals(self: Rc<Self>) {
        loop {
            let subscribe = |link: &Link| link.send(command(&[b"SUBSCRIBE", self.channel.as_bytes()]));
            if let Ok(mut link) = self.links.connect().inspect(subscribe)
                && let Ok(Ok(_)) = link.receive(None).await
            {
                self.signals.deliver_all();
                while let Ok(Ok(message)) = link.receive(None).await {
                    message.last().inspect(|topic| self.signals.deliver(topic));
                }
            }
            tokio::time::sleep(RESUBSCRIBE_PAUSE).await;
        }
    }
}

fn keys_of(step: &RequestStep) -> [Option<&Vec<u8>>; 2] {
    match step {
        RequestStep::Read(range) | RequestStep::Expect(range, _) => [Some(&range.key), None],
        RequestStep::Write { key, .. } | RequestStep::Append { key, .. } => [Some(key), None],
        RequestStep::Move(range, to) => [Some(&range.key), Some(to)],
        RequestStep::Timestamp | RequestStep::ExpectTime(_) => [None; 2],
    }
}

/// The size of the expected records. A command has only their fingerprints.
fn expected_bytes(steps: &[RequestStep]) -> usize {
    let records = steps
        .iter()
        .flat_map(|step| if let RequestStep::Expect(_, records) = step { &records[..] } else { &[] });
    records.map(|(name, value)| name.len() + value.len()).sum()
}

impl Host for CoreHost {
    fn execute<'a>(&'a self, steps: &'a [RequestStep]) -> Boxed<'a, Result<Vec<Vec<Record>>, Error>> {
        Box::pin(async move {
            let writes = steps.iter().any(RequestStep::writes);
            let command = command(&[b"PINION", b"RECORDS", encode(steps).as_operation().bytes()]);
            // Besides the command, the caller holds its steps in up to two forms.
            let mut memory = self.pool.overdraw(3 * command.len() + expected_bytes(steps))?;
            memory.charge(CALLER_BYTES);
            let lane = self.lane_of(steps, writes).unwrap_or_default();
            decode(self.links.call(lane, command, (!writes).then(|| self.pool.charge(0))).await, writes)
        })
    }

    fn check_room(&self) -> Result<(), Error> {
        const WHY: &str =
            "the disk is nearly full, and the rest is reserved for deletions. Delete data, or add disk space";
        if self.cluster_view.is_short_of_space() { Err(Error::Unavailable(WHY.to_owned())) } else { Ok(()) }
    }

    fn pool(&self) -> Pool {
        self.pool.clone()
    }

    fn turns(&self) -> Turns {
        self.turns.clone()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the host of a gateway")]
    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
    }

    fn random(&self) -> [u8; 16] {
        let unused = &mut *self.random.borrow_mut();
        if unused.is_empty() {
            unused.resize(RANDOM_VALUES, [0; 16]);
            getrandom(unused.as_flattened_mut(), GetRandomFlags::empty())
                .expect("the kernel gave random bytes at the start");
        }
        unused.pop().expect("it was just filled")
    }

    fn sleep(&self, millis: u64) -> Boxed<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(millis)))
    }

    fn signal(&self, topic: &[u8]) {
        let mut unsent = self.unsent.borrow_mut();
        if unsent.len() < TOPICS_MAX {
            unsent.insert(topic.to_vec());
            self.has_unsent.notify_one();
        }
    }

    fn signals(&self) -> &Signals {
        &self.signals
    }

    fn group_of(&self, key: &[u8]) -> Option<u64> {
        self.cluster_view.catalog()?.owner_of(Key::new(key).slot().0).map(|(group, _)| group.into())
    }
}
