//! Scatter-gather requests: replies that combine the replies of several groups or cores.

use std::rc::Rc;

use pinion_cluster::routing::route::Routes;
use pinion_command::transaction::{ReplyPlan, Watch};
use pinion_command::{CommandId, Verdict, encode};
use pinion_io::Mono;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_runtime::ConnId;
use pinion_state::limits::{PAGE_BYTES_MAX, READ_BYTES_MAX};
use pinion_state::{Read, Reply, ReplyError, ScanPosition, Slot, TypeFilter};

pub use super::report::Report;
use pinion_cluster::waiter::SequenceNumber;

use crate::connection::router::Committed;

/// How the parts become one reply.
#[derive(Debug)]
pub enum Shape {
    /// The error of a request depends on whether its key exists.
    Judge(Verdict),
    /// A page of SCAN. When the group's last page came, the cursor goes on with the next range.
    Scan {
        /// The position of the next range; 0 when this is the last one.
        next_range: u64,
    },
    /// The sum of the pages of DBSIZE.
    Count,
    /// The writes of an MSET.
    AllOk,
    /// Pages of KEYS, until every group's last one came.
    Keys { pattern: Vec<u8>, kind: TypeFilter },
    /// Pages of one slot: CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT.
    Slot {
        slot: Slot,
        /// How many keys, at most; `None`: they are counted.
        keys: Option<usize>,
    },
    /// Any key: RANDOMKEY.
    Random(Random),
    /// A report that combines the answers of all cores.
    Cores(Report),
    /// WATCH: the connection keeps what each group saw.
    Watch(Rc<Watch>),
    /// EXEC: the group's replies are merged with those of local commands.
    Exec(ReplyPlan),
}

/// What a read of many pages needs when ranges change.
#[derive(Debug)]
pub(crate) struct Paging {
    /// Its parts are places in these routes, and its pages carry their epochs.
    pub routes: Routes,
    /// The position at which it begins, if it has a single part.
    pub start: Option<u64>,
    pub since: Mono,
}

/// The options of a SCAN.
#[derive(Debug)]
pub struct ScanQuery {
    pub count: u32,
    pub pattern: Vec<u8>,
    pub kind: TypeFilter,
}

impl ScanQuery {
    /// The read at `position`, after `found` keys from earlier groups.
    pub fn page(&self, position: u64, found: usize) -> Read<'_> {
        let count = self.count.saturating_sub(found as u32).max(1);
        Read::Scan { cursor: position, count, pattern: &self.pattern, kind: self.kind }
    }
}

/// The candidates of RANDOMKEY: at most [`RANDOM_KEYS`] keys of each group, from a random position on.
#[derive(Debug)]
pub struct Random {
    /// The index of the result, modulo the number of candidates.
    pick: u64,
    parts: Vec<Found>,
}

#[derive(Clone, Debug, Default)]
struct Found {
    /// Whether the group is read from its start, because too few keys followed the position.
    wrapped: bool,
    /// The offsets of its keys in the pages.
    spans: Vec<(usize, usize)>,
}

const RANDOM_KEYS: u32 = 32;

impl Random {
    pub fn new(parts: usize, pick: u64) -> Self {
        Self { pick, parts: vec![Found::default(); parts] }
    }

    /// Takes the head of a page after its keys. Returns the cursor of the next page, if it needs one.
    fn page(&mut self, part: u32, cursor: u64, count: u32) -> Option<u64> {
        let found = &mut self.parts[part as usize];
        if cursor == 0 && !found.wrapped && count < RANDOM_KEYS {
            *found = Found { wrapped: true, spans: Vec::new() };
            return Some(0);
        }
        // Rows that have expired are no keys.
        (cursor != 0 && found.spans.is_empty()).then_some(cursor)
    }

