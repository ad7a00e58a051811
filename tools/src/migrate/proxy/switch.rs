//! Changes the mode of the proxy.

use std::time::{Duration, Instant};

use super::locks::Claim;
use super::mirror::{Entry, Phase, State};
use super::saved::Saved;
use super::{Mode, Proxy};
use crate::migrate::connection::Connection;
use crate::migrate::{handover, keyspace, progress};

/// The longest time that one attempt holds requests.
pub const HOLD_MAX: Duration = Duration::from_secs(1);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(4);

/// The arguments of `pinionctl proxy mode`.
pub struct Change {
    pub to: Mode,
    pub deadline: Instant,
    pub overwrite: bool,
    pub force: bool,
}

pub fn run(proxy: &Proxy, saved: &Saved, change: &Change) -> Result<String, String> {
    let (from, to) = (proxy.mirror.state().mode, change.to);
    let unchanged = |why: &str| format!("the mode is still {from}: {why}");
    let mut plan = Plan::new(proxy, from, change).map_err(|why| unchanged(&why))?;
    let continues = matches!(plan, Plan::Simple) && from.mirrors() && to.mirrors() && !change.overwrite;
    let primary_id = if to.mirrors() && !continues {
        let id = proxy.primary(to).connect().and_then(|mut primary| keyspace::run_id(&mut primary));
        id.map_err(|why| unchanged(&why))?
    } else {
        proxy.mirror.state().primary_id.clone()
    };
    loop {
        plan.wait_until_ready(proxy, change.deadline).map_err(|why| unchanged(&why))?;
        let held = Instant::now();
        let gate = proxy.gate.acquire_until(Claim::exclusive(), Some(held + HOLD_MAX));
        let obstacle = match (&mut plan, &gate) {
            // A primary that hangs never releases the gate, and must not prevent a forced change.
            (Plan::Force, _) | (Plan::Simple, Some(_)) => None,
            (_, None) => Some("a request is still running"),
            (Plan::Drain, _) => (!drain(proxy, held + HOLD_MAX)).then_some("the secondary is behind"),
            (Plan::TakeOver(old, new), _) => {
                (!handover::take_over(old, new, held + HOLD_MAX)?).then_some("the import is behind")
            }
        };
        let Some(obstacle) = obstacle else {
            saved.write(to, &primary_id).map_err(|why| unchanged(&why))?;
            proxy.mirror.update(|state| {
                match plan {
                    Plan::Drain if to.mirrors() => state.reset(Phase::Copied),
                    Plan::TakeOver(..) if to.mirrors() && !change.overwrite => state.reset(Phase::Copied),
                    _ if continues => {}
                    _ => state.reset(Phase::Unavailable),
                }
                (state.mode, state.primary_id) = (to, primary_id);
            });
            if matches!(plan, Plan::Force) {
                proxy.disconnect(from);
            }
            drop(gate);
            let outcome = format!("mode {to}; requests were held for {} ms", held.elapsed().as_millis());
            progress(&outcome);
            return Ok(outcome);
        };
        drop(gate);
        if Instant::now() >= change.deadline {
            return Err(unchanged(&format!("{obstacle}. Try again")));
        }
        std::thread::sleep(ATTEMPT_PAUSE);
    }
}

/// Returns whether the secondary equals the primary before the deadline. The caller holds the gate.
pub fn drain(proxy: &Proxy, deadline: Instant) -> bool {
    proxy.mirror.update(|state| state.push(Entry::Ping));
    proxy.mirror.wait_until(deadline, State::is_drained).is_drained()
}

/// What a change of the mode must do while it holds requests.
enum Plan {
    /// The primary stays.
    Simple,
    /// The primary changes, once the secondary has applied the queue.
    Drain,
    /// An import has kept Pinion in sync, and ends now. These are connections to both servers.
    TakeOver(Box<Connection>, Box<Connection>),
    Force,
}

impl Plan {
    /// Refuses a change that would lose data, unless the flags allow it.
    fn new(proxy: &Proxy, from: Mode, &Change { to, overwrite, force, .. }: &Change) -> Result<Self, String> {
        let swaps = from.is_new_primary() != to.is_new_primary();
        if swaps {
            proxy.primary(to).connect()?;
        }
        let state = proxy.mirror.state();
        if state.phase == Phase::Halted && if swaps { !force } else { to.mirrors() && !overwrite } {
            return Err(format!("secondary: {}", state.summary()));
        }
        drop(state);
        if from == Mode::OldOnly && to != from {
            let mut new = proxy.new.connect()?;
            if handover::import_state(&mut new)?.is_some() {
                return Ok(Self::TakeOver(proxy.old.connect()?.into(), new.into()));
            }
        }
        if swaps && !force && !from.mirrors() {
            let next = if from == Mode::OldOnly { Mode::DualWrite } else { Mode::NewPrimary };
            return Err(format!(
                "in mode {from}, the other server receives no writes. Change to {next} first"
            ));
        }
        if to.mirrors() && (!from.mirrors() || (swaps && force)) && !overwrite {
            let mut secondary = keyspace::connect(proxy.secondary(to))?;
            keyspace::require_distinct(&mut keyspace::connect(proxy.primary(to))?, &mut secondary)?;
            if !keyspace::databases(&mut secondary)?.is_empty() {
                return Err(format!(
                    "{} has keys. Pass --overwrite to replace them with those of {}, and to delete all others",
                    secondary.address,
                    proxy.primary(to).address
                ));
            }
        }
        Ok(match (swaps, force) {
            (false, _) => Self::Simple,
            (true, false) => Self::Drain,
            (true, true) => Self::Force,
        })
    }

    /// Waits until holding requests for a moment is likely to suffice.
    fn wait_until_ready(&mut self, proxy: &Proxy, deadline: Instant) -> Result<(), String> {
        match self {
            Self::Drain => {
                let state = proxy.mirror.wait_until(deadline, State::is_in_sync);
                if state.is_in_sync() { Ok(()) } else { Err(format!("secondary: {}", state.summary())) }
            }
            Self::TakeOver(_, new) => loop {
                match handover::import_state(new)? {
                    Some(state) if state == handover::FOLLOWING => return Ok(()),
                    Some(_) if Instant::now() < deadline => std::thread::sleep(HOLD_MAX / 20),
                    Some(_) => return Err("the import has not caught up".to_owned()),
                    None => return Err("the import has ended".to_owned()),
                }
            },
            Self::Simple | Self::Force => Ok(()),
        }
    }
}
