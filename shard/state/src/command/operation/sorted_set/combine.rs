//! Union, intersection and difference. An input is a sorted set, or a set whose scores are all 1.

mod steps;
mod windows;

use std::collections::BTreeMap;

use super::range::Listing;
use super::score::{SCORE_BYTES, sort_key};
use super::storage::Held;
use super::{Inputs, SortedSet, ZCombine, ZCombineStore, ZInterCard, ZRefuse};
use crate::command::operation::set::Set;
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Done, Gradual, Need, Stop, Tx};
use crate::limits::OFFLOAD_BYTES_MIN;
use crate::{Key, KeyType, Malformed};

/// What an open input holds besides its metadata row. Limits must not depend on `size_of`.
const INPUT_BYTES: usize = 128;

/// How several sets become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combination {
    /// The members of any set.
    Union(Aggregate),
    /// The members of all sets.
    Intersection(Aggregate),
    /// The members of the first set that no other has.
    Difference,
}

/// How the weighted scores of a member become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// Their sum. The sum of opposite infinities is 0.
    Sum,
    /// The lowest one.
    Min,
    /// The highest one.
    Max,
}

impl Combination {
    /// A combination is encoded as its index here.
    const ALL: [Self; 7] = [
        Self::Union(Aggregate::Sum),
        Self::Union(Aggregate::Min),
        Self::Union(Aggregate::Max),
        Self::Intersection(Aggregate::Sum),
        Self::Intersection(Aggregate::Min),
        Self::Intersection(Aggregate::Max),
        Self::Difference,
    ];

    /// The total of a member in an intersection or a difference, after an input in which it has this weighted score.
    /// `None` if it drops out.
    fn with(self, total: f64, score: Option<f64>) -> Option<f64> {
        match (self, score) {
            (Self::Intersection(aggregate), Some(score)) => Some(aggregate.apply(total, score)),
            (Self::Difference, None) => Some(total),
            _ => None,
        }
    }

    fn code(self) -> u8 {
        Self::ALL.iter().position(|&other| other == self).expect("all are listed") as u8
    }
}

impl<'a> Argument<'a> for Combination {
    fn put(&self, out: &mut Vec<u8>) {
        self.code().put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Self::ALL.get(usize::from(u8::take(input)?)).copied().ok_or(Malformed)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.code().visit(each);
    }
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Aggregate {
    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => or_zero(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            _ => total,
        }
    }
}

type Weighted<'k> = (Input<'k>, f64);

