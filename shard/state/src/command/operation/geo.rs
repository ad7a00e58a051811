//! The geo commands. They work on sorted sets whose scores encode points. GEOADD is a ZADD.

mod grid;

use std::collections::{BTreeMap, btree_map};

pub use grid::{Point, Shape};

use super::sorted_set::{Builder, Held, Members, SortedSet};
use super::{Argument, Piece};
use crate::command::tx::{Done, Gradual, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Key, Malformed};

/// Which members a search finds, and in which order.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    /// Members that must exist. The last one is the center.
    pub members: Members<'a>,
    /// The center, if there are no `members`.
    pub center: Point,
    /// The area around the center.
    pub shape: Shape,
    /// The error for an invalid shape. It applies only if the key exists.
    pub shape_error: Option<&'a [u8]>,
    /// The order by distance, if any.
    pub is_descending: Option<bool>,
    /// The number of members to return, and whether any will do (ANY).
    pub limit: Option<(u64, bool)>,
}

/// The fields of a search, in the order in which they are encoded.
type Fields<'a> = (
    ((Members<'a>, (f64, f64)), ((f64, Option<f64>), f64)),
    (Option<&'a [u8]>, (Option<bool>, Option<(u64, bool)>)),
);

impl<'a> Search<'a> {
    const fn fields(&self) -> Fields<'a> {
        let (Point { longitude, latitude }, Shape { width, height, unit_meters }) = (self.center, self.shape);
        let area = ((self.members, (longitude, latitude)), ((width, height), unit_meters));
        (area, (self.shape_error, (self.is_descending, self.limit)))
    }
}

impl<'a> Argument<'a> for Search<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.fields().put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (area, (shape_error, (is_descending, limit))) = Fields::take(input)?;
        let ((members, (longitude, latitude)), ((width, height), unit_meters)) = area;
        let (center, shape) =
            (Point::new(longitude, latitude).ok_or(Malformed)?, Shape { width, height, unit_meters });
        Ok(Self { members, center, shape, shape_error, is_descending, limit })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.fields().visit(each);
    }
}

operations! {
    family 9;

    /// GEOSEARCHSTORE, and GEORADIUS and GEORADIUSBYMEMBER (`is_radius`) with STORE or STOREDIST.
    write 1 GeoSearchStore {
        destination: Key<'a>, key: Key<'a>, search: Search<'a>, stores_distance: bool, is_radius: bool,
    } => geosearchstore;
    /// GEOSEARCH, and GEORADIUS and its variants without a destination.
    read 2 GeoSearch {
        key: Key<'a>, search: Search<'a>, with_distance: bool, with_score: bool, with_point: bool,
    } => geosearch;
    /// GEOPOS and GEOHASH (`as_geohash`).
    read 3 GeoLocate { key: Key<'a>, members: Members<'a>, as_geohash: bool } => geolocate;
    /// GEODIST.
    read 4 GeoDist { key: Key<'a>, from: &'a [u8], to: &'a [u8], unit_meters: f64 } => geodist;
    /// A command with an invalid argument. It fails with `error`, unless the part of the `search`
    /// that precedes the argument fails first.
    read 5 GeoRefuse { key: Key<'a>, search: Option<Search<'a>>, error: &'a [u8] } => georefuse;
}

/// A member that a search has found.
struct Match {
    member: Vec<u8>,
    score: f64,
    /// In the unit of the shape.
    distance: f64,
}

/// Opens the set of a search, and finds the center.
async fn open<'k>(tx: &mut Tx, key: Key<'k>, search: &Search<'_>) -> Done<(SortedSet<'k>, Point)> {
    let (set, mut center) = (SortedSet::open(tx, key).await?, search.center);
    if set.len() > 0 {
        for member in search.members.iter() {
            let score = set.score(tx, member).await?;
            center = Point::from_score(
                score.ok_or_else(|| Stop::failure("ERR could not decode requested zset member"))?,
            );
        }
        if let Some(error) = search.shape_error {
            return Err(Stop::failure(error));
        }
    }
    Ok((set, center))
}

/// The matches in the order of the reply. Equal distances stay in the order in which they were found.
/// With a `sink`, the matches that are certain go there instead. Its flag selects the distance as their score.
async fn find(
    tx: &mut Tx,
    key: Key<'_>,
    search: Search<'_>,
    mut sink: Option<(&mut Builder<'_>, bool)>,
) -> Done<Gradual<btree_map::IntoIter<(u64, u64), Match>>> {
    let (mut set, center) = open(tx, key, &search).await?;
    let (count, takes_any) = search.limit.unwrap_or((u64::MAX, false));
    // COUNT without ANY asks for the nearest members.
    let is_descending = search.is_descending.or(search.limit.filter(|_| !takes_any).map(|_| false));
    let (mut matches, mut found, mut held) = (tx.gradual::<BTreeMap<_, _>>(), 0, Held::default());
    'cells: for cell in search.shape.cells(center) {
        let start = set.count_below(tx, cell.start, false).await?;
        for rank in start..set.len() {
            tx.spill_if_due().await?;
            let (score, member) = set.at(tx, rank).await?;
            if score >= cell.end {
                break;
            }
            let Some(meters) = search.shape.distance_within(center, Point::from_score(score)) else {
                continue;
            };
            // The bits of a distance have its order, because it is not negative.
            let order = is_descending
                .map_or(0, |is_descending| if is_descending { !meters.to_bits() } else { meters.to_bits() });
            found += 1;
            let distance = meters / search.shape.unit_meters;
            if let Some((builder, stores_distance)) =
                sink.as_mut().filter(|_| takes_any || search.limit.is_none())
            {
                builder.add(tx, if *stores_distance { distance } else { score }, member).await?;
            } else if found <= count || matches.last_key_value().is_some_and(|(&(last, _), _)| order < last) {
                held.add(tx, size_of::<[f64; 4]>() + member.len())?;
                matches.insert((order, found), Match { member: member.to_vec(), score, distance });
                if found > count
                    && let Some((_, evicted)) = matches.pop_last()
                {
                    held.remove(size_of::<[f64; 4]>() + evicted.member.len());
                }
            }
            if takes_any && found == count {
                break 'cells;
            }
        }
    }
    Ok(matches.into_items())
}

/// Appends a distance with 4 decimals.
fn reply_distance(tx: &mut Tx, distance: f64) -> Done {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    tx.reply(Part::Bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes()))
}

