//! Resolves the host names of other nodes with the system's resolver.
//!
//! A lookup can block for many seconds, so a core never calls the C library itself. It asks the
//! [`Resolver`], which runs the lookup on a thread, and then waits for a descriptor on its ring.
//!
//! | invariant | why |
//! |---|---|
//! | a name has at most one lookup in progress, for all cores | a dead name server must not pile up threads |
//! | a result is reused for [`REUSE`] only | a node that comes back at another address is found |
//! | the previous addresses stay in use until a lookup succeeds | a DNS outage must not partition a running cluster |
#![expect(clippy::disallowed_methods, reason = "this is the host: it reads the clock")]

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use pinion_protocol::endpoint::HostName;
use rustix::event::{EventfdFlags, eventfd};

/// Cores reconnect independently. Those that do so within this time share one lookup.
const REUSE: Duration = Duration::from_millis(500);
/// Addresses of one name that are used, at most.
const ADDRESSES_MAX: usize = 8;
/// Names that a resolver remembers, at most.
const NAMES_MAX: usize = 64;

/// Looks up `name`, and blocks meanwhile. Returns at least one address, IPv4 first.
///
/// # Errors
/// When the name has no address, or no name server answers.
pub fn lookup(name: &HostName) -> io::Result<Vec<IpAddr>> {
    let mut addresses: Vec<IpAddr> = (name.as_str(), 0).to_socket_addrs()?.map(|found| found.ip()).collect();
    // The configuration allows plaintext peers on localhost because it is loopback.
    addresses.retain(|address| address.is_loopback() || !name.is_localhost());
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    if addresses.is_empty() { Err(io::Error::other("it has no usable address")) } else { Ok(addresses) }
}

type Find = dyn Fn(&HostName) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// Runs lookups in the background. Clones share their lookups.
#[derive(Clone)]
pub struct Resolver {
    find: Arc<Find>,
    /// The latest lookup of each name.
    lookups: Arc<Mutex<BTreeMap<HostName, Arc<Lookup>>>>,
}

/// One lookup. Its descriptor becomes readable when it has finished, and stays so.
pub(super) struct Lookup {
    finished: OwnedFd,
    /// The addresses of the lookup before this one.
    known: Vec<IpAddr>,
    outcome: OnceLock<Outcome>,
}

#[derive(Clone)]
struct Outcome {
    addresses: Vec<IpAddr>,
    has_failed: bool,
    at: Instant,
}

impl Lookup {
    /// The addresses to try while the lookup is in progress.
    pub fn meanwhile(&self) -> &[IpAddr] {
        if self.outcome.get().is_none() { &self.known } else { &[] }
    }

    /// The addresses found. Empty until the lookup has finished, and if the name never resolved.
    pub fn addresses(&self) -> &[IpAddr] {
        self.outcome.get().map_or(&[], |outcome| &outcome.addresses)
    }
}

impl AsFd for Lookup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.finished.as_fd()
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::with(lookup)
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    /// A resolver that calls `find` in place of [`lookup`].
    pub fn with(find: impl Fn(&HostName) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self { find: Arc::new(find), lookups: Arc::default() }
    }

    /// Starts a lookup on a thread on `cpus`, or returns one that is in progress or has just finished.
    pub(super) fn begin(&self, name: &HostName, cpus: &[usize]) -> io::Result<Arc<Lookup>> {
        let mut lookups = self.lookups.lock().unwrap_or_else(PoisonError::into_inner);
        let before = match lookups.get(name).map(|lookup| (lookup, lookup.outcome.get())) {
            None => None,
            Some((_, Some(outcome))) if outcome.at.elapsed() >= REUSE => Some(outcome.clone()),
            Some((lookup, _)) => return Ok(lookup.clone()),
        };
        if before.is_none() && lookups.len() >= NAMES_MAX {
            lookups.retain(|_, lookup| lookup.outcome.get().is_none());
            if lookups.len() >= NAMES_MAX {
                return Err(io::Error::other("too many lookups are in progress"));
            }
        }
        let known = before.as_ref().map(|outcome| outcome.addresses.clone()).unwrap_or_default();
        let lookup = Arc::new(Lookup {
            finished: eventfd(0, EventfdFlags::CLOEXEC)?,
            known,
            outcome: OnceLock::new(),
        });
        let (find, shared, host, cpus) = (self.find.clone(), lookup.clone(), name.clone(), cpus.to_vec());
        std::thread::Builder::new().name("pinion-resolve".into()).spawn(move || {
            // Without spare CPUs, the thread shares the CPU of the core that asked.
            let _ = affinity::set_thread_affinity(cpus);
            shared.outcome.get_or_init(|| outcome_of(&host, find(&host), before));
            rustix::io::write(&shared.finished, &1_u64.to_ne_bytes()).expect("an eventfd accepts one write");
        })?;
        lookups.insert(name.clone(), lookup.clone());
        Ok(lookup)
    }
}

/// Combines a result with the one before, and logs what changed.
fn outcome_of(name: &HostName, found: io::Result<Vec<IpAddr>>, before: Option<Outcome>) -> Outcome {
    let (known, had_failed) = before.map(|it| (it.addresses, it.has_failed)).unwrap_or_default();
    match &found {
        Ok(addresses) if had_failed || *addresses != known => {
            tracing::info!("{name} resolves to {addresses:?}")
        }
        Err(cause) if !had_failed => {
            tracing::warn!("cannot resolve {name}: {cause}. Retrying; check the name in --nodes and in DNS");
        }
        _ => {}
    }
    Outcome { has_failed: found.is_err(), addresses: found.unwrap_or(known), at: Instant::now() }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    fn awaited(lookup: &Lookup) -> Vec<IpAddr> {
        poll(&mut [PollFd::new(lookup, PollFlags::IN)], None).unwrap();
        lookup.addresses().to_vec()
    }

    #[test]
    fn lookups_are_shared_then_repeated_and_survive_an_outage() {
        let (answer, answers) = channel();
        let answers = Mutex::new(answers);
        let resolver = Resolver::with(move |_| answers.lock().unwrap().recv().unwrap());
        let name: HostName = "db1".parse().unwrap();
        let [old, new] = [1, 2].map(|last| vec![IpAddr::from([10, 0, 0, last])]);
        let outage = || Err(io::Error::other("no answer"));
        let mut known: &[IpAddr] = &[];
        for (found, expected) in
            [(outage(), &[][..]), (Ok(old.clone()), &old), (outage(), &old), (Ok(new.clone()), &new)]
        {
            let lookup = resolver.begin(&name, &[]).unwrap();
            assert!(lookup.outcome.get().is_none(), "an old result was reused");
            assert!(Arc::ptr_eq(&lookup, &resolver.clone().begin(&name, &[]).unwrap()));
            assert_eq!(lookup.meanwhile(), std::mem::replace(&mut known, expected));
            answer.send(found).unwrap();
            assert_eq!(awaited(&lookup), expected);
            std::thread::sleep(REUSE);
        }
    }

    #[test]
    fn localhost_is_loopback() {
        let found = lookup(&"localhost".parse().unwrap()).unwrap();
        assert_eq!(found[0], IpAddr::from([127, 0, 0, 1]));
    }
}
