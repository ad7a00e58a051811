//! What the clients of a model have sent and seen. The value of a key is the set of windows that have written it.

use crate::set::Set;

pub const KEYS_MAX: usize = 4;
pub const WINDOWS_MAX: usize = 4;

/// The keys of a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Access {
    pub keys: Set,
    /// The keys that are written. The others are only read.
    pub writes: Set,
}

/// The client of one window, and what has really happened to that window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Client {
    pub status: Status,
    /// The windows that were answered before this one was sent.
    pub follows: Set,
    /// The places to which a read or a transaction has still to send its request.
    pub unsent: Set,
    /// The value of each key at the time when the window took effect there.
    pub seen: [Option<Set>; KEYS_MAX],
    /// Whether it has taken effect twice on one key.
    pub is_repeated: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Status {
    #[default]
    Idle,
    Sent,
    Answered,
    /// The origin was told that the window did not run, so it would send it again.
    Refused,
    Unknown,
}

pub type Clients = [Client; WINDOWS_MAX];

impl Access {
    /// Reads and writes the keys with these letters. Key `a` is key 0.
    pub fn of(reads: &str, writes: &str) -> Self {
        let set = |letters: &str| Set::of(letters.bytes().map(|letter| usize::from(letter - b'a')));
        Self { keys: set(reads).or(set(writes)), writes: set(writes) }
    }

    pub const fn or(self, other: Self) -> Self {
        Self { keys: self.keys.or(other.keys), writes: self.writes.or(other.writes) }
    }

    pub const fn within(self, keys: Set) -> Self {
        Self { keys: self.keys.and(keys), writes: self.writes.and(keys) }
    }

    pub const fn conflicts(self, other: Self) -> bool {
        !self.writes.and(other.keys).or(other.writes.and(self.keys)).is_empty()
    }
}

impl Client {
    /// A client gets one reply.
    pub fn reply(&mut self, status: Status) {
        if self.status == Status::Sent {
            self.status = status;
        }
    }
}

pub fn answered(clients: &Clients) -> Set {
    Set::of(0..WINDOWS_MAX).filter(|window| clients[window].status == Status::Answered)
}

pub fn send(clients: &mut Clients, window: usize) {
    (clients[window].follows, clients[window].status) = (answered(clients), Status::Sent);
}

/// Whether one serial order of `windows` explains what they have seen, and agrees with real time.
pub fn is_ordered(clients: &Clients, windows: Set, writers: impl Fn(usize) -> Set) -> bool {
    let mut earlier = clients.map(|client| client.follows);
    for window in windows.iter() {
        for (key, seen) in clients[window].seen.into_iter().enumerate() {
            let Some(seen) = seen else { continue };
            earlier[window] = earlier[window].or(seen);
            for missed in writers(key).without(window).iter().filter(|it| !seen.has(*it)) {
                earlier[missed] = earlier[missed].with(window);
            }
        }
    }
    let mut left = windows;
    while let Some(first) = left.iter().find(|window| earlier[*window].and(left).is_empty()) {
        left = left.without(first);
    }
    left.is_empty()
}
