//! What one client has decided for the commands of all: CLIENT PAUSE, MONITOR.
//!
//! All cores share one value ([`pinion_mesh::publish`]). A core that changes it asks every core to
//! apply it, and only then replies. So idle cores wake up, and the new value applies to all later commands.

use std::collections::BTreeMap;

use pinion_io::Mono;

/// A CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    pub until: Mono,
    pub writes_only: bool,
}

/// The state of CLIENT PAUSE and MONITOR, which all cores share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The last pause, which may be over.
    pub pause: Option<Pause>,
    /// How many monitors each core has, of those that have any.
    pub monitors: BTreeMap<u16, usize>,
}

impl Traffic {
    /// The same with another pause. One that is not over is made stronger and longer, never weaker or shorter.
    pub fn paused(&self, more: Pause, now: Mono) -> Self {
        let pause = match self.pause.filter(|pause| now < pause.until) {
            Some(pause) => Pause {
                until: pause.until.max(more.until),
                writes_only: pause.writes_only && more.writes_only,
            },
            None => more,
        };
        Self { pause: Some(pause), ..self.clone() }
    }

    /// The same without a pause.
    pub fn going_on(&self) -> Self {
        Self { pause: None, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_becomes_stronger_and_longer_until_it_is_over() {
        let pause = |until, writes_only| Pause { until: Mono(until), writes_only };
        let first = Traffic::default().paused(pause(50, true), Mono(0));
        assert_eq!(first.paused(pause(20, false), Mono(10)).pause, Some(pause(50, false)));
        assert_eq!(first.paused(pause(80, true), Mono(10)).pause, Some(pause(80, true)));
        assert_eq!(first.paused(pause(60, true), Mono(50)).pause, Some(pause(60, true)));
        assert_eq!(first.going_on(), Traffic::default());
    }
}
