//! The sessions of the console: their tokens, limits and expiry.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use pinion_command::acl::{Hash, Users};
use pinion_mesh::publish::Published;
use rustix::rand::{GetRandomFlags, getrandom};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::Refusal;
use super::commands::Batch;
use super::link::{Link, REPLY_BYTES_MAX};

/// The number of sessions of a node.
const SESSIONS_MAX: usize = 16;
/// A session ends after this time without a request.
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// A session ends this long after its login.
const AGE_MAX: Duration = Duration::from_secs(12 * 3_600);

/// The user and the password with which a session was started.
pub(super) struct Login {
    user: String,
    password: Hash,
}

impl Login {
    pub(super) fn new(user: &str, password: &str) -> Self {
        Self { user: user.to_owned(), password: Hash::of(password.as_bytes()) }
    }
}

/// The sessions of a node.
pub(super) struct Sessions {
    /// By the hash of the token, so that the time of a lookup reveals nothing about a token.
    entries: Mutex<BTreeMap<[u8; 32], Entry>>,
    users: Published<Users>,
}

struct Entry {
    login: Login,
    started: Instant,
    used: Instant,
    session: Session,
}

impl Sessions {
    pub(super) fn new(users: Published<Users>) -> Self {
        Self { entries: Mutex::default(), users }
    }

    /// Whether the user is enabled and has this password now.
    pub(super) fn admits(&self, login: &Login) -> bool {
        self.users
            .newest()
            .get(login.user.as_bytes())
            .is_some_and(|user| user.is_protected_by(&login.password))
    }

    /// Adds a session and returns its token. If the table is full, the user with the most sessions loses the
    /// least recently used one. Repeated logins of one user therefore do not displace the other users.
    pub(super) fn insert(&self, login: Login, link: Link) -> io::Result<String> {
        let mut random = [0; 16];
        let filled = getrandom(&mut random, GetRandomFlags::empty())?;
        assert_eq!(filled, random.len(), "short requests are filled whole");
        let token = format!("{:032x}", u128::from_ne_bytes(random));
        let (now, session) = (Instant::now(), Session(Arc::new(Some(link).into())));
        let mut entries = self.live();
        entries.insert(hash(token.as_bytes()), Entry { login, started: now, used: now, session });
        if entries.len() > SESSIONS_MAX {
            let count = |user: &str| entries.values().filter(|entry| entry.login.user == user).count();
            let evicted =
                entries.iter().max_by_key(|(_, entry)| (count(&entry.login.user), now - entry.used));
            let evicted = *evicted.expect("the table is full").0;
            entries.remove(&evicted);
        }
        Ok(token)
    }

    pub(super) fn find(&self, token: &[u8]) -> Result<Session, Refusal> {
        let mut entries = self.live();
        let entry = entries.get_mut(&hash(token)).ok_or_else(ended)?;
        entry.used = Instant::now();
        Ok(entry.session.clone())
    }

    pub(super) fn remove(&self, token: &[u8]) {
        self.live().remove(&hash(token));
    }

    pub(super) fn expire(&self) {
        drop(self.live());
    }

    /// The table, after the sessions that have ended were removed.
    fn live(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Entry>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, entry| {
            let is_broken = entry.session.0.try_lock().is_ok_and(|link| link.is_none());
            let is_recent = entry.used.elapsed() < IDLE_MAX && entry.started.elapsed() < AGE_MAX;
            !is_broken && is_recent && self.admits(&entry.login)
        });
        entries
    }
}

fn hash(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

fn ended() -> Refusal {
    Refusal::new(StatusCode::UNAUTHORIZED, "the session has ended: log in again")
}

/// An authenticated connection, or `None` after it has failed.
#[derive(Clone)]
pub(super) struct Session(Arc<tokio::sync::Mutex<Option<Link>>>);

impl Session {
    /// Runs commands, after those of earlier requests, and returns their replies.
    pub(super) async fn run(self, batch: Batch) -> Result<Vec<u8>, Refusal> {
        let mut slot = self.0.lock_owned().await;
        // The task reads all replies even if the browser leaves, so that the next request gets its own.
        let task = tokio::spawn(async move {
            let mut link = slot.take().ok_or_else(ended)?;
            let replies = link.exchange(&batch).await.map_err(|cause| match cause.kind() {
                ErrorKind::TimedOut => {
                    let message =
                        "the node did not reply in time, and may still run the command: log in again";
                    Refusal::new(StatusCode::GATEWAY_TIMEOUT, message)
                }
                _ => ended(),
            })?;
            *slot = Some(link);
            replies.ok_or_else(|| {
                let message = format!("the reply exceeds {} MiB: use a Redis client", REPLY_BYTES_MAX >> 20);
                Refusal(StatusCode::BAD_GATEWAY, message)
            })
        });
        task.await.unwrap_or_else(|_| Err(ended()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_and_old_sessions_end() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _entered = runtime.enter();
        let minute = Duration::from_secs(60);
        for (idle, age, stays) in [
            (IDLE_MAX - minute, AGE_MAX - minute, true),
            (IDLE_MAX, IDLE_MAX, false),
            (minute, AGE_MAX, false),
        ] {
            let sessions = Sessions::new(Published::new(Users::new(Some(b"secret"))));
            let (ours, _theirs) = std::os::unix::net::UnixStream::pair().unwrap();
            let token = sessions.insert(Login::new("default", "secret"), Link::new(ours).unwrap()).unwrap();
            for entry in sessions.live().values_mut() {
                entry.used -= idle;
                entry.started -= age;
            }
            assert_eq!(sessions.find(token.as_bytes()).is_ok(), stays, "idle {idle:?}, age {age:?}");
        }
    }
}
