//! Rounds with the optimistic transactions that gateways send as `PINION RECORDS`.

use pinion_protocol::resp::reply::Value;
use pinion_state::Key;
use pinion_state::operation::record::{self, Range, ReadRecords, Record, RecordStep, WriteRecords};
use pinion_state::operation::{Encode as _, Sequence};

use crate::mixed::client::{Client, Outcome, World};

/// A key, and all its records.
pub(super) type Fact = (String, Vec<Record>);

const fn all_of(key: Key<'_>) -> Range<'_> {
    Range { key, from: b"", to: None, is_reverse: false, count_max: 16, bytes_max: 1 << 20 }
}

struct Gateway(Client);

impl Gateway {
    fn connect(world: &World) -> Outcome<Self> {
        Ok(Self(world.connect_gateway()?.accepting(&["CONFLICT"])))
    }

    fn send(&mut self, steps: &[RecordStep<'_>]) {
        let writes = steps.iter().any(|step| {
            matches!(step, RecordStep::Write(..) | RecordStep::Append(..) | RecordStep::Move(..))
        });
        let mut packed = Vec::new();
        let steps = Sequence::pack(steps.iter().copied(), &mut packed);
        let operation = if writes { WriteRecords { steps }.encode() } else { ReadRecords { steps }.encode() };
        self.0.send_words(&[b"PINION", b"RECORDS", operation.as_operation().bytes()]);
    }

    /// The records that all steps have read, or `None` after a conflict.
    async fn reply(&mut self) -> Outcome<Option<Vec<Record>>> {
        let decode = |read: &Value| match read {
            Value::Bulk(Some(bytes)) => record::decode(bytes).ok(),
            _ => None,
        };
        let reads: Option<Vec<_>> = match self.0.value().await? {
            Value::Error(_) => return Ok(None),
            Value::Array(reads) => reads.iter().map(decode).collect(),
            _ => None,
        };
        reads.map(|reads| Some(reads.concat())).ok_or_else(|| self.0.violation("wrong reply: not records"))
    }

    /// Executes steps that must not conflict, and that read `N` records.
    async fn call<const N: usize>(&mut self, steps: &[RecordStep<'_>]) -> Outcome<[Record; N]> {
        self.send(steps);
        let records = self.reply().await?.ok_or_else(|| self.0.violation("a conflict without a rival"))?;
        records.try_into().map_err(|records| self.0.violation(&format!("wrong records: {records:?}")))
    }
}

/// Two gateways each claim one of two keys, if both are empty. Exactly one must succeed. Its claim then moves.
pub(super) async fn transactions(world: &World, round: u64) -> Outcome {
    let tag = if world.draw(..3) == 0 { format!("{{{round}}}") } else { round.to_string() };
    let names = ["left", "right", "moved"].map(|name| format!("{name}:{tag}"));
    let keys = names.each_ref().map(|name| Key::new(name.as_bytes()));
    let [left, right, moved] = keys.map(all_of);
    let (mut gateways, empty) =
        ([Gateway::connect(world)?, Gateway::connect(world)?], record::fingerprint([]));
    for (gateway, key) in gateways.iter_mut().zip(keys) {
        let claim = RecordStep::Write(key, b"claim", Some(tag.as_bytes()));
        gateway.send(&[RecordStep::Expect(left, empty), RecordStep::Expect(right, empty), claim]);
        world.pause(4).await;
    }
    let [first, second] = &mut gateways;
    let claimed = match (first.reply().await?, second.reply().await?) {
        (Some(_), None) => left,
        (None, Some(_)) => right,
        both => return Err(first.0.violation(&format!("not exactly one claim has committed: {both:?}"))),
    };
    world.pause(300).await;
    let [(read_at, _), claim] =
        first.call(&[RecordStep::Timestamp, RecordStep::Read(left), RecordStep::Read(right)]).await?;
    let unchanged = RecordStep::Expect(claimed, record::fingerprint([(&claim.0[..], &claim.1[..])]));
    let steps = [
        unchanged,
        RecordStep::Move(claimed, moved.key),
        RecordStep::Append(moved.key, b"log", b""),
        RecordStep::Timestamp,
    ];
    let [(moved_at, _)] = second.call(&steps).await?;
    // The timestamps are inverted.
    if moved_at >= read_at {
        return Err(second.0.violation("a write has a lower timestamp than an earlier read"));
    }
    let records =
        vec![(b"claim".to_vec(), tag.into_bytes()), ([&b"log"[..], &moved_at].concat(), Vec::new())];
    let facts = Vec::from_iter(names.into_iter().zip([Vec::new(), Vec::new(), records]));
    world.scene().models.facts.records.extend_from_slice(&facts);
    check(world, &facts).await
}

/// Reads the records of some keys through one gateway.
pub(super) async fn check(world: &World, facts: &[Fact]) -> Outcome {
    let mut gateway = Gateway::connect(world)?;
    facts.iter().for_each(|(key, _)| gateway.send(&[RecordStep::Read(all_of(Key::new(key.as_bytes())))]));
    for (_, expected) in facts {
        let records = gateway.reply().await?;
        if records.as_ref() != Some(expected) {
            return Err(gateway.0.violation(&format!("wrong records: {records:?} instead of {expected:?}")));
        }
    }
    Ok(())
}
