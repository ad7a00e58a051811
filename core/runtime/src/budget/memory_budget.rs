//! Divides a server's memory into budgets. Every byte that the server may use belongs to one
//! budget, and the budgets add up to the total.
//!
//! A budget never grows. When it is full, the server applies backpressure (it stops reading from a
//! socket) or returns a retryable error. A request or reply that is too large for its budget uses
//! an overdraft of up to [`OVERDRAFT_BYTES_MAX`].
//!
//! Budgets belong to the node. Cores reserve in chunks the memory that can be idle on one core
//! while another needs it ([`Budget`]). The rest is divided once.

mod overdraft;
mod pool;
mod pressure;
mod reservation;
mod shares;
mod sync;
mod transit;

#[cfg(test)]
mod model;

use std::fmt;

pub use overdraft::{Loan, OVERDRAFT_BYTES_MAX};
pub use pool::Pool;
pub use pressure::{Pressure, Urgency};
pub use reservation::{Budget, Reservation};
pub use shares::{Claimant, Shares};
pub use transit::Transit;

/// Bytes of one receive buffer.
pub const RECEIVE_BUFFER_BYTES: u64 = 16 << 10;
/// Receive buffers of a core, at most.
const RECEIVE_BUFFERS_MAX: u64 = 512;
/// Receive buffers of a core, at least.
const RECEIVE_BUFFERS_MIN: u64 = 64;

/// Of the budget of send buffers, the part for replies between cores.
const TRANSIT_PART_OF: u64 = 4;

/// Of the memory, the part for TLS where it is spoken.
const TLS_PART_OF: u64 = 8;

/// Of the memory, the part for other nodes where there are any.
const NODES_PART_OF: u64 = 8;

/// The program and the heaps of its allocators need this much at any budget.
const PROGRAM_BYTES: u64 = 40 << 20;
/// Each core adds this much for its own heaps, and for the buffers of its flushes and disk reads.
const PROGRAM_BYTES_PER_CORE: u64 = 16 << 20;
/// Cores keep copies of their writes for retries, up to the size of the proposals. Beyond this much, they
/// count toward the tolerance of a tenth of the memory.
const COPIES_BYTES: u64 = 32 << 20;

/// What memory is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// Rows, and the cached blocks, indexes and filters of tables.
    Rows,
    /// Log records on their way to the disk.
    LogBuffers,
    /// Writes accepted and not yet applied.
    Proposals,
    /// Where the kernel puts what clients send.
    ReceiveBuffers,
    /// Commands that have not arrived whole.
    PartialCommands,
    /// Replies that clients have not taken.
    SendBuffers,
    /// Keys, records and sealed bytes of connections that speak TLS.
    Tls,
    /// Entries that other nodes lack, and what is on its way to them.
    Nodes,
    /// Everything else: the program, its stacks, the directories of tables, what the kernel keeps for us.
    Rest,
}

/// The budgets of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    cores: u64,
    lines: Vec<(Use, u64)>,
}

impl MemoryBudget {
    /// Divides `memory_bytes` among the uses of a server of `cores` cores.
    #[must_use]
    pub fn divide(memory_bytes: u64, cores: usize) -> Self {
        let cores = cores as u64;
        let part = |of: u64| memory_bytes / of / cores * cores;
        let buffers = part(16) / cores / RECEIVE_BUFFER_BYTES;
        let buffers = 1 << buffers.clamp(RECEIVE_BUFFERS_MIN, RECEIVE_BUFFERS_MAX).ilog2();
        let mut lines = vec![
            (Use::LogBuffers, part(32)),
            (Use::Proposals, part(16)),
            (Use::ReceiveBuffers, buffers * RECEIVE_BUFFER_BYTES * cores),
            (Use::PartialCommands, part(16)),
            (Use::SendBuffers, part(8)),
            (Use::Rest, part(16)),
        ];
        let used: u64 = lines.iter().map(|(_, bytes)| bytes).sum();
        lines.insert(0, (Use::Rows, memory_bytes - used));
        let memory_budget = Self { cores, lines };
        memory_budget.check(memory_bytes);
        memory_budget
    }

