//! Records: the ordered values that gateways store.
//!
//! The records of a key are element rows of the system database, with one fixed generation and no
//! metadata row. So flushes, key counts, expiry and the garbage collector do not see them, and hand-overs and
//! backups treat them like all rows.

use pinion_lsm::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use super::{Argument, Operation, Piece, Sequence};
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Key, Keyspace, Malformed, ReplyError, SYSTEM_DATABASE};

/// No command has this timestamp, so no transaction takes the generation for its own new one.
const GENERATION: Timestamp = Timestamp(1);
/// The error for an expectation that has failed.
pub const CONFLICT: &str = "CONFLICT the records have changed";

operations! {
    family 14;

    /// Executes steps that write nothing. Replies with one bulk for each [`RecordStep::Read`] and [`RecordStep::Timestamp`],
    /// which [`decode`] takes.
    read 1 ReadRecords { steps: Sequence<'a, RecordStep<'a>> } => read_records;
    /// The same for any steps.
    write 2 WriteRecords { steps: Sequence<'a, RecordStep<'a>> } => write_records;
}

impl Operation<'_> {
    /// Whether it is an operation on records.
    #[must_use]
    pub fn is_on_records(&self) -> bool {
        self.0[0] == FAMILY
    }

    /// Whether it reads records and asks for a timestamp. Only a session has one for it.
    #[must_use]
    pub fn is_stamped_read(&self) -> bool {
        let steps = (self.is_on_records() && !self.writes())
            .then(|| Sequence::<RecordStep<'_>>::take(&mut &self.0[2..]));
        matches!(steps, Some(Ok(steps)) if steps.iter().any(|step| step.is_stamped()))
    }
}

/// A name and its value.
pub type Record = (Vec<u8>, Vec<u8>);

/// Consecutive records of one key.
#[derive(Clone, Copy, Debug)]
pub struct Range<'a> {
    /// The key.
    pub key: Key<'a>,
    /// The first name.
    pub from: &'a [u8],
    /// The name after the last one.
    pub to: Option<&'a [u8]>,
    /// Whether it is read from its end.
    pub is_reverse: bool,
    /// It ends after this many records.
    pub count_max: u64,
    /// It ends after the record with which its names and values reach this size.
    pub bytes_max: u64,
}

