//! The control socket of the proxy.
//!
//! A request is one line: `status`, `hold`, or a mode with the flags of `pinionctl proxy mode`. The
//! response is `+` or `-`, then text. Before its response to `hold`, the proxy sends a byte once it
//! holds all requests and has drained the queue, and waits for a byte in return.

use std::fs::Permissions;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::locks::Claim;
use super::saved::Saved;
use super::switch::{self, Change, HOLD_MAX};
use super::{Mode, Proxy};

const SOCKET: &str = "control.sock";
const HOLDING: u8 = b'.';

fn send(dir: &Path, request: &str) -> Result<UnixStream, String> {
    let sent = UnixStream::connect(dir.join(SOCKET))
        .and_then(|mut socket| socket.write_all(format!("{request}\n").as_bytes()).map(|()| socket));
    sent.map_err(|error| {
        format!("no proxy answers in {}: {error}. Pass the --dir that it runs with", dir.display())
    })
}

/// Sends a request to the proxy that runs in `dir`.
pub fn ask(dir: &Path, request: &str) -> Result<String, String> {
    let mut response = String::new();
    let _ = send(dir, request)?.read_to_string(&mut response);
    match response.split_at_checked(1) {
        Some(("+", text)) => Ok(text.to_owned()),
        Some(("-", text)) => Err(text.to_owned()),
        _ => Err(format!("the proxy in {} stopped before it answered", dir.display())),
    }
}

/// Runs `read` while the proxy in `dir` holds all requests and its secondary has every write. Returns
/// `None` if the proxy could not do that for long enough.
pub fn while_held<T>(dir: &Path, read: impl FnOnce() -> T) -> Result<Option<T>, String> {
    let (mut socket, mut byte) = (send(dir, "hold")?, [0]);
    if socket.read_exact(&mut byte).is_err() || byte != [HOLDING] {
        return Ok(None);
    }
    let result = read();
    let released = socket.write_all(&byte).and_then(|()| socket.read_exact(&mut byte));
    Ok((released.is_ok() && byte == *b"+").then_some(result))
}

pub struct Control {
    listener: UnixListener,
    /// A change of the mode holds the mutex.
    saved: Mutex<Saved>,
}

impl Control {
    /// Listens in the directory that `saved` has locked.
    pub fn open(dir: &Path, saved: Saved) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot use {}: {error}. Pass another --dir", dir.display());
        let socket = dir.join(SOCKET);
        let _ = std::fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket).map_err(failed)?;
        std::fs::set_permissions(&socket, Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Self { listener, saved: Mutex::new(saved) })
    }

    /// Answers requests, forever.
    pub fn serve(&self, proxy: &Proxy) {
        std::thread::scope(|scope| {
            for socket in self.listener.incoming() {
                let Ok(socket) = socket else {
                    std::thread::sleep(HOLD_MAX);
                    continue;
                };
                let _ = std::thread::Builder::new().spawn_scoped(scope, move || self.answer(proxy, &socket));
            }
        });
    }

    fn answer(&self, proxy: &Proxy, mut socket: &UnixStream) -> io::Result<()> {
        let mut line = String::new();
        socket.set_read_timeout(Some(5 * HOLD_MAX))?;
        BufReader::new(socket.take(256)).read_line(&mut line)?;
        let response = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["status"] => Ok(status(proxy)),
            ["hold"] => hold(proxy, socket).map(|()| String::new()).ok_or_else(String::new),
            [mode, seconds, overwrite, force]
                if let (Ok(to), Ok(seconds)) = (Mode::from_str(mode, false), seconds.parse::<u32>()) =>
            {
                let deadline = Instant::now() + Duration::from_secs(seconds.into());
                let change = Change { to, deadline, overwrite: overwrite == "true", force: force == "true" };
                let saved =
                    self.saved.try_lock().map_err(|_| "another change of the mode is running".to_owned());
                saved.and_then(|saved| switch::run(proxy, &saved, &change))
            }
            _ => Err("the proxy does not know this request. Use the same version of pinionctl".to_owned()),
        };
        socket.write_all(response.map_or_else(|why| format!("-{why}"), |text| format!("+{text}")).as_bytes())
    }
}

fn hold(proxy: &Proxy, mut socket: &UnixStream) -> Option<()> {
    let deadline = Instant::now() + HOLD_MAX;
    proxy.mirror.state().is_in_sync().then_some(())?;
    let _gate = proxy.gate.acquire_until(Claim::exclusive(), Some(deadline))?;
    switch::drain(proxy, deadline).then_some(())?;
    socket.set_read_timeout(Some(deadline.checked_duration_since(Instant::now())?)).ok()?;
    socket.write_all(&[HOLDING]).and_then(|()| socket.read_exact(&mut [0])).ok()
}

fn status(proxy: &Proxy) -> String {
    let state = proxy.mirror.state();
    format!(
        "mode: {}\nprimary: {}\nsecondary: {}, {}\nclients: {}\n{}",
        state.mode,
        proxy.primary(state.mode).address,
        proxy.secondary(state.mode).address,
        state.summary(),
        proxy.clients.load(Ordering::Relaxed),
        state.report()
    )
}