    fn picked(&self) -> Option<(usize, usize)> {
        let spans = || self.parts.iter().flat_map(|found| &found.spans);
        let count = spans().count() as u64;
        let index = self.pick.checked_rem(count)?;
        spans().nth(index as usize).copied()
    }
}

/// A reply whose parts are arriving.
#[derive(Debug)]
pub struct Gathering {
    pub conn: ConnId,
    pub place: SequenceNumber,
    /// Lets a SCAN go on with the next group.
    pub(crate) query: Option<ScanQuery>,
    /// The EXEC that receives the reply, if this is an INFO inside MULTI.
    pub(crate) exec: Option<Box<Committed>>,
    /// Set if it is made of pages.
    pub(crate) paging: Option<Box<Paging>>,
    command: CommandId,
    shape: Shape,
    protocol: Protocol,
    missing: u32,
    sum: i64,
    error: Option<ReplyError>,
    cursor: u64,
    /// Keys of a SCAN page, or the answers of cores.
    pages: Vec<u8>,
    page_items: usize,
    answers: Vec<(u32, Vec<u8>)>,
}

/// What follows from a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    Whole,
    /// This part goes on with the page at this cursor.
    NextPage(u64),
}

impl Gathering {
    pub fn new(
        conn: ConnId,
        place: SequenceNumber,
        command: CommandId,
        protocol: Protocol,
        shape: Shape,
        parts: u32,
    ) -> Self {
        assert!(parts > 0, "a reply is put together from something");
        Self {
            conn,
            place,
            query: None,
            exec: None,
            paging: None,
            command,
            shape,
            protocol,
            missing: parts,
            sum: 0,
            error: None,
            cursor: 0,
            pages: Vec::new(),
            page_items: 0,
            answers: Vec::new(),
        }
    }

    pub fn held_bytes(&self) -> usize {
        match &self.shape {
            Shape::Cores(_) => self.answers.iter().map(|(_, bytes)| bytes.len()).sum(),
            _ => self.pages.len(),
        }
    }

    /// Whether its pages come with items behind them.
    pub const fn has_items(&self) -> bool {
        matches!(
            self.shape,
            Shape::Scan { .. } | Shape::Keys { .. } | Shape::Random(_) | Shape::Slot { keys: Some(_), .. }
        )
    }