    /// Takes memory for TLS from that for rows.
    #[must_use]
    pub fn with_tls(self) -> Self {
        self.with(Use::Tls, TLS_PART_OF)
    }

    /// Takes memory for other nodes from that for rows.
    #[must_use]
    pub fn with_nodes(self) -> Self {
        self.with(Use::Nodes, NODES_PART_OF)
    }

    /// Reserves memory for the program's code and heaps, and for the copies of writes. If the unassigned rest is too small, it takes up to
    /// a third of the memory for rows. Call it last.
    #[must_use]
    pub fn with_program(mut self) -> Self {
        // A member keeps them in its memory for other nodes.
        let copies = self.bytes(Use::Proposals).min(COPIES_BYTES).saturating_sub(self.bytes(Use::Nodes));
        let missing = (PROGRAM_BYTES + self.cores * PROGRAM_BYTES_PER_CORE + copies)
            .saturating_sub(self.bytes(Use::Rest));
        let taken = missing.min(self.bytes(Use::Rows) / 3);
        for (line, bytes) in &mut self.lines {
            match line {
                Use::Rows => *bytes -= taken,
                Use::Rest => *bytes += taken,
                _ => {}
            }
        }
        self
    }

    fn with(mut self, line: Use, part_of: u64) -> Self {
        let memory_bytes: u64 = self.lines.iter().map(|(_, bytes)| bytes).sum();
        let bytes = memory_bytes / part_of / self.cores * self.cores;
        let rows = self.lines.iter_mut().find(|(line, _)| *line == Use::Rows).expect("it is there");
        rows.1 -= bytes;
        self.lines.push((line, bytes));
        self.check(memory_bytes);
        self
    }

    /// The memory that the cores reserve for TLS. The same amount again is for one turn's decrypted
    /// input.
    #[must_use]
    pub fn tls_memory(&self) -> Budget {
        match self.bytes(Use::Tls) / 2 {
            0 => Budget::fixed(0),
            bytes => Budget::shared(bytes, self.cores),
        }
    }

    /// Bytes for a use, of the whole server.
    #[must_use]
    pub fn bytes(&self, of: Use) -> u64 {
        self.lines.iter().find(|(line, _)| *line == of).map_or(0, |(_, bytes)| *bytes)
    }

    /// Bytes for a use, of one core.
    #[must_use]
    pub fn bytes_per_core(&self, of: Use) -> usize {
        usize::try_from(self.bytes(of) / self.cores).expect("memory is addressable")
    }

    /// The memory that cores reserve.
    #[must_use]
    pub fn budgets(&self) -> Budgets {
        let shared = |of| Budget::shared(self.bytes(of), self.cores);
        let transit_bytes = self.bytes(Use::SendBuffers) / TRANSIT_PART_OF;
        let rows = shared(Use::Rows);
        Budgets {
            row_shares: Shares::of(&rows, self.cores as usize),
            rows,
            proposals: shared(Use::Proposals).with_overdraft(),
            partial_commands: shared(Use::PartialCommands).with_overdraft(),
            send_buffers: Budget::shared(self.bytes(Use::SendBuffers) - transit_bytes, self.cores)
                .with_overdraft(),
            // The parts of one reply come from several cores, so this overdraft has no single holder.
            transit: Transit::new(transit_bytes + OVERDRAFT_BYTES_MAX as u64),
            pressure: Pressure::default(),
        }
    }

    /// Receive buffers of a core: a power of two.
    #[must_use]
    pub fn receive_buffers(&self) -> u16 {
        let buffers = self.bytes(Use::ReceiveBuffers) / self.cores / RECEIVE_BUFFER_BYTES;
        u16::try_from(buffers).expect("at most RECEIVE_BUFFERS_MAX")
    }

    /// The budgets add up to the total, and none is empty.
    fn check(&self, memory_bytes: u64) {
        assert_eq!(self.lines.iter().map(|(_, bytes)| bytes).sum::<u64>(), memory_bytes);
        assert!(self.lines.iter().all(|(_, bytes)| *bytes > 0));
        assert!(self.receive_buffers().is_power_of_two());
    }
}

