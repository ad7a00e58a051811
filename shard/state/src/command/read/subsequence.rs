//! LCS: the longest common subsequence of two strings, which the oracle finds with a table of numbers.
//!
//! Neighbours in a row of that table differ by 0 or 1. One bit says which, and 64 of them are computed at a time (Crochemore,
//! Iliopoulos, Pinzon and Reid, "A fast and practical bit-vector algorithm for the longest common subsequence problem",
//! 2001). The bits of all rows also say which way the oracle walks back, so that the same one of several longest
//! subsequences is answered.
//!
//! | bound | |
//! |---|---|
//! | work | `(a + 1) * (b + 1)` numbers of 4 bytes fit the 512 MiB of the oracle; both strings fit [`LCS_BYTES_MAX`] |
//! | memory | one bit a number, so 16 MiB (32 when one string is very short), for one read of a core at a time, and for one logged MULTI block of each group |
//! | time in a turn | rows are computed in slices, between which others get their turn |

use pinion_io::task::Spawner;

use crate::command::tx::{Done, Need, Tx};
use crate::encoding::part::Part;
use crate::limits::{LCS_AT_ONCE_NUMBERS, LCS_BYTES_MAX, LCS_NUMBERS_MAX};
use crate::reply::OwnedReply;
use crate::{KeyType, LcsAnswer, List, Reply, ReplyError};

/// Words of rows that are computed between two offers to let other tasks run.
const WORDS_PER_PACE: usize = 4096;

/// LCS of the first two keys.
pub(crate) async fn longest_common_subsequence(tx: &mut Tx, keys: List<'_>, answer: LcsAnswer) -> Done {
    let mut strings = Vec::new();
    tx.find_each(keys.keys().take(2), Need::StringPrefix(LCS_BYTES_MAX + 1), |tx, _, found| {
        let row = found.live()?;
        tx.count_lookup(row.is_some());
        if row.is_some_and(|row| row.kind != KeyType::String) {
            return Err(ReplyError::NotStrings.into());
        }
        strings.push(
            row.map_or_else(Vec::new, |row| row.value[..row.value.len().min(LCS_BYTES_MAX + 1)].to_vec()),
        );
        Ok(())
    })
    .await?;
    let mut strings = strings.into_iter();
    let common = Common::of(strings.next().unwrap_or_default(), strings.next().unwrap_or_default(), answer)?;
    let reply = if common.is_short() {
        common.find()
    } else {
        common.find_slowly(&tx.long_work(common.numbers() / 8).await?).await
    };
    tx.forward(match &reply {
        OwnedReply::Plain(reply) => *reply,
        OwnedReply::Bulk(text) => Reply::Bulk(text),
        OwnedReply::Nested(runs) => Reply::Nested(runs),
        other => unreachable!("LCS does not reply with {other:?}"),
    })
}

/// Two strings whose longest common subsequence is asked for.
#[derive(Debug)]
struct Common {
    a: Vec<u8>,
    b: Vec<u8>,
    answer: LcsAnswer,
}

impl Common {
    /// Refuses strings that are too long to compare.
    fn of(a: Vec<u8>, b: Vec<u8>, answer: LcsAnswer) -> Result<Self, ReplyError> {
        let common = Self { a, b, answer };
        let bounded = common.a.len().max(common.b.len()) <= LCS_BYTES_MAX;
        if bounded && common.numbers() <= LCS_NUMBERS_MAX {
            return Ok(common);
        }
        Err(ReplyError::TooLongToCompare)
    }

    const fn numbers(&self) -> usize {
        (self.a.len() + 1).saturating_mul(self.b.len() + 1)
    }

    /// Whether it takes no longer than other reads do.
    const fn is_short(&self) -> bool {
        self.numbers() <= LCS_AT_ONCE_NUMBERS
    }

    /// The answer, at once.
    fn find(&self) -> OwnedReply {
        let mut rows = Rows::new(&self.a, &self.b, self.keeps_rows());
        self.a.iter().for_each(|&byte| rows.push(byte));
        self.told(&rows)
    }

    /// The answer, in slices.
    async fn find_slowly(&self, spawner: &Spawner) -> OwnedReply {
        let mut rows = Rows::new(&self.a, &self.b, self.keeps_rows());
        for slice in self.a.chunks((WORDS_PER_PACE / rows.row.len()).max(1)) {
            slice.iter().for_each(|&byte| rows.push(byte));
            spawner.pace().await;
        }
        self.told(&rows)
    }