    /// What is read of a group from `cursor` on, `rows` rows at most, if it goes on with pages.
    pub fn page(&self, cursor: u64, rows: u32) -> Read<'_> {
        match &self.shape {
            Shape::Keys { pattern, kind } => Read::Scan { cursor, count: rows, pattern, kind: *kind },
            Shape::Scan { .. } if let Some(query) = &self.query => query.page(cursor, self.page_items),
            Shape::Random(_) => random_page(cursor),
            Shape::Slot { slot, keys } => {
                let missing = keys.map_or(usize::MAX, |keys| keys.saturating_sub(self.page_items));
                let count = rows.min(u32::try_from(missing).unwrap_or(rows));
                Read::InSlot { slot: slot.0, cursor, count, keys: keys.is_some() }
            }
            _ => Read::DbSize { cursor, count: rows },
        }
    }

    /// Whether a group has refused one of its pages for their epoch.
    pub(crate) const fn is_displaced(&self) -> bool {
        self.paging.is_some() && matches!(self.error, Some(ReplyError::Moved { .. } | ReplyError::Locked))
    }

    /// Forgets all pages, and waits for so many parts anew.
    pub(crate) fn restart(&mut self, parts: u32) {
        (self.missing, self.sum, self.error, self.pages, self.page_items) = (parts, 0, None, Vec::new(), 0);
        if let (Shape::Random(random), Some(paging)) = (&mut self.shape, &self.paging) {
            *random = Random::new(paging.routes.groups().len(), random.pick);
        }
    }

    /// Sets where a SCAN goes on after the group that it reads next.
    pub(crate) const fn set_next_range(&mut self, position: u64) {
        if let Shape::Scan { next_range } = &mut self.shape {
            *next_range = position;
        }
    }

    /// The report that this is, with the answers of the cores in the order of the cores. `None`: there was no room for them.
    pub fn report(&mut self) -> Option<(Report, Vec<Vec<u8>>)> {
        let Shape::Cores(report) = &self.shape else { return None };
        if self.error.is_some() {
            return None;
        }
        self.answers.sort_by_key(|(part, _)| *part);
        let answers = std::mem::take(&mut self.answers);
        Some((report.clone(), answers.into_iter().map(|(_, bytes)| bytes).collect()))
    }

    /// Takes the answer of a core; `None`: there is no room for it, and the others are useless without.
    pub fn answer(&mut self, part: u32, bytes: Option<&[u8]>) -> Step {
        match bytes {
            Some(bytes) if self.error.is_none() => self.answers.push((part, bytes.to_vec())),
            _ => {
                self.error = Some(ReplyError::Overloaded);
                self.answers = Vec::new();
            }
        }
        self.part_is_there()
    }

    /// The command, if the reply is a translation of a single one, which need not be stored.
    pub(crate) const fn translated_command(&self) -> Option<CommandId> {
        match self.shape {
            Shape::Judge(_) | Shape::Exec(_) => Some(self.command),
            _ => None,
        }
    }

    /// The plan of its reply, if it is an EXEC.
    pub(crate) const fn plan(&mut self) -> Option<&mut ReplyPlan> {
        if let Shape::Exec(plan) = &mut self.shape { Some(plan) } else { None }
    }

    /// The bytes that the client receives, given those of that single reply.
    pub(crate) const fn translated_bytes(&self, bytes: usize) -> usize {
        match &self.shape {
            Shape::Exec(plan) => bytes + plan.local_bytes(),
            _ => 0,
        }
    }

    /// Takes that single reply. It must be called even if the client gets no reply.
    pub(crate) fn observe(&self, reply: Reply<'_>) {
        if let Shape::Exec(plan) = &self.shape {
            plan.observe(reply);
        }
    }

    /// Writes the translation of that single reply.
    pub(crate) fn translate(&self, reply: Reply<'_>, encoder: &mut Encoder<'_>) {
        match (&self.shape, reply) {
            (_, Reply::Error(_)) => encode(self.command, reply, encoder),
            (Shape::Judge(verdict), _) => verdict.encode_for_type(self.command, reply, encoder),
            (Shape::Exec(plan), _) => plan.encode(self.command, reply, encoder),
            _ => encoder.ok(),
        }
    }

    /// Takes a part that is one reply, or the head of one.
    pub fn part(&mut self, part: u32, reply: Reply<'_>) -> Step {
        if let Shape::Watch(watch) = &self.shape {
            watch.observe(part, reply);
        }
        match (reply, &mut self.shape) {
            (Reply::Error(error), _) => drop(self.error.get_or_insert(error)),
            (Reply::Page { cursor, count }, Shape::Count | Shape::Slot { keys: None, .. }) => {
                self.sum = self.sum.saturating_add(i64::from(count));
                if cursor != 0 {
                    return Step::NextPage(cursor);
                }
            }
            // After an error nothing more is asked for.
            (Reply::Page { cursor, .. }, Shape::Keys { .. }) if cursor != 0 && self.error.is_none() => {
                return Step::NextPage(cursor);
            }
            (Reply::Page { cursor, .. }, Shape::Slot { keys: Some(keys), .. })
                if cursor != 0 && self.error.is_none() && self.page_items < *keys =>
            {
                return Step::NextPage(cursor);
            }
            (Reply::Page { cursor, count }, Shape::Random(random)) if self.error.is_none() => {
                if let Some(next) = random.page(part, cursor, count) {
                    return Step::NextPage(next);
                }
            }
            (Reply::Page { cursor, .. }, Shape::Scan { next_range }) => {
                self.cursor = if cursor == 0 { *next_range } else { cursor };
                // With exactly enough keys, the remaining groups may be empty and the scan complete.
                let has_room =
                    self.query.as_ref().is_some_and(|query| self.page_items <= query.count as usize);
                if cursor == 0 && self.cursor != 0 && has_room && self.pages.len() < PAGE_BYTES_MAX {
                    return Step::NextPage(self.cursor);
                }
            }
            _ => {}
        }
        self.part_is_there()
    }

    /// Takes the next element of a part that is an array or a page.
    pub fn element(&mut self, part: u32, reply: Reply<'_>) {
        match &mut self.shape {
            Shape::Random(random) => {
                let found = &mut random.parts[part as usize];
                let at = self.pages.len();
                encode(self.command, reply, &mut Encoder::new(&mut self.pages, self.protocol));
                found.spans.push((at, self.pages.len()));
            }
            // Keys that share a place come together.
            Shape::Slot { keys: Some(keys), .. } if self.page_items >= *keys => {}
            _ => {
                encode(self.command, reply, &mut Encoder::new(&mut self.pages, self.protocol));
                self.page_items += 1;
            }
        }
    }

    fn part_is_there(&mut self) -> Step {
        self.missing = self.missing.checked_sub(1).expect("no more parts come than were asked for");
        if self.missing == 0 { Step::Whole } else { Step::Wait }
    }

    pub fn encode(&self, encoder: &mut Encoder<'_>) {
        if let Some(error) = self.error {
            // No retry helps a reply that is too long by itself.
            let is_too_long = error == ReplyError::Overloaded && self.held_bytes() > READ_BYTES_MAX;
            let error = if is_too_long { ReplyError::AnswerTooLong } else { error };
            return encode(self.command, Reply::Error(error), encoder);
        }
        match &self.shape {
            Shape::Count | Shape::Slot { keys: None, .. } => encoder.integer(self.sum),
            Shape::AllOk | Shape::Cores(_) | Shape::Watch(_) => encoder.ok(),
            Shape::Judge(_) | Shape::Exec(_) => unreachable!("its reply is translated"),
            Shape::Random(random) => match random.picked() {
                Some((at, end)) => encoder.raw(&self.pages[at..end]),
                None => encoder.null(),
            },
            Shape::Keys { .. } | Shape::Slot { .. } => {
                encoder.array(self.page_items);
                encoder.raw(&self.pages);
            }
            Shape::Scan { .. } => {
                encoder.array(2);
                encoder.bulk(ScanPosition(self.cursor).cursor().to_string().as_bytes());
                encoder.array(self.page_items);
                encoder.raw(&self.pages);
            }
        }
    }
}

