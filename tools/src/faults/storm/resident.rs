//! Samples the resident memory of the running server, as the kernel reports it.

use std::time::Duration;

use super::Server;

/// Time between two looks.
pub const EVERY: Duration = Duration::from_millis(100);

/// How the processes of servers are called.
const SERVERS: [&str; 3] = ["pinion", "redis-server", "valkey-server"];

/// The resident memory of a process of this machine.
pub struct Resident {
    process_id: Option<u64>,
    /// The most that was seen, in bytes.
    pub most: u64,
}

impl Resident {
    /// That of `server`, if its process is to be seen from here.
    pub fn of(server: &Server) -> Self {
        // Seen from another container, another process may have the number that the server tells.
        let seen = |id: &u64| server.address.ip().is_loopback() && is_server(*id);
        Self { process_id: server.process_id.filter(seen), most: 0 }
    }

    /// Looks now.
    pub fn look(&mut self) -> Option<u64> {
        let bytes = bytes(self.process_id?)?;
        self.most = self.most.max(bytes);
        Some(bytes)
    }
}

fn is_server(process_id: u64) -> bool {
    let name = std::fs::read_to_string(format!("/proc/{process_id}/comm")).unwrap_or_default();
    SERVERS.iter().any(|server| name.starts_with(server))
}

fn bytes(process_id: u64) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_a_process_is_read_from_the_kernel() {
        // This program begins with the same letters as the server.
        let mut server = Server {
            address: ([127, 0, 0, 1], 1).into(),
            process_id: Some(u64::from(std::process::id())),
            memory_bytes: None,
            clients: 0,
            clients_max: None,
        };
        let mut resident = Resident::of(&server);
        assert!(resident.look().is_some() && resident.most > 0);
        server.address = ([192, 0, 2, 1], 1).into();
        assert_eq!(Resident::of(&server).look(), None, "it runs elsewhere");
    }
}
