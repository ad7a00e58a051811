//! The simulator: the public items of the internal crate in `tools/sim`.

pub use pinion_simulator::{
    Counts, EVERY_KIND, Opener, Opening, Plan, RealNode, Report, changes_ranges, run, workload_of,
};

/// The command line of `pinion-sim`.
pub mod arguments {
    pub use pinion_simulator::arguments::{Arguments, Command, Seeds};
}

/// The seeds that once failed.
pub mod broken {
    pub use pinion_simulator::broken::seeds;
}

/// Runs many cluster seeds, and shrinks a failure.
pub mod campaign {
    pub use pinion_simulator::campaign::{Clusters, Outcome, run_all, shrink};
}

/// Linearizability checkers.
pub mod linear {
    pub use pinion_simulator::linear::{Act, Increment, Operation, check_counter, check_register};
}

/// Clusters of whole nodes.
pub mod nodes {
    pub use pinion_simulator::nodes::{draw, run};
}

/// A client that checks its own keys.
pub mod session {
    pub use pinion_simulator::session::{
        Histories, Mix, Moment, SHARED_KEYS, Session, command, number_of, tells_damage,
    };
}

/// Transactional workloads and their checkers.
pub mod workload {
    pub use pinion_simulator::workload::{Call, Kind, Workload, is_io_error};
}
