//! Lets reads without locks pass the gate. They never wait for a lock, but learn which keys have one.

use pinion_io::planted;
use pinion_state::operation::transaction::Peek;
use pinion_state::operation::{Encode, Sequence};
use pinion_state::{Key, Prepared, Read, Replies, Reply, ReplyError, ReplyTo};

use super::{Claim, KeySet, Stage};
use crate::group::{After, Group, Moment};

impl Claim {
    /// Whether a read must not use the applied rows of its keys. A transaction that has logged nothing here
    /// has not committed. A held batch may serve a blocked client.
    const fn hides_rows(&self) -> bool {
        match self.stage {
            Stage::Logged { .. } => self.owner.is_some(),
            Stage::Held { .. } => !self.is_shared,
            Stage::Requested(_) | Stage::Granted { .. } | Stage::Aside(_) => false,
        }
    }
}

impl Group {
    pub(super) fn peek(
        &mut self,
        peek: Peek<'_>,
        (read, to): (&Prepared<'_>, ReplyTo),
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        self.admit(moment, time_ms, out);
        if !self.gate.is_restored {
            return out.reply(to, Reply::Error(ReplyError::TryAgain));
        }
        let claims = self.gate.claims.iter().filter(|claim| claim.hides_rows()).map(|claim| &claim.keys);
        let hidden = Vec::from_iter(claims.chain(self.gate.intended_keys()));
        if hidden.is_empty() || planted::is("peek-passes-lock") {
            return self.read_now(read, to, After::Nothing, moment, time_ms, out);
        }
        let keys = (0..).zip(peek.keys.iter().map(|key| KeySet::One(Key::new(key).position().0)));
        let locked = keys.filter(|(_, key)| hidden.iter().any(|keys| keys.overlaps(key)));
        let [packed, buffer] = &mut <[Vec<u8>; 2]>::default();
        let marked = Peek { locked: Sequence::pack(locked.map(|(index, _)| index), packed), ..peek }.encode();
        let marked = Read::Operation { operation: marked.as_operation() };
        let mut marked = self.machine.apply.prepare(marked.in_database(read.database(), buffer));
        marked.expect_epoch(read.epoch);
        self.read_now(&marked, to, After::Nothing, moment, time_ms, out);
    }
}