/// What RANDOMKEY reads of a group from a place on.
pub const fn random_page(cursor: u64) -> Read<'static> {
    Read::Scan { cursor, count: RANDOM_KEYS, pattern: b"", kind: TypeFilter::Any }
}

/// All gatherings of a core.
#[derive(Default)]
pub struct Gatherings(slab::Slab<Gathering>);

impl Gatherings {
    pub fn insert(&mut self, gathering: Gathering) -> u32 {
        self.0.insert(gathering) as u32
    }

    pub fn get_mut(&mut self, slot: u32) -> &mut Gathering {
        &mut self.0[slot as usize]
    }

    pub fn remove(&mut self, slot: u32) -> Gathering {
        self.0.remove(slot as usize)
    }

    /// The bytes that the gatherings of one connection hold, or else all of them.
    pub(crate) fn held_bytes(&self, conn: Option<ConnId>) -> usize {
        self.0
            .iter()
            .filter(|(_, it)| conn.is_none_or(|conn| it.conn == conn))
            .map(|(_, it)| it.held_bytes())
            .sum()
    }

    pub(crate) fn bytes_in(&self, slot: u32) -> usize {
        self.0.get(slot as usize).map_or(0, Gathering::held_bytes)
    }

    /// The read of many pages that holds the most.
    pub(crate) fn largest(&self) -> Option<u32> {
        let paging = self.0.iter().filter(|(_, it)| it.paging.is_some());
        paging.max_by_key(|(_, it)| it.held_bytes()).map(|(slot, _)| slot as u32)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use pinion_command::lookup;

    use super::*;

    fn gathering(shape: Shape, parts: u32) -> Gathering {
        let command = lookup(b"get").expect("it is in the table");
        Gathering::new(
            ConnId { slot: 0, generation: 0 },
            SequenceNumber(0),
            command,
            Protocol::Resp2,
            shape,
            parts,
        )
    }

    fn text(gathering: &Gathering) -> String {
        let mut out = Vec::new();
        gathering.encode(&mut Encoder::new(&mut out, Protocol::Resp2));
        String::from_utf8(out).expect("the replies of this test are text")
    }

    #[test]
    fn the_first_error_wins() {
        let mut failed = gathering(Shape::AllOk, 2);
        failed.part(0, Reply::Error(ReplyError::WrongType));
        assert_eq!(failed.part(0, Reply::Ok), Step::Whole);
        assert!(text(&failed).starts_with("-WRONGTYPE"));
    }

    #[test]
    fn a_scan_goes_on_with_the_next_range_and_a_count_with_the_next_page() {
        let mut scan = gathering(Shape::Scan { next_range: 77 << 9 }, 1);
        scan.element(0, Reply::Bulk(b"k"));
        assert_eq!(scan.part(0, Reply::Page { cursor: 0, count: 1 }), Step::Whole);
        assert_eq!(text(&scan), "*2\r\n$2\r\n77\r\n*1\r\n$1\r\nk\r\n");
        let mut count = gathering(Shape::Count, 2);
        assert_eq!(count.part(0, Reply::Page { cursor: 9, count: 5 }), Step::NextPage(9));
        assert_eq!(count.part(0, Reply::Page { cursor: 0, count: 1 }), Step::Wait);
        assert_eq!(count.part(0, Reply::Page { cursor: 0, count: 2 }), Step::Whole);
        assert_eq!(text(&count), ":8\r\n");
    }

    #[test]
    fn keys_come_page_by_page_until_something_fails() {
        let mut keys = gathering(Shape::Keys { pattern: b"*".to_vec(), kind: TypeFilter::Any }, 2);
        keys.element(0, Reply::Bulk(b"a"));
        assert_eq!(keys.part(0, Reply::Page { cursor: 9, count: 1 }), Step::NextPage(9));
        let next = Read::Scan { cursor: 9, count: 5, pattern: b"*", kind: TypeFilter::Any };
        assert_eq!(keys.page(9, 5), next);
        keys.element(0, Reply::Bulk(b"b"));
        assert_eq!(keys.part(0, Reply::Page { cursor: 0, count: 1 }), Step::Wait);
        assert_eq!(keys.part(0, Reply::Page { cursor: 0, count: 0 }), Step::Whole);
        assert_eq!(text(&keys), "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
        let mut failed = gathering(Shape::Keys { pattern: b"*".to_vec(), kind: TypeFilter::Any }, 2);
        assert_eq!(failed.part(0, Reply::Error(ReplyError::Overloaded)), Step::Wait);
        assert_eq!(failed.part(0, Reply::Page { cursor: 9, count: 0 }), Step::Whole);
        assert!(text(&failed).starts_with("-TRYAGAIN"));
    }

    #[test]
    fn answers_of_cores_stand_in_their_order() {
        let mut report = gathering(Shape::Cores(Report::Stages), 2);
        assert_eq!(report.answer(1, Some(b"one")), Step::Wait);
        assert_eq!(report.answer(0, Some(b"zero")), Step::Whole);
        assert_eq!(report.report(), Some((Report::Stages, vec![b"zero".to_vec(), b"one".to_vec()])));
    }
}
