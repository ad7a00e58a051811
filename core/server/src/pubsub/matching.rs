//! Searches the subscribed names for those that match, and can pause at any point.
//!
//! Work is counted in *steps*. A step is about the work of comparing one byte with a pattern.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::task::Poll;

use pinion_state::Glob;

/// What looking at one name costs, and what a lookup in the table costs.
const NAME_STEPS: usize = 8;
pub(super) const LOOKUP_STEPS: usize = 32;
/// A search jumps ahead after this many patterns in a row whose literal prefixes do not fit.
const MISSES_MAX: usize = 4;
/// The bytes that end the literal prefix of a pattern.
const SPECIAL: [u8; 4] = *b"*?[\\";

/// What the names are compared with.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    /// The names are patterns.
    Channel(&'a [u8]),
    /// The names are channels.
    Pattern(&'a [u8]),
}

/// A search in progress. The table may change between its calls.
pub(super) struct Search {
    /// The names from here on are left.
    from: Bound<Rc<[u8]>>,
    /// A comparison that has paused.
    paused: Option<(Rc<[u8]>, Glob)>,
}

impl Default for Search {
    fn default() -> Self {
        Self { from: Bound::Unbounded, paused: None }
    }
}

pub(super) const fn spend(steps_left: &mut usize, steps: usize) {
    *steps_left = steps_left.saturating_sub(steps);
}

impl Search {
    /// Returns the next name that matches, or `None` after the last one. It pauses when no steps are left.
    pub fn next<T>(
        &mut self,
        table: &BTreeMap<Rc<[u8]>, T>,
        subject: Subject<'_>,
        steps_left: &mut usize,
    ) -> Poll<Option<Rc<[u8]>>> {
        'seek: loop {
            spend(steps_left, LOOKUP_STEPS);
            let (from, mut misses) = (self.from.as_ref().map(|name| &name[..]), 0);
            for (name, _) in table.range::<[u8], _>((from, Bound::Unbounded)) {
                if *steps_left == 0 {
                    self.from = Bound::Included(name.clone());
                    return Poll::Pending;
                }
                spend(steps_left, NAME_STEPS);
                let (pattern, channel) = match subject {
                    Subject::Channel(channel) => (&name[..], channel),
                    Subject::Pattern(pattern) => (pattern, &name[..]),
                };
                let paused = self.paused.take().filter(|(paused, _)| Rc::ptr_eq(paused, name));
                if let (Subject::Channel(_), None) = (subject, &paused)
                    && let Some(at) = literal_mismatch(pattern, channel)
                {
                    spend(steps_left, at);
                    misses += 1;
                    if misses < MISSES_MAX {
                        continue;
                    }
                    let Some(next) = next_candidate(pattern, channel, at) else { return Poll::Ready(None) };
                    self.from = Bound::Included(next);
                    continue 'seek;
                }
                misses = 0;
                // One step of a glob may read a whole class, which can be as long as the pattern.
                let (mut glob, weight) = (paused.map(|it| it.1).unwrap_or_default(), 1 + pattern.len() / 256);
                let mut steps = 0..(*steps_left / weight).max(1);
                let verdict = glob.advance(pattern, channel, &mut steps);
                spend(steps_left, steps.start * weight);
                match verdict {
                    Some(false) => {}
                    Some(true) => {
                        self.from = Bound::Excluded(name.clone());
                        return Poll::Ready(Some(name.clone()));
                    }
                    None => {
                        (self.from, self.paused) =
                            (Bound::Included(name.clone()), Some((name.clone(), glob)));
                        *steps_left = 0;
                        return Poll::Pending;
                    }
                }
            }
            return Poll::Ready(None);
        }
    }
}

/// The offset at which the literal prefix of a pattern differs from a channel, if it does.
fn literal_mismatch(pattern: &[u8], channel: &[u8]) -> Option<usize> {
    let mut literal = pattern.iter().take_while(|byte| !SPECIAL.contains(byte)).enumerate();
    literal.position(|(at, byte)| channel.get(at) != Some(byte))
}

/// A lower bound on the later patterns that can match a channel, given a pattern that differs from it `at` an offset.
/// Such a pattern begins like the channel, and goes on with the channel's next byte or with a special one.
fn next_candidate(pattern: &[u8], channel: &[u8], at: usize) -> Option<Rc<[u8]>> {
    (0..=at).rev().find_map(|at| {
        let byte = SPECIAL.iter().chain(channel.get(at)).filter(|byte| **byte > pattern[at]).min()?;
        Some([&channel[..at], &[*byte]].concat().into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_with_pauses_finds_the_same_names_as_comparing_all() {
        for seed in 0..300 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut text = |bytes: &[u8]| -> Rc<[u8]> {
                (0..rng.usize(..6)).map(|_| bytes[rng.usize(..bytes.len())]).collect()
            };
            let table = BTreeMap::from_iter((0..200).map(|_| (text(b"!!00AAaazz*?[]\\"), ())));
            let channel = text(b"!0Aaz*");
            let (mut search, mut found) = (Search::default(), Vec::new());
            loop {
                match search.next(&table, Subject::Channel(&channel), &mut (LOOKUP_STEPS + rng.usize(..90))) {
                    Poll::Ready(Some(name)) => found.push(name),
                    Poll::Ready(None) => break,
                    Poll::Pending => {}
                }
            }
            let expected = table.keys().filter(|pattern| pinion_state::glob_matches(pattern, &channel));
            assert_eq!(found, Vec::from_iter(expected.cloned()), "seed {seed}");
        }
    }
}
