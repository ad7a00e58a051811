//! What an operation does to the elements that a blocking pop could take.

use super::blocking::{BLMPop, BLMove, BZMPop, Decoded as Blocking};
use super::list::{Decoded as List, LMPop, LMove, Pop, Push};
use super::sorted_set::{Decoded as SortedSet, ZAdd, ZMPop, ZPop, add};
use super::{Operation, Step, blocking, list, sorted_set};
use crate::KeyType;

/// How a write changes the number of elements of each of its keys. It changes nothing if a key has another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    /// A list gains at least one element.
    Adds,
    /// A sorted set has at least one member afterwards.
    Fills,
    /// It moves one element within its list.
    Rotates,
    /// It removes at most one element.
    TakesOne(KeyType),
    /// It may remove any number of elements.
    Other,
}

impl Operation<'_> {
    /// How it changes the number of elements of its keys.
    #[inline]
    #[must_use]
    pub fn supply(&self) -> Supply {
        match self.0[0] {
            list::FAMILY | sorted_set::FAMILY | blocking::FAMILY => self.decode_supply(),
            _ => Supply::Other,
        }
    }

    #[inline(never)]
    fn decode_supply(&self) -> Supply {
        let (opcode, mut input) = self.split();
        // The most common writes need no decoding, which would hash their keys.
        match opcode {
            Push::OPCODE if after_key(input).get(1) == Some(&0) => return Supply::Adds,
            ZAdd::OPCODE if after_key(input)[0] & add::XX == 0 => return Supply::Fills,
            Pop::OPCODE if after_key(input).get(1) == Some(&0) => return Supply::TakesOne(KeyType::List),
            Push::OPCODE | ZAdd::OPCODE => return Supply::Other,
            _ => {}
        }
        match Step::take(opcode, &mut input) {
            Ok(
                Step::List(List::LMove(LMove { source, target, .. }))
                | Step::Blocking(Blocking::BLMove(BLMove { source, target, .. })),
            ) => {
                if source == target {
                    Supply::Rotates
                } else {
                    Supply::TakesOne(KeyType::List)
                }
            }
            Ok(
                Step::List(List::Pop(Pop { count: Some(1), .. }) | List::LMPop(LMPop { count: 1, .. }))
                | Step::Blocking(Blocking::BLMPop(BLMPop { count: None | Some(1), .. })),
            ) => Supply::TakesOne(KeyType::List),
            Ok(
                Step::SortedSet(
                    SortedSet::ZPop(ZPop { count: None | Some(1), .. })
                    | SortedSet::ZMPop(ZMPop { count: None | Some(1), .. }),
                )
                | Step::Blocking(Blocking::BZMPop(BZMPop { count: None | Some(1), .. })),
            ) => Supply::TakesOne(KeyType::SortedSet),
            _ => Supply::Other,
        }
    }
}

/// The arguments that follow a leading key.
fn after_key(mut input: &[u8]) -> &[u8] {
    <&[u8] as super::Argument>::skip(&mut input).expect(super::CHECKED);
    input
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;
    use crate::operation::list::End;
    use crate::operation::{Encode, Sequence};

    #[test]
    fn pushes_and_pops_have_the_supply_of_their_arguments() {
        let (key, other, mut packed) = (Key::new(b"k"), Key::new(b"other"), Vec::new());
        for end in [End::Left, End::Right] {
            let elements = Sequence::pack([&b"a"[..]], &mut packed);
            let push = |only_existing| Push { key, end, only_existing, elements }.encode();
            let pop = |count| Pop { key, end, count }.encode();
            let shift = |target| LMove { source: key, target, from: end, to: end }.encode();
            let one = Supply::TakesOne(KeyType::List);
            for (operation, supply) in [
                (push(false), Supply::Adds),
                (push(true), Supply::Other),
                (pop(None), one),
                (pop(Some(1)), one),
                (pop(Some(2)), Supply::Other),
                (shift(key), Supply::Rotates),
                (shift(other), one),
            ] {
                assert_eq!(operation.as_operation().supply(), supply, "{:?}", operation.as_operation());
            }
        }
        let entries = Sequence::pack([(1.0, &b"a"[..])], &mut packed);
        let zadd = |options| ZAdd { key, options, entries }.encode().as_operation().supply();
        assert_eq!([0, add::NX, add::XX].map(zadd), [Supply::Fills, Supply::Fills, Supply::Other]);
    }
}
