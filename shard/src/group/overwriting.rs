//! Decides when a write may replace the previous version of its row in the pool.
//!
//! | reader of old versions | protection |
//! |---|---|
//! | a pipelined read, which reads inside an applied entry | nothing is overwritten while a read waits |
//! | a view or a cursor | the tree overwrites no version that one can see |
//! | a read between the slices of a large write | such a write overwrites nothing |
//! | a replica read | only leaders overwrite, and a replica refuses a vouch that is older than its history |
//! | a backup, whose pin arrives after its cut | the lock of the cut keeps all versions so far |
//! | the same after a leader change or a restart | a leader keeps the versions from before its term |

use pinion_io::planted;
use pinion_state::limits::APPLY_COMMANDS_MAX;
use pinion_state::{Halt, Replies};

use super::Group;

impl Group {
    /// Executes some committed commands. Returns whether more can be executed at once.
    #[inline]
    pub fn run_apply(&mut self, discards_history: bool, out: &mut dyn Replies) -> Result<bool, Halt> {
        let (leads, apply) = (self.leads_ready(), &mut self.machine.apply);
        let has_no_reader = self.waiting.is_empty();
        apply.allow_overwriting(discards_history && leads && has_no_reader);
        self.machine.discards_history = discards_history;
        let result = apply.run_dyn(APPLY_COMMANDS_MAX, out);
        if !leads && !planted::is("earlier-term-overwritten") {
            apply.tree().keep_versions();
        }
        result
    }
}