/// Appends coordinates with up to 17 decimals.
fn reply_point(tx: &mut Tx, point: Point) -> Done {
    tx.reply(Part::Array(2))?;
    [point.longitude, point.latitude]
        .into_iter()
        .try_for_each(|degrees| tx.reply(Part::Double(degrees_text(degrees).as_bytes())))
}

/// Degrees, rounded to 17 decimals, without trailing zeros. Integers avoid the slow exact formatter of floats.
fn degrees_text(degrees: f64) -> String {
    const SCALE: u128 = 10_u128.pow(17);
    let bits = degrees.abs().to_bits();
    let (mantissa, shift) =
        (u128::from(bits & ((1 << 52) - 1) | 1 << 52), (1_075 - (bits >> 52) as u32).min(127));
    let (exact, half) = (mantissa * SCALE, 1 << (shift - 1));
    let scaled = ((exact + half - 1 + (exact >> shift & 1)) >> shift) as u64;
    let sign = if degrees.is_sign_negative() { "-" } else { "" };
    let mut text = format!("{sign}{}.{:017}", scaled / SCALE as u64, scaled % SCALE as u64);
    text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    text
}

async fn geosearch(tx: &mut Tx, arguments: GeoSearch<'_>) -> Done {
    let GeoSearch { key, search, with_distance, with_score, with_point } = arguments;
    let matches = Box::pin(find(tx, key, search, None)).await?;
    let extras = u32::from(with_distance) + u32::from(with_score) + u32::from(with_point);
    tx.reply(Part::array(matches.len()))?;
    for (_, Match { member, score, distance }) in matches {
        tx.pace().await?;
        if extras > 0 {
            tx.reply(Part::Array(1 + extras))?;
        }
        tx.reply(Part::Bulk(&member))?;
        if with_distance {
            reply_distance(tx, distance)?;
        }
        if with_score {
            tx.reply(score as i64)?;
        }
        if with_point {
            reply_point(tx, Point::from_score(score))?;
        }
    }
    Ok(())
}

async fn geosearchstore(tx: &mut Tx, arguments: GeoSearchStore<'_>) -> Done {
    let GeoSearchStore { destination, key, search, stores_distance, is_radius } = arguments;
    let mut builder = tx.may_spill().then(|| Builder::new(tx, destination));
    let matches = Box::pin(find(tx, key, search, builder.as_mut().zip(Some(stores_distance)))).await?;
    let entries =
        matches.map(|(_, found)| (if stores_distance { found.distance } else { found.score }, found.member));
    let event = if is_radius { "georadiusstore" } else { "geosearchstore" };
    Box::pin(async {
        let Some(mut builder) = builder else {
            return SortedSet::store(tx, destination, entries, event).await;
        };
        for (score, member) in entries {
            tx.pace().await?;
            builder.add(tx, score, &member).await?;
        }
        builder.store(tx, event).await
    })
    .await
}

async fn geolocate(tx: &mut Tx, GeoLocate { key, members, as_geohash }: GeoLocate<'_>) -> Done {
    let set = SortedSet::open(tx, key).await?;
    tx.reply(Part::Array(members.count()))?;
    let mut reply = |tx: &mut Tx, score: Option<f64>| match score.map(Point::from_score) {
        Some(point) if as_geohash => tx.reply(Part::Bulk(&point.geohash_text())),
        Some(point) => reply_point(tx, point),
        None => tx.reply(if as_geohash { Part::Nil } else { Part::NilArray }),
    };
    set.scores(tx, members.iter(), &mut reply).await
}

async fn geodist(tx: &mut Tx, GeoDist { key, from, to, unit_meters }: GeoDist<'_>) -> Done {
    let set = SortedSet::open(tx, key).await?;
    let scores = set.score(tx, from).await?.zip(set.score(tx, to).await?);
    let Some((from, to)) = scores else { return tx.reply(Part::Nil) };
    reply_distance(tx, Point::from_score(from).meters_to(Point::from_score(to)) / unit_meters)
}

async fn georefuse(tx: &mut Tx, GeoRefuse { key, search, error }: GeoRefuse<'_>) -> Done {
    if let Some(search) = search {
        open(tx, key, &search).await?;
    }
    Err(Stop::failure(error))
}

#[cfg(test)]
mod tests {
    #[test]
    fn degrees_are_rounded_like_floats() {
        let mut rng = fastrand::Rng::with_seed(1);
        let random = (0..20_000).map(|_| (rng.f64() - 0.5) * 360.0 / f64::from(1 << rng.u8(..30)));
        for degrees in random.chain([0.0, 180.0, -180.0, 10.0, 2.0_f64.powi(-18), 3.0 * 2.0_f64.powi(-18)]) {
            let text = format!("{degrees:.17}");
            assert_eq!(super::degrees_text(degrees), text.trim_end_matches('0').trim_end_matches('.'));
        }
    }
}