    const fn keeps_rows(&self) -> bool {
        !matches!(self.answer, LcsAnswer::Length)
    }

    fn told(&self, rows: &Rows) -> OwnedReply {
        let length = rows.length();
        match self.answer {
            LcsAnswer::Length => OwnedReply::Plain(Reply::Int(length as i64)),
            LcsAnswer::Text => {
                let mut text = Vec::with_capacity(length);
                for run in self.runs(rows) {
                    text.extend(self.a[run.a..run.a + run.len].iter().rev());
                }
                text.reverse();
                OwnedReply::Bulk(text)
            }
            LcsAnswer::Runs { least, lengths } => {
                let wanted = self.runs(rows).filter(|run| run.len as u64 >= least);
                let (mut runs, mut count) = (Vec::new(), 0);
                for run in wanted {
                    count += 1;
                    run.put(lengths, &mut runs);
                }
                let mut answer = Vec::with_capacity(runs.len() + 64);
                for part in [Part::Map(2), Part::Bulk(b"matches"), Part::Array(count)] {
                    part.put(&mut answer);
                }
                answer.extend_from_slice(&runs);
                Part::Bulk(b"len").put(&mut answer);
                Part::Int(length as i64).put(&mut answer);
                OwnedReply::Nested(answer)
            }
        }
    }

    /// The bytes that both have in common, in runs without a gap, from the last one to the first.
    fn runs<'r>(&'r self, rows: &'r Rows) -> impl Iterator<Item = Run> + 'r {
        let (mut a, mut b) = (self.a.len(), self.b.len());
        std::iter::from_fn(move || {
            while a > 0 && b > 0 && self.a[a - 1] != self.b[b - 1] {
                if rows.grows(a, b) { a -= 1 } else { b -= 1 }
            }
            let mut len = 0;
            while a > 0 && b > 0 && self.a[a - 1] == self.b[b - 1] {
                (a, b, len) = (a - 1, b - 1, len + 1);
            }
            (len > 0).then_some(Run { a, b, len })
        })
    }
}

/// Bytes that two strings have in common: where they begin, and how many there are.
struct Run {
    a: usize,
    b: usize,
    len: usize,
}

impl Run {
    fn put(&self, with_length: bool, out: &mut Vec<u8>) {
        Part::Array(2 + u32::from(with_length)).put(out);
        for start in [self.a, self.b] {
            Part::Array(2).put(out);
            Part::Int(start as i64).put(out);
            Part::Int((start + self.len - 1) as i64).put(out);
        }
        if with_length {
            Part::Int(self.len as i64).put(out);
        }
    }
}

/// The rows of the table so far. Row `i` is about the first `i` bytes of `a`; its bit `j` is 0 where the number for the first
/// `j + 1` bytes of `b` is larger than that for the first `j`.
struct Rows {
    /// How long `b` is.
    len: usize,
    /// The newest row.
    row: Vec<u64>,
    /// Of every byte that `a` has: where it stands in `b`, `row.len()` words each.
    equal: Vec<u64>,
    /// Of every byte: which of these it is.
    places: [u8; 256],
    /// All rows, `len` bits each, in whole bytes; nothing if they are not kept.
    kept: Vec<u8>,
    keeps: bool,
}

impl Rows {
    fn new(a: &[u8], b: &[u8], keeps: bool) -> Self {
        let words = b.len().div_ceil(64).max(1);
        let (mut places, mut known, mut count) = ([0; 256], [false; 256], 0);
        for &byte in a {
            if !std::mem::replace(&mut known[usize::from(byte)], true) {
                places[usize::from(byte)] = count as u8;
                count += 1;
            }
        }
        let mut equal = vec![0; words * count.max(1)];
        for (at, &byte) in b.iter().enumerate().filter(|(_, byte)| known[usize::from(**byte)]) {
            equal[usize::from(places[usize::from(byte)]) * words + at / 64] |= 1 << (at % 64);
        }
        let kept = Vec::with_capacity(if keeps { a.len() * b.len().div_ceil(8) + 8 } else { 0 });
        Self { len: b.len(), row: vec![u64::MAX; words], equal, places, kept, keeps }
    }

