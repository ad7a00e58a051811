//! What whoever supervises the process (systemd) is told: that it serves, that it reloads, that it stops.
//!
//! The protocol is one datagram a message, to the socket that the variable `NOTIFY_SOCKET` names (see `sd_notify(3)`).

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The supervisor, if there is one.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(Option<OsString>);

impl Supervisor {
    /// The one that the environment names.
    #[must_use]
    pub fn of_environment() -> Self {
        Self(std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()))
    }

    pub(crate) const fn is_present(&self) -> bool {
        self.0.is_some()
    }

    /// The server takes clients.
    pub fn ready(&self, status: &str) {
        self.tell(&format!("READY=1\nSTATUS={status}"));
    }

    /// The server was asked to stop.
    pub fn stopping(&self) {
        self.tell("STOPPING=1\nSTATUS=answering what is in flight");
    }

    /// A supervisor that does not listen will notice by itself: the log says why.
    fn tell(&self, message: &str) {
        if let Some(name) = &self.0
            && let Err(cause) = send(name.as_bytes(), message.replace('\0', "").as_bytes())
        {
            tracing::warn!("cannot notify the supervisor at {}: {cause}", name.display());
        }
    }
}

fn send(name: &[u8], message: &[u8]) -> io::Result<()> {
    let address = match name.split_first() {
        // A name that is no path begins with a zero byte, which is written so.
        Some((b'@', rest)) => SocketAddr::from_abstract_name(rest)?,
        _ => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_supervisor_is_told_at_a_path_and_at_a_name_without_one() {
        let path = std::env::temp_dir().join(format!("pinion-supervisor-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).expect("a directory for the test");
        let path = path.join("socket");
        let name = format!("pinion-supervisor-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a short name");
        let sockets = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path)),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&abstract_name)),
        ];
        for (name, socket) in sockets {
            let (socket, supervisor) = (socket.expect("it can be bound"), Supervisor(Some(name)));
            supervisor.ready("on 127.0.0.1:1");
            supervisor.stopping();
            let mut message = [0; 100];
            let got = socket.recv(&mut message).expect("it was told");
            assert_eq!(&message[..got], b"READY=1\nSTATUS=on 127.0.0.1:1");
            let got = socket.recv(&mut message).expect("it was told");
            assert!(message[..got].starts_with(b"STOPPING=1\n"));
        }
        Supervisor::default().ready("nobody listens");
        let _ = std::fs::remove_dir_all(path.parent().expect("it has one"));
    }
}
