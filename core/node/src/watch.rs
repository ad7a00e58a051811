//! The thread that started the cores: it waits for a signal, or for a core to end, and ends the others. Now and then it
//! reads what the system says about the process.

use pinion_mesh::blocking_job::BlockingJob;
use pinion_metrics::logging::NODE;
use pinion_metrics::vitals::{Figures, READ_MILLIS, Vitals};
use pinion_runtime::Exit;
use pinion_runtime::linux::Cores;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tracing::warn;

use super::{NodeError, Reload, Supervisor};
use crate::signal::{Asked, StopSignals};

/// The vitals are read this often, and whenever something else happens.
const LOOK: Timespec = Timespec { tv_sec: 0, tv_nsec: (READ_MILLIS * 1_000_000) as i64 };

/// Reads what the system says about this process. What cannot be read stays as it was.
fn look_at(vitals: &Vitals) {
    let read = |name| std::fs::read_to_string(name);
    if let (Ok(status), Ok(stat)) = (read("/proc/self/status"), read("/proc/self/stat")) {
        vitals.set(Figures::of_proc(&status, &stat));
    }
}

/// Waits until all cores have ended, carries out what they cannot, and says what they tell meanwhile. The first signal asks them to stop; a second one
/// does not wait for them. SIGHUP reads the configuration again. It calls `upkeep` whenever it reads the vitals.
///
/// # Errors
/// When a core ended because it must not go on, or was not waited for.
pub(super) fn watch(
    signals: &StopSignals,
    cores: Cores,
    vitals: &Vitals,
    reload: &mut Reload<'_>,
    say: &mut dyn FnMut(&str),
    upkeep: &mut dyn FnMut(),
) -> Result<(), NodeError> {
    let (mut asked, mut ended) = (false, 0);
    while ended < cores.count() {
        let mut polled = [
            PollFd::new(signals, PollFlags::IN),
            PollFd::new(cores.ended(), PollFlags::IN),
            PollFd::new(cores.siblings().blocking_job_bell(), PollFlags::IN),
        ];
        match poll(&mut polled, Some(&LOOK)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => {
                return Err(NodeError::System { what: "cannot wait for signals", cause: errno.into() });
            }
        }
        look_at(vitals);
        upkeep();
        reload.follow();
        cores.siblings().carry_out_blocking_jobs(&mut |blocking_job| {
            let answer = reload.carry_out(&blocking_job);
            if matches!(blocking_job, BlockingJob::LoadUsers | BlockingJob::SetConfig(_)) {
                cores.siblings().let_look();
            }
            answer
        });
        let signal = signals.next();
        if signal == Some(Asked::Reload) {
            match reload.reload() {
                Ok(line) => say(&line),
                Err(line) => warn!(target: NODE, "{line}"),
            }
            cores.siblings().let_look();
        }
        if signal == Some(Asked::Stop) {
            if asked {
                return Err(NodeError::Hurried);
            }
            asked = true;
            say("stopping: finishing the requests in flight first");
            Supervisor::of_environment().stopping();
            cores.stop();
        }
        // A core that ended ends the node.
        let just_ended = cores.take_ended();
        ended += just_ended;
        if just_ended > 0 && !asked {
            cores.stop();
        }
    }
    let poisoned: Vec<String> = cores
        .join()
        .into_iter()
        .filter_map(|exit| match exit {
            Exit::Stopped => None,
            Exit::Poisoned(reason) => Some(reason),
        })
        .collect();
    if poisoned.is_empty() { Ok(()) } else { Err(NodeError::Poisoned(poisoned.join("; "))) }
}
