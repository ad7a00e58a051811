//! The map from slots to the nodes of a cluster. It is fetched at the start and after a redirect.

mod client;
mod route;
mod scan;
#[cfg(test)]
mod tests;

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use client::{Clients, Next};
use pinion_state::SLOT_COUNT;
pub use route::Routes;
pub use scan::Scans;

use super::LoadError;
use super::inquiry::Inquiry;
use super::options::{Options, Target};
use super::value::Value;

/// How long a node may take to tell of the cluster.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The slots of all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots {
    /// Those that own slots.
    pub nodes: Vec<SocketAddr>,
    /// By slot, the place of its owner among them; one that nobody owns is the first node's, which says so.
    pub owners: Vec<u16>,
}

impl Slots {
    /// Reads the answer to CLUSTER SLOTS that came from `asked`.
    fn read(answer: &Value, asked: SocketAddr) -> Result<Self, String> {
        let mut slots = Self { nodes: Vec::new(), owners: vec![0; usize::from(SLOT_COUNT)] };
        let ranges = answer.list().ok_or_else(|| format!("{answer:?} is no list of slots"))?;
        for range in ranges {
            let read = || -> Option<(usize, usize, Option<&str>, u16)> {
                let [first, last, owner, ..] = range.list()? else { return None };
                let [host, port, ..] = owner.list()? else { return None };
                let port = u16::try_from(port.number()?).ok()?;
                let (first, last) =
                    (usize::try_from(first.number()?).ok()?, usize::try_from(last.number()?).ok()?);
                (first <= last && last < slots.owners.len()).then_some((first, last, host.text(), port))
            };
            let (first, last, host, port) =
                read().ok_or_else(|| format!("{range:?} is no range of slots with its owner"))?;
            let node = address(host.unwrap_or_default(), port, asked)?;
            let place = slots.nodes.iter().position(|known| *known == node).unwrap_or_else(|| {
                slots.nodes.push(node);
                slots.nodes.len() - 1
            });
            slots.owners[first..=last].fill(place as u16);
        }
        if slots.nodes.is_empty() {
            return Err(
                "no node owns a slot; give the cluster its slots first (redis-cli --cluster create)".into()
            );
        }
        Ok(slots)
    }
}

/// The address of a node as it was told by `asked`: without a host, or with one that it does not know, it is the same.
fn address(host: &str, port: u16, asked: SocketAddr) -> Result<SocketAddr, String> {
    if host.is_empty() || host == "?" {
        return Ok(SocketAddr::new(asked.ip(), port));
    }
    // Nodes listen alike, so an address of the family that has worked is preferred.
    let found = (host, port).to_socket_addrs().into_iter().flatten();
    let found = found.min_by_key(|address| address.is_ipv4() != asked.is_ipv4());
    found.ok_or_else(|| format!("the cluster names {host}:{port}, which is no address here"))
}

/// Reads `HOST:PORT` of a redirection that came from `asked`.
///
/// # Errors
/// When it has no meaning.
pub fn redirected_to(text: &str, asked: SocketAddr) -> Result<SocketAddr, LoadError> {
    let split = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = split
        .ok_or_else(|| LoadError::Protocol(format!("a redirection to {text:?}, which is no address")))?;
    address(host, port, asked).map_err(LoadError::Options)
}

/// Asks a node for the slots.
fn ask_for_slots(inquiry: &mut Inquiry) -> Result<Slots, LoadError> {
    let answer = inquiry.ask(&["CLUSTER", "SLOTS"])?;
    if let Value::Error(text) = &answer {
        return Err(LoadError::Options(format!(
            "{} is not in cluster mode: {text}; leave --cluster out, or start the server with cluster-enabled yes",
            inquiry.address
        )));
    }
    Slots::read(&answer, inquiry.address).map_err(|e| LoadError::Options(format!("CLUSTER SLOTS: {e}")))
}

/// What all threads know of the cluster.
pub struct Topology {
    slots: Mutex<Arc<Slots>>,
    version: AtomicU64,
    /// The slots that the commands of the mix belong to.
    pub routes: Routes,
    greeting: Vec<Vec<u8>>,
}

impl Topology {
    /// Asks the server of `options` for the slots, and for the keys of each command.
    ///
    /// # Errors
    /// When it cannot be reached, is in no cluster, or does not know a command.
    pub fn ask(options: &Options) -> Result<Self, LoadError> {
        let Target::Tcp(address) = options.target()? else {
            return Err(LoadError::Options(
                "--cluster needs --address, and neither --socket nor --tls".into(),
            ));
        };
        let greeting = options.greeting();
        let mut inquiry = Inquiry::open(address, &greeting, ANSWER_MAX)?;
        let slots = ask_for_slots(&mut inquiry)?;
        let routes = Routes::ask(&options.mix()?, &mut inquiry)?;
        Ok(Self { slots: Mutex::new(Arc::new(slots)), version: AtomicU64::new(0), routes, greeting })
    }

    /// The newest slots.
    #[must_use]
    pub fn slots(&self) -> Arc<Slots> {
        self.slots.lock().expect("nobody panics with it").clone()
    }

    /// Rises with each answer.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Asks again whenever a thread sends the version that it found wrong, until all of them have ended. A node that does not
    /// answer is passed over: what is known goes on being used, and redirections are followed.
    pub fn refresh(&self, wrong: Receiver<u64>) {
        for version in wrong {
            if version < self.version() {
                continue;
            }
            let known = self.slots();
            let ask =
                |node: &SocketAddr| ask_for_slots(&mut Inquiry::open(*node, &self.greeting, ANSWER_MAX)?);
            if let Some(slots) = known.nodes.iter().find_map(|node| ask(node).ok()) {
                *self.slots.lock().expect("nobody panics with it") = Arc::new(slots);
                self.version.fetch_add(1, Ordering::Release);
            }
        }
    }
}

/// How a thread asks for a refresh.
pub type Wrong = Sender<u64>;
