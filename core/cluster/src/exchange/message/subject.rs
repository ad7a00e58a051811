//! The subjects of the questions between cores.

/// What one core asks of another about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Its stages, as text.
    Stages,
    /// Its counters.
    Counters,
    /// To forget its stages.
    ResetStages,
    /// To flush its dirty rows.
    Flush,
    /// Its counters, with those of every command.
    Tally,
    /// What its slow log keeps.
    SlowLog,
    /// To forget that.
    ResetSlowLog,
    /// Its slowest requests.
    Slowest,
    /// To forget them.
    ResetSlowest,
    /// All that it measured.
    Latency,
    /// To count from zero in INFO.
    ResetStatistics,
    /// What it refused to users.
    Denials,
    /// To forget that.
    ResetDenials,
    /// To look at what is published, which a core does before it is asked.
    Look,
    /// To look for what has expired.
    Reap,
    /// Not to.
    ReapNothing,
    /// The lines of its clients that a filter means.
    Clients,
    /// To end the connections that a filter means.
    Kill,
    /// To let a client wait no longer.
    Unblock,
    /// What took long.
    Spikes,
    /// To forget that.
    ResetSpikes,
    /// What its rows take and cost.
    Storage,
    /// How some of its replicas stand.
    Groups,
    /// To change a group.
    Group,
    /// To compact all its replicas fully.
    Compact,
    /// The locks in the groups that it leads.
    Locks,
    /// The history of its load.
    HeatMap,
    /// The plan of the scheduler, if it runs there.
    Plan,
}

impl Subject {
    pub(super) const fn decode(code: u8) -> Self {
        match code {
            0 => Self::Stages,
            1 => Self::Counters,
            2 => Self::ResetStages,
            3 => Self::Flush,
            4 => Self::Tally,
            5 => Self::SlowLog,
            6 => Self::ResetSlowLog,
            7 => Self::Slowest,
            8 => Self::ResetSlowest,
            9 => Self::Latency,
            10 => Self::ResetStatistics,
            11 => Self::Denials,
            12 => Self::ResetDenials,
            13 => Self::Look,
            14 => Self::Reap,
            15 => Self::ReapNothing,
            16 => Self::Clients,
            17 => Self::Kill,
            18 => Self::Unblock,
            19 => Self::Spikes,
            20 => Self::ResetSpikes,
            21 => Self::Storage,
            22 => Self::Groups,
            23 => Self::Group,
            24 => Self::Compact,
            25 => Self::Locks,
            26 => Self::HeatMap,
            27 => Self::Plan,
            _ => panic!("a sibling core asked an unknown question"),
        }
    }
}
