//! Checks the history of one queue.
//!
//! | rule | exception |
//! |---|---|
//! | an element is delivered at most once | |
//! | a delivered element was pushed, and its push was not refused | |
//! | an acknowledged element is delivered or remains | a pop with an unknown outcome may take its count |
//! | the server's record of deliveries matches what clients received | the same, for pops that are recorded |
//! | a pop returns less than its count only if it empties the queue | |
//! | elements leave in the order of their pushes | sets |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::workload::{Span, Status};

pub(super) struct Push {
    pub span: Span,
    /// Elements are numbered in the order in which their pushes began.
    pub elements: Range<u64>,
}

pub(super) struct Pop {
    pub span: Span,
    /// The most elements that it takes.
    pub count: usize,
    /// Whether the server keeps what it takes: in the target of BLMOVE, or in a stream's pending list.
    pub is_recorded: bool,
    pub elements: Vec<u64>,
    /// The outcome of the XACK that removes its elements from that record.
    pub acknowledgement: Option<Status>,
}

impl Pop {
    pub const fn new(span: Span, count: usize, is_recorded: bool) -> Self {
        Self { span, count, is_recorded, elements: Vec::new(), acknowledgement: None }
    }
}

#[derive(Default)]
pub(super) struct History {
    pub is_ordered: bool,
    pub pushes: Vec<Push>,
    pub pops: Vec<Pop>,
    /// The elements in the queue after the last answered pop.
    pub remaining: Vec<u64>,
    /// The server's record of deliveries at the same moment.
    pub recorded: Vec<u64>,
}

/// What is known about an element that was delivered or remains.
struct Stay<'a> {
    push: &'a Push,
    /// It did not leave the queue before this time.
    until: u64,
}

impl History {
    /// Returns the most elements that the queue certainly held during a pop.
    pub fn check(&self) -> Result<usize, String> {
        let stays = self.stays()?;
        let is_lost = |element: &u64| !stays.contains_key(element);
        let acknowledged = self.pushes.iter().filter(|push| push.span.status.ended().is_some());
        self.excuse(acknowledged.flat_map(|push| push.elements.clone()).filter(is_lost).collect(), false)?;
        self.pops.iter().try_fold(0, |depth, pop| Ok(self.check_pop(pop, &stays)?.max(depth)))
    }