/// The budgets that cores reserve in chunks.
#[derive(Clone, Debug)]
pub struct Budgets {
    /// The pool of rows and cached blocks.
    pub rows: Budget,
    /// Who has a right to how much of that.
    pub row_shares: Shares,
    /// Writes accepted and not yet applied.
    pub proposals: Budget,
    /// Commands that have not arrived whole.
    pub partial_commands: Budget,
    /// Replies that clients have not taken.
    pub send_buffers: Budget,
    /// Replies on their way from core to core.
    pub transit: Transit,
    /// Whether replies are refused for want of send buffers.
    pub pressure: Pressure,
}

impl Budgets {
    /// Budgets of `bytes` each for a single core, without a shared pool.
    #[must_use]
    pub fn fixed(bytes: u64) -> Self {
        let budget = Budget::fixed(bytes);
        Self {
            rows: budget.clone(),
            row_shares: Shares::of(&budget, 1),
            proposals: budget.clone(),
            partial_commands: budget.clone(),
            send_buffers: budget,
            transit: Transit::new(bytes),
            pressure: Pressure::default(),
        }
    }
}

/// One core's reservations of [`Budgets`].
#[derive(Debug)]
pub struct Reservations {
    /// See [`Budgets`].
    pub rows: Reservation,
    /// See [`Budgets`].
    pub proposals: Reservation,
    /// See [`Budgets`].
    pub partial_commands: Reservation,
}

impl Reservations {
    /// The floors of one core.
    #[must_use]
    pub fn of(budgets: &Budgets) -> Self {
        Self {
            rows: budgets.rows.reservation(),
            proposals: budgets.proposals.reservation(),
            partial_commands: budgets.partial_commands.reservation(),
        }
    }
}

impl fmt::Display for MemoryBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (line, bytes)) in self.lines.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            let name = match line {
                Use::Rows => "pool",
                Use::LogBuffers => "log buffers",
                Use::Proposals => "proposals",
                Use::ReceiveBuffers => "receive buffers",
                Use::PartialCommands => "partial commands",
                Use::SendBuffers => "send buffers",
                Use::Tls => "TLS",
                Use::Nodes => "other nodes",
                Use::Rest => "rest",
            };
            write!(f, "{comma}{name} {} MiB", bytes >> 20)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pinion_config::MEMORY_BYTES_PER_CORE_MIN;

    use super::*;

    #[test]
    fn a_small_budget_leaves_room_for_the_program() {
        for (mib, cores, rest_mib) in
            [(128, 1, 34), (256, 1, 70), (512, 1, 88), (512, 2, 104), (2048, 1, 128)]
        {
            let memory_budget = MemoryBudget::divide(mib << 20, cores).with_program();
            memory_budget.check(mib << 20);
            assert_eq!(memory_budget.bytes(Use::Rest).div_ceil(1 << 20), rest_mib, "{memory_budget}");
        }
        MemoryBudget::divide(96 << 20, 1).with_tls().with_nodes().with_program().check(96 << 20);
    }

    /// O1: the budgets add up to what was configured, whatever that is.
    #[test]
    fn budgets_add_up_for_every_size() {
        for cores in [1, 2, 3, 8, 64, 256] {
            let least = MEMORY_BYTES_PER_CORE_MIN * cores as u64;
            for memory_bytes in [least, least + 12_345, 4 << 30, 1 << 40] {
                if memory_bytes >= least {
                    let memory_budget = MemoryBudget::divide(memory_bytes, cores);
                    assert!(memory_budget.bytes(Use::Rows) > memory_bytes / 2, "{memory_budget}");
                    let memory_budget = memory_budget.with_tls();
                    assert!(memory_budget.bytes(Use::Rows) > memory_bytes / 8 * 3, "{memory_budget}");
                    // What is received in one turn is opened in it.
                    let received_bytes = memory_budget.bytes(Use::ReceiveBuffers);
                    assert!(memory_budget.bytes(Use::Tls) / 2 >= received_bytes, "{memory_budget}");
                    assert!(memory_budget.with_nodes().bytes(Use::Rows) > memory_bytes / 4);
                }
            }
        }
    }
}
