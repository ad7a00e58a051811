//! Translates between the requests of a gateway and the operations on records.

use pinion_gateway::store::{Error, Range, Record, RequestStep};
use pinion_state::Key;
use pinion_state::operation::record::{self, ReadRecords, WriteRecords};
use pinion_state::operation::{Encode, OperationBuf, Sequence};

/// The operation that executes some steps.
#[must_use]
pub fn encode(steps: &[RequestStep]) -> OperationBuf {
    fn range(Range { key, from, to, is_reverse, count_max, bytes_max }: &Range) -> record::Range<'_> {
        let (count_max, bytes_max) = ((*count_max).into(), (*bytes_max).into());
        record::Range {
            key: Key::new(key),
            from,
            to: to.as_deref(),
            is_reverse: *is_reverse,
            count_max,
            bytes_max,
        }
    }
    let encoded = steps.iter().map(|step| match step {
        RequestStep::Read(read) => record::RecordStep::Read(range(read)),
        RequestStep::Expect(read, records) => {
            let records = records.iter().map(|(name, value)| (&name[..], &value[..]));
            record::RecordStep::Expect(range(read), record::fingerprint(records))
        }
        RequestStep::ExpectTime(unix_ms) => record::RecordStep::ExpectTime(*unix_ms),
        RequestStep::Timestamp => record::RecordStep::Timestamp,
        RequestStep::Append { key, name, value } => record::RecordStep::Append(Key::new(key), name, value),
        RequestStep::Move(moved, to) => record::RecordStep::Move(range(moved), Key::new(to)),
        RequestStep::Write { key, name, value } => {
            record::RecordStep::Write(Key::new(key), name, value.as_deref())
        }
    });
    let (mut packed, writes) = (Vec::new(), steps.iter().any(RequestStep::writes));
    let steps = Sequence::pack(encoded, &mut packed);
    if writes { WriteRecords { steps }.encode() } else { ReadRecords { steps }.encode() }
}

/// What the strings of the reply to an operation mean, or its error.
///
/// # Errors
/// Why the request has failed.
pub fn decode(reply: Result<Vec<Vec<u8>>, String>, writes: bool) -> Result<Vec<Vec<Record>>, Error> {
    let in_doubt = |why: String| if writes { Error::Unknown(why) } else { Error::Unavailable(why) };
    let reads = reply.map_err(|why| match why.split(' ').next() {
        Some("CONFLICT") => Error::Conflict,
        Some("TOOLONG") => Error::TooLarge,
        Some("TRYAGAIN" | "OVERLOADED" | "CLUSTERDOWN" | "NOSPACE") => Error::Unavailable(why),
        _ => in_doubt(why),
    })?;
    reads
        .iter()
        .map(|read| record::decode(read).map_err(|_| in_doubt("the reply is malformed".to_owned())))
        .collect()
}