enum Input<'k> {
    Sorted(SortedSet<'k>),
    Plain(Set<'k>),
}

impl<'k> Input<'k> {
    async fn open(tx: &mut Tx, key: Key<'k>, held: &mut Held) -> Done<Self> {
        let found = tx.find(key, Need::Head).await?;
        let kind = found.live()?.map(|row| row.kind);
        let input = match kind {
            Some(KeyType::Set) => Self::Plain(Set::open(tx, key).await?),
            _ => Self::Sorted(SortedSet::open(tx, key).await?),
        };
        held.add(tx, INPUT_BYTES + kind.map_or(0, |_| 2 * found.cell_bytes()))?;
        Ok(input)
    }

    fn len(&self) -> u64 {
        match self {
            Self::Sorted(set) => set.len(),
            Self::Plain(set) => set.len() as u64,
        }
    }

    async fn score(&self, tx: &mut Tx, member: &[u8]) -> Done<Option<f64>> {
        match self {
            Self::Sorted(set) => set.score(tx, member).await,
            Self::Plain(set) => Ok(set.contains(tx, member).await?.then_some(1.0)),
        }
    }

    /// Passes each score and member to `each`, until it returns false.
    async fn for_each(
        self,
        tx: &mut Tx,
        mut each: impl AsyncFnMut(&mut Tx, f64, &[u8]) -> Done<bool>,
    ) -> Done {
        match self {
            Self::Sorted(mut set) => {
                for rank in 0..set.len() {
                    let (score, member) = set.at(tx, rank).await?;
                    if !each(tx, score, member).await? {
                        break;
                    }
                }
            }
            Self::Plain(set) => {
                let mut members = set.members(tx)?;
                while let Some(member) = members.next(tx).await? {
                    tx.pace().await?;
                    if !each(tx, 1.0, &member).await? {
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Opens the inputs with their weights. As in Redis, they are used from the smallest to the largest,
/// except for a difference. The order affects the rounding of sums.
async fn open<'k>(
    tx: &mut Tx,
    inputs: Inputs<'k>,
    combination: Combination,
    held: &mut Held,
) -> Done<Vec<Weighted<'k>>> {
    let mut opened = Vec::new();
    for (key, weight) in inputs.iter() {
        opened.push((Input::open(tx, key, held).await?, weight));
    }
    if combination != Combination::Difference {
        opened.sort_by_key(|(input, _)| input.len());
    }
    Ok(opened)
}

/// The score of a member of the first input in an intersection or a difference, if it has one.
async fn filter(
    tx: &mut Tx,
    others: &[Weighted<'_>],
    combination: Combination,
    mut total: f64,
    member: &[u8],
) -> Done<Option<f64>> {
    for (other, weight) in others {
        let score = other.score(tx, member).await?.map(|score| score * weight);
        let Some(next) = combination.with(total, score) else { return Ok(None) };
        total = next;
    }
    Ok(Some(total))
}

/// Passes each score and member of an intersection or a difference to `each`, until it returns false.
async fn filter_all(
    tx: &mut Tx,
    mut inputs: Vec<Weighted<'_>>,
    combination: Combination,
    mut each: impl AsyncFnMut(&mut Tx, f64, &[u8]) -> Done<bool>,
) -> Done {
    if inputs.is_empty() {
        return Ok(());
    }
    // A logged command reads by rank, because its work must be the same in every release.
    if tx.is_session() || !tx.context().is_logged {
        return Box::pin(windows::filter_windows(tx, &inputs, combination, each)).await;
    }
    let (first, weight) = inputs.remove(0);
    let pass = async |tx: &mut Tx, score: f64, member: &[u8]| match filter(
        tx,
        &inputs,
        combination,
        or_zero(score * weight),
        member,
    )
    .await?
    {
        Some(score) => each(tx, score, member).await,
        None => Ok(true),
    };
    first.for_each(tx, pass).await
}

/// The members of a result by sort key. The scores are kept apart, because a reply shows a negative zero.
type Ordered = BTreeMap<Vec<u8>, f64>;

/// The memory that a member of a result takes.
const fn member_bytes(member: &[u8]) -> usize {
    Held::entry_bytes(SCORE_BYTES + member.len())
}

/// The score of each member in a union.
async fn unite(
    tx: &mut Tx,
    inputs: Vec<Weighted<'_>>,
    aggregate: Aggregate,
    held: &mut Held,
) -> Done<Gradual<BTreeMap<Vec<u8>, f64>>> {
    let step = move |totals: &mut BTreeMap<Vec<u8>, f64>, (member, score): (Vec<u8>, f64)| {
        let (bytes, before) = (member_bytes(&member), totals.len());
        totals.entry(member).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
        ((totals.len() - before) * bytes).cast_signed()
    };
    let (mut totals, mut backlog) = (tx.gradual::<BTreeMap<_, _>>(), tx.backlog(OFFLOAD_BYTES_MIN));
    for (input, weight) in inputs {
        let add = async |tx: &mut Tx, score: f64, member: &[u8]| {
            let item = ((member.to_vec(), or_zero(score * weight)), member_bytes(member));
            let room_bytes = tx.limits().written_bytes_max - held.bytes();
            let growth = backlog.add(tx, (&mut *totals, room_bytes), item, step).await?;
            held.grow(tx, growth.cast_unsigned()).map(|()| true)
        };
        input.for_each(tx, add).await?;
    }
    let growth = backlog.finish(tx, &mut *totals, step).await?;
    held.grow(tx, growth.cast_unsigned()).map(|()| totals)
}

/// Orders distinct members by their scores.
async fn order(
    tx: &mut Tx,
    members: impl Iterator<Item = (Vec<u8>, f64)> + Send + 'static,
    held: &Held,
) -> Done<Gradual<Ordered>> {
    let sized = members.map(|(member, score)| {
        let bytes = member_bytes(&member);
        ((member, score), bytes)
    });
    let step = |result: &mut Ordered, (member, score): (Vec<u8>, f64)| {
        result.insert(sort_key(score, &member), score);
        0
    };
    let mut result = tx.gradual::<Ordered>();
    tx.fold(held.bytes() >= OFFLOAD_BYTES_MIN, &mut *result, sized, step).await.map(|_| result)
}

async fn combine(tx: &mut Tx, inputs: Inputs<'_>, combination: Combination) -> Done<Gradual<Ordered>> {
    let mut held = Held::default();
    let inputs = open(tx, inputs, combination, &mut held).await?;
    if let Combination::Union(aggregate) = combination {
        let mut totals = unite(tx, inputs, aggregate, &mut held).await?;
        return order(tx, std::mem::take(&mut *totals).into_iter(), &held).await;
    }
    let mut members = tx.gradual::<Vec<_>>();
    let add = async |tx: &mut Tx, score: f64, member: &[u8]| {
        held.add(tx, SCORE_BYTES + member.len())?;
        members.push((member.to_vec(), score));
        Ok(true)
    };
    filter_all(tx, inputs, combination, add).await?;
    order(tx, std::mem::take(&mut *members).into_iter(), &held).await
}

pub(super) async fn zcombine(
    tx: &mut Tx,
    ZCombine { inputs, combination, with_scores }: ZCombine<'_>,
) -> Done {
    let (result, listing) = (Box::pin(combine(tx, inputs, combination)).await?, Listing::new(with_scores));
    listing.begin(tx, result.len() as u64)?;
    for (key, score) in result.into_items() {
        tx.pace().await?;
        listing.entry(tx, score, &key[SCORE_BYTES..])?;
    }
    Ok(())
}

pub(super) async fn zcombinestore(tx: &mut Tx, arguments: ZCombineStore<'_>) -> Done {
    let ZCombineStore { destination, inputs, combination } = arguments;
    let event = match combination {
        Combination::Union(_) => "zunionstore",
        Combination::Intersection(_) => "zinterstore",
        Combination::Difference => "zdiffstore",
    };
    if tx.may_spill() {
        return Box::pin(steps::store(tx, arguments, event)).await;
    }
    let result = Box::pin(combine(tx, inputs, combination)).await?;
    let entries = result.into_items().map(|(key, score)| (score, key[SCORE_BYTES..].to_vec()));
    Box::pin(SortedSet::store(tx, destination, entries, event)).await
}

pub(super) async fn zintercard(tx: &mut Tx, ZInterCard { inputs, limit }: ZInterCard<'_>) -> Done {
    let (combination, mut count) = (Combination::Intersection(Aggregate::Sum), 0);
    let inputs = Box::pin(open(tx, inputs, combination, &mut Held::default())).await?;
    let add = async |_: &mut Tx, _: f64, _: &[u8]| {
        count += 1;
        Ok(limit == 0 || count < limit)
    };
    Box::pin(filter_all(tx, inputs, combination, add)).await?;
    tx.reply(count as i64)
}

pub(super) async fn zrefuse(tx: &mut Tx, ZRefuse { inputs, error }: ZRefuse<'_>) -> Done {
    Box::pin(open(tx, inputs, Combination::Difference, &mut Held::default())).await?;
    Err(Stop::failure(error))
}