/// A part of an operation. It sees the writes of those before it.
#[derive(Clone, Copy, Debug)]
pub enum RecordStep<'a> {
    /// Returns the records of a range.
    Read(Range<'a>),
    /// Fails the operation with [`CONFLICT`], unless the records of a range have this [`fingerprint`].
    Expect(Range<'a>, u128),
    /// The same, unless expiry time has reached this Unix time in milliseconds.
    ExpectTime(u64),
    /// Writes a record under a key and a name, or deletes it.
    Write(Key<'a>, &'a [u8], Option<&'a [u8]>),
    /// Returns one record whose name is the operation's timestamp, inverted and big endian.
    Timestamp,
    /// Writes a record whose name ends with those 8 bytes.
    Append(Key<'a>, &'a [u8], &'a [u8]),
    /// Moves the records of a range to another key. Fails with [`CONFLICT`] if they reach a limit of the range.
    Move(Range<'a>, Key<'a>),
}

impl RecordStep<'_> {
    const fn is_stamped(&self) -> bool {
        matches!(self, Self::Timestamp | Self::Append(..))
    }
}

impl<'a> Argument<'a> for Range<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        ((self.key, (self.from, self.to)), (self.is_reverse, (self.count_max, self.bytes_max))).put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let ((key, (from, to)), (is_reverse, (count_max, bytes_max))) = Argument::take(input)?;
        Ok(Self { key, from, to, is_reverse, count_max, bytes_max })
    }

    fn skip(input: &mut &'a [u8]) -> Result<(), Malformed> {
        <((Key<'_>, (&[u8], Option<&[u8]>)), (bool, (u64, u64)))>::skip(input)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        (self.key, (self.from, self.to)).visit(each);
    }
}

impl<'a> Argument<'a> for RecordStep<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Read(range) => (0_u8, range).put(out),
            Self::Expect(range, sum) => ((1_u8, range), (sum as u64, (sum >> 64) as u64)).put(out),
            Self::Write(key, name, value) => ((2_u8, key), (name, value)).put(out),
            Self::ExpectTime(unix_ms) => (3_u8, unix_ms).put(out),
            Self::Timestamp => 4_u8.put(out),
            Self::Append(key, name, value) => ((5_u8, key), (name, value)).put(out),
            Self::Move(range, to) => (6_u8, (range, to)).put(out),
        }
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        match u8::take(input)? {
            0 => Range::take(input).map(Self::Read),
            1 => <(Range<'_>, (u64, u64))>::take(input)
                .map(|(range, (low, high))| Self::Expect(range, u128::from(high) << 64 | u128::from(low))),
            2 => Argument::take(input).map(|(key, (name, value))| Self::Write(key, name, value)),
            3 => u64::take(input).map(Self::ExpectTime),
            4 => Ok(Self::Timestamp),
            5 => Argument::take(input).map(|(key, (name, value))| Self::Append(key, name, value)),
            6 => Argument::take(input).map(|(range, to)| Self::Move(range, to)),
            _ => Err(Malformed),
        }
    }

    // It does not hash the keys of the frequent steps.
    fn skip(input: &mut &'a [u8]) -> Result<(), Malformed> {
        match input.first() {
            Some(0) => <(u8, Range<'_>)>::skip(input),
            Some(1) => <((u8, Range<'_>), (u64, u64))>::skip(input),
            Some(2) => <((u8, Key<'_>), (&[u8], Option<&[u8]>))>::skip(input),
            Some(5) => <((u8, Key<'_>), (&[u8], &[u8]))>::skip(input),
            _ => Self::take(input).map(drop),
        }
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        match *self {
            Self::Read(range) | Self::Expect(range, _) => range.visit(each),
            Self::ExpectTime(unix_ms) => unix_ms.visit(each),
            Self::Timestamp => 0_u8.visit(each),
            Self::Append(key, name, value) => (key, (name, value)).visit(each),
            Self::Move(range, to) => (range, to).visit(each),
            Self::Write(key, name, value) => (key, (name, value)).visit(each),
        }
    }
}

/// The XXH3-128 of some records, as a reply encodes them.
pub fn fingerprint<'r>(records: impl IntoIterator<Item = (&'r [u8], &'r [u8])>) -> u128 {
    let mut hasher = Xxh3::new();
    for bytes in records.into_iter().flat_map(<[&[u8]; 2]>::from) {
        hasher.update(&(bytes.len() as u32).to_le_bytes());
        hasher.update(bytes);
    }
    hasher.digest128()
}

/// The names and values in the reply to a [`RecordStep::Read`].
pub fn decode(mut reply: &[u8]) -> Result<Vec<Record>, Malformed> {
    let mut records = Vec::new();
    while !reply.is_empty() {
        let (name, value): (&[u8], &[u8]) = Argument::take(&mut reply)?;
        records.push((name.to_vec(), value.to_vec()));
    }
    Ok(records)
}

/// The encoded records of a range.
async fn read(tx: &mut Tx, range: Range<'_>) -> Done<Vec<u8>> {
    let Range { key, from, to, is_reverse, count_max, bytes_max } = range;
    let elements = &tx.elements(key, GENERATION);
    let (mut records, mut count, mut bytes) = (Vec::new(), 0, 0);
    if count_max > 0 && bytes_max > 0 && to.and_then(|to| to.strip_suffix(&[0])) == Some(from) {
        tx.element(elements, from).await?.inspect(|value| (from, &value[..]).put(&mut records));
        return tx.reserve(records.len()).map(|()| records);
    }
    let mut scan = tx.scan_range(elements, from, to, is_reverse)?;
    let each = &mut |tx: &mut Tx, name: &[u8], value: &[u8]| {
        (count, bytes) = (count + 1, bytes + (name.len() + value.len()) as u64);
        (name, value).put(&mut records);
        tx.reserve(name.len() + value.len())?;
        if records.len() > tx.limits().reply_value_bytes_max {
            return Err(Stop::Limit(ReplyError::AnswerTooLong));
        }
        Ok(count < count_max && bytes < bytes_max)
    };
    if count_max > 0 && bytes_max > 0 {
        Box::pin(scan.visit(tx, each)).await?;
    }
    Ok(records)
}

async fn move_records(tx: &mut Tx, range: Range<'_>, to: Key<'_>) -> Done {
    let records = decode(&read(tx, range).await?).expect("they were just encoded");
    let bytes: usize = records.iter().map(|(name, value)| name.len() + value.len()).sum();
    if records.len() as u64 >= range.count_max || bytes as u64 >= range.bytes_max {
        return Err(Stop::failure(CONFLICT));
    }
    let (source, target) = (tx.elements(range.key, GENERATION), tx.elements(to, GENERATION));
    for (name, value) in records {
        tx.pace().await?;
        tx.delete_element(&source, &name)?;
        tx.put_element(&target, &name, value)?;
    }
    Ok(())
}

async fn execute(tx: &mut Tx, steps: Sequence<'_, RecordStep<'_>>, may_write: bool) -> Done {
    let selected = tx.select(Keyspace::of_database(SYSTEM_DATABASE));
    let (results, is_stamped) = steps.iter().fold((0, false), |(results, is_stamped), step| {
        (
            results + u32::from(matches!(step, RecordStep::Read(_) | RecordStep::Timestamp)),
            is_stamped || step.is_stamped(),
        )
    });
    tx.reply(Part::Array(results))?;
    let at = if is_stamped { tx.own_timestamp().await? } else { Timestamp::ZERO };
    let stamp = &(!at.0).to_be_bytes()[..];
    for step in steps.iter() {
        tx.pace().await?;
        match step {
            RecordStep::Read(range) => {
                let records = read(tx, range).await?;
                tx.reply(Part::Bulk(&records))?;
            }
            RecordStep::Expect(range, sum) => {
                if xxhash_rust::xxh3::xxh3_128(&read(tx, range).await?) != sum {
                    return Err(Stop::failure(CONFLICT));
                }
            }
            RecordStep::ExpectTime(unix_ms) => {
                let env = &tx.context().env;
                if env.time_ms.saturating_sub_signed(env.time_shift_ms) < unix_ms {
                    return Err(Stop::failure(CONFLICT));
                }
            }
            RecordStep::Timestamp => {
                let mut record = Vec::new();
                (stamp, &b""[..]).put(&mut record);
                tx.reply(Part::Bulk(&record))?;
            }
            RecordStep::Write(..) | RecordStep::Append(..) | RecordStep::Move(..) if !may_write => {
                return Err(ReplyError::ReadOnly.into());
            }
            RecordStep::Append(key, name, value) => {
                tx.put_element(&tx.elements(key, GENERATION), &[name, stamp].concat(), value.to_vec())?
            }
            RecordStep::Move(range, to) => move_records(tx, range, to).await?,
            RecordStep::Write(key, name, Some(value)) => {
                tx.put_element(&tx.elements(key, GENERATION), name, value.to_vec())?
            }
            RecordStep::Write(key, name, None) => tx.delete_element(&tx.elements(key, GENERATION), name)?,
        }
    }
    tx.select(selected);
    Ok(())
}

// Boxed, so that the future of every other operation stays small.
async fn read_records(tx: &mut Tx, ReadRecords { steps }: ReadRecords<'_>) -> Done {
    Box::pin(execute(tx, steps, false)).await
}

async fn write_records(tx: &mut Tx, WriteRecords { steps }: WriteRecords<'_>) -> Done {
    Box::pin(execute(tx, steps, true)).await
}