    fn stays(&self) -> Result<BTreeMap<u64, Stay<'_>>, String> {
        let popped = self.pops.iter().flat_map(|pop| pop.elements.iter().map(|&it| (it, pop.span.begun)));
        let remaining = self.remaining.iter().map(|&element| (element, u64::MAX));
        let mut stays = BTreeMap::new();
        let mut add = |(element, until): (u64, u64)| {
            let push = self.pushes.iter().find(|push| push.elements.contains(&element));
            let Some(push) = push.filter(|push| push.span.status != Status::Refused) else {
                return Err(format!("element {element} was never pushed"));
            };
            match stays.insert(element, Stay { push, until }) {
                Some(_) => Err(format!("element {element} was delivered twice: {}", self.places_of(element))),
                None => Ok(()),
            }
        };
        popped.chain(remaining).try_for_each(&mut add)?;
        self.unreported()?.into_iter().try_for_each(|element| add((element, 0)))?;
        Ok(stays)
    }

    /// The elements in the server's record that no client received.
    fn unreported(&self) -> Result<Vec<u64>, String> {
        let mut recorded = BTreeSet::new();
        if let Some(element) = self.recorded.iter().find(|&&element| !recorded.insert(element)) {
            return Err(format!("element {element} was delivered twice: the server recorded it twice"));
        }
        for pop in self.pops.iter().filter(|pop| pop.is_recorded) {
            for element in &pop.elements {
                match (recorded.remove(element), pop.acknowledgement) {
                    (true, Some(Status::Done(_))) => {
                        return Err(format!("element {element} is pending after its acknowledgement"));
                    }
                    (false, None | Some(Status::Refused)) => {
                        return Err(format!(
                            "the delivery {} of element {element} is not recorded",
                            pop.span
                        ));
                    }
                    _ => {}
                }
            }
        }
        self.excuse(recorded.into_iter().collect(), true)
    }

    /// Checks that pops with unknown outcomes can have taken `missing`, and returns it.
    fn excuse(&self, missing: Vec<u64>, is_recorded: bool) -> Result<Vec<u64>, String> {
        let is_excuse = |pop: &&Pop| pop.span.status == Status::Unknown && pop.is_recorded == is_recorded;
        let excused: usize = self.pops.iter().filter(is_excuse).map(|pop| pop.count).sum();
        if missing.len() > excused {
            return Err(format!("elements were lost: {missing:?}, but unknown pops explain only {excused}"));
        }
        Ok(missing)
    }

    /// Compares a pop with the elements that it left behind. Returns how many of them were there all along.
    fn check_pop(&self, pop: &Pop, stays: &BTreeMap<u64, Stay<'_>>) -> Result<usize, String> {
        let (Pop { span, count, elements, .. }, mut depth) = (pop, 0);
        if elements.len() > *count {
            return Err(format!("the pop {span} took {elements:?}, which is more than {count}"));
        }
        for (&left, stay) in stays.iter().filter(|(_, stay)| span.is_before(stay.until)) {
            depth += usize::from(stay.push.span.is_before(span.begun));
            if depth > 0 && elements.len() < *count {
                return Err(format!("the pop {span} missed element {left}: it took {elements:?} of {count}"));
            }
            let is_behind = |taken: &&u64| {
                let push = stays[*taken].push;
                left < **taken && push.elements.contains(&left) || stay.push.span.is_before(push.span.begun)
            };
            if let Some(taken) = elements.iter().find(is_behind).filter(|_| self.is_ordered) {
                return Err(format!("the pop {span} took element {taken} before the older element {left}"));
            }
        }
        Ok(depth)
    }

    fn places_of(&self, element: u64) -> String {
        let pops = self.pops.iter().filter(|pop| pop.elements.contains(&element));
        let remains = self.remaining.contains(&element).then(|| "it remains in the queue".to_owned());
        let recorded = self.recorded.contains(&element).then(|| "the server recorded it".to_owned());
        let places = pops.map(|pop| format!("the pop {} took it", pop.span));
        places.chain(remains).chain(recorded).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: Status = Status::Done(0);

    /// A history of calls that do not overlap.
    struct Builder(History, u64);

    impl Builder {
        /// Begins with a push of the elements 0 and 1.
        fn pushed(status: Status) -> Self {
            Self(History { is_ordered: true, ..History::default() }, 0).push(0..2, status)
        }

        fn span(&mut self, status: Status) -> Span {
            self.1 += 2;
            Span { begun: self.1, status: if status == OK { Status::Done(self.1 + 1) } else { status } }
        }

        fn push(mut self, elements: Range<u64>, status: Status) -> Self {
            let span = self.span(status);
            self.0.pushes.push(Push { span, elements });
            self
        }

        /// Adds a pop with a count of 1.
        fn pop(mut self, elements: &[u64], status: Status) -> Self {
            let pop = Pop::new(self.span(status), 1, false);
            self.0.pops.push(Pop { elements: elements.to_vec(), ..pop });
            self
        }

        fn recorded(mut self, acknowledgement: Option<Status>, record: &[u64]) -> Self {
            let pop = self.0.pops.last_mut().unwrap();
            (pop.is_recorded, pop.acknowledgement, self.0.recorded) =
                (true, acknowledgement, record.to_vec());
            self
        }

        fn check(mut self, remaining: &[u64]) -> Result<usize, String> {
            self.0.remaining = remaining.to_vec();
            self.0.check()
        }
    }

    #[test]
    fn possible_histories_are_accepted() {
        let pushed = Builder::pushed;
        assert_eq!(pushed(OK).push(2..4, OK).pop(&[0], OK).pop(&[1], OK).check(&[2, 3]), Ok(3));
        assert_eq!(pushed(OK).pop(&[], Status::Unknown).check(&[1]), Ok(0));
        assert_eq!(pushed(Status::Unknown).pop(&[], OK).check(&[0, 1]), Ok(0));
        assert_eq!(pushed(Status::Unknown).check(&[]), Ok(0));
        assert_eq!(pushed(OK).pop(&[], Status::Unknown).recorded(None, &[0]).check(&[1]), Ok(0));
        assert_eq!(pushed(OK).pop(&[0], OK).recorded(Some(Status::Unknown), &[]).check(&[1]), Ok(1));
    }

    #[test]
    fn anomalies_are_named() {
        let pushed = Builder::pushed;
        for (outcome, anomaly) in [
            (pushed(OK).pop(&[0], OK).pop(&[0], OK).check(&[1]), "delivered twice"),
            (pushed(OK).pop(&[0], OK).check(&[0, 1]), "delivered twice"),
            (pushed(OK).pop(&[0], OK).recorded(None, &[0, 0]).check(&[1]), "delivered twice"),
            (pushed(OK).pop(&[], Status::Unknown).recorded(None, &[0]).check(&[0, 1]), "delivered twice"),
            (pushed(Status::Refused).pop(&[0], OK).check(&[]), "never pushed"),
            (pushed(OK).check(&[0, 1, 9]), "never pushed"),
            (pushed(OK).pop(&[], Status::Refused).check(&[1]), "were lost: [0]"),
            (pushed(OK).pop(&[], Status::Unknown).check(&[]), "were lost: [0, 1]"),
            (pushed(OK).pop(&[], Status::Unknown).recorded(None, &[]).check(&[1]), "were lost: [0]"),
            (pushed(OK).pop(&[], OK).recorded(None, &[0]).check(&[1]), "were lost: [0]"),
            (pushed(OK).pop(&[0], OK).recorded(None, &[]).check(&[1]), "not recorded"),
            (pushed(OK).pop(&[0], OK).recorded(Some(OK), &[0]).check(&[1]), "pending after"),
            (pushed(OK).pop(&[0, 1], OK).check(&[]), "more than 1"),
            (pushed(OK).pop(&[], OK).check(&[0, 1]), "missed element 0"),
            (pushed(OK).pop(&[1], OK).check(&[0]), "before the older element 0"),
            (pushed(OK).push(2..3, OK).pop(&[2], OK).pop(&[0], OK).check(&[1]), "before the older element 0"),
        ] {
            assert!(outcome.as_ref().is_err_and(|text| text.contains(anomaly)), "{anomaly}: {outcome:?}");
        }
    }
}