    /// Adds the row of the next byte of `a`.
    fn push(&mut self, byte: u8) {
        let words = self.row.len();
        let place = usize::from(self.places[usize::from(byte)]) * words;
        let mut carry = false;
        for (word, equal) in self.row.iter_mut().zip(&self.equal[place..place + words]) {
            let (sum, over) = word.overflowing_add(*word & equal);
            let (sum, over_again) = sum.overflowing_add(carry.into());
            carry = over | over_again;
            *word = sum | *word & !equal;
        }
        if self.keeps {
            let end = self.kept.len() + self.len.div_ceil(8);
            self.row.iter().for_each(|word| self.kept.extend_from_slice(&word.to_le_bytes()));
            self.kept.truncate(end);
        }
    }

    /// Whether the number of row `a` for `b` bytes is larger than that for one less.
    fn grows(&self, a: usize, b: usize) -> bool {
        let at = (a - 1) * self.len.div_ceil(8) + (b - 1) / 8;
        self.kept[at] >> ((b - 1) % 8) & 1 == 0
    }

    /// How long the longest common subsequence is.
    fn length(&self) -> usize {
        let ones: usize = self.row.iter().map(|word| word.count_ones() as usize).sum();
        // Bits behind the end are set in no `equal`, so they stay as they were.
        self.row.len() * 64 - ones
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::part::parts;

    /// As `lcsCommand` of Redis goes about it: the numbers, then the way back.
    fn naive(a: &[u8], b: &[u8]) -> (Vec<u8>, Vec<[usize; 3]>) {
        let mut table = vec![vec![0; b.len() + 1]; a.len() + 1];
        for i in 1..=a.len() {
            for j in 1..=b.len() {
                table[i][j] = if a[i - 1] == b[j - 1] {
                    table[i - 1][j - 1] + 1
                } else {
                    table[i - 1][j].max(table[i][j - 1])
                };
            }
        }
        let (mut i, mut j, mut text, mut runs) = (a.len(), b.len(), Vec::new(), Vec::<[usize; 3]>::new());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                text.push(a[i]);
                match runs.last_mut() {
                    Some(run) if (run[0], run[1]) == (i + 1, j + 1) => *run = [i, j, run[2] + 1],
                    _ => runs.push([i, j, 1]),
                }
            } else if table[i - 1][j] > table[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        text.reverse();
        (text, runs)
    }

    fn common(a: &[u8], b: &[u8], answer: LcsAnswer) -> Common {
        Common::of(a.to_vec(), b.to_vec(), answer).expect("they are short")
    }

    #[test]
    fn the_same_subsequence_is_found_as_by_the_table() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..400 {
            let letters = rng.u8(1..9);
            let [a, b]: [Vec<u8>; 2] =
                std::array::from_fn(|_| (0..rng.usize(..150)).map(|_| rng.u8(..letters)).collect());
            let (text, runs) = naive(&a, &b);
            let length = common(&a, &b, LcsAnswer::Length).find();
            assert_eq!(length, OwnedReply::Plain(Reply::Int(text.len() as i64)));
            assert_eq!(common(&a, &b, LcsAnswer::Text).find(), OwnedReply::Bulk(text));
            let least = rng.u64(..4);
            let told = common(&a, &b, LcsAnswer::Runs { least, lengths: true }).find();
            let OwnedReply::Nested(told) = told else { panic!("{told:?}") };
            let numbers: Vec<_> = parts(&told)
                .filter_map(|part| if let Part::Int(number) = part { Some(number as usize) } else { None })
                .collect();
            let (length, seen) = numbers.split_last().expect("the length is always there");
            let expected: Vec<_> = runs
                .iter()
                .filter(|run| run[2] as u64 >= least)
                .flat_map(|&[a, b, len]| [a, a + len - 1, b, b + len - 1, len])
                .collect();
            assert_eq!((seen, *length), (&expected[..], runs.iter().map(|run| run[2]).sum::<usize>()));
        }
    }

    /// O1: what would take too much work or memory is refused before any is spent.
    #[test]
    fn long_strings_are_refused() {
        let refused = |a: usize, b: usize| {
            let common = Common::of(vec![0; a], vec![0; b], LcsAnswer::Text);
            common.err().map(|error| error == ReplyError::TooLongToCompare)
        };
        assert_eq!(refused(LCS_BYTES_MAX, 9), None);
        assert_eq!(refused(LCS_BYTES_MAX + 1, 0), Some(true));
        assert_eq!(refused(11_584, 11_584), None);
        assert_eq!(refused(11_585, 11_585), Some(true));
    }
}
