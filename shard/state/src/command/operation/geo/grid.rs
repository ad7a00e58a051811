//! Points, their scores, and the grid cells that cover an area.
//!
//! A score is a geohash: the interleaved bits of a column and a row in a grid of 2^26 by 2^26 cells.
//! The cells of a coarser grid are ranges of scores.
//!
//! Replicas must compute identical bits. Trigonometry therefore comes from the `libm` crate, and
//! everything else is exact in IEEE 754. The order of the operations gives the results of Redis.

use std::f64::consts::PI;
use std::ops::Range;

use libm::{asin, cos, sin};

/// Bits of a column or a row in a score.
const BITS: u32 = 26;
const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.051_128_78;
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;
const RADIANS_PER_DEGREE: f64 = PI / 180.0;

/// A place on Earth, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// A circle or a box around a point.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shape {
    /// The radius of a circle, or the width of a box.
    pub width: f64,
    /// The height of a box.
    pub height: Option<f64>,
    /// The unit of both, and of the distances in the result.
    pub unit_meters: f64,
}

/// The index of the slice that holds `degrees`, if `-max..max` is cut into `2^bits` slices.
fn slice_of(degrees: f64, max: f64, bits: u32) -> u32 {
    ((degrees + max) / (2.0 * max) * f64::from(1_u32 << bits)) as u32
}

/// The degrees in such a slice.
fn slice_bounds(index: u32, max: f64, bits: u32) -> Range<f64> {
    let edge = |index: u32| -max + f64::from(index) / f64::from(1_u32 << bits) * (2.0 * max);
    edge(index)..edge(index.wrapping_add(1))
}

/// Mask number `n` has runs of `1 << n` bits, with gaps of the same length.
const RUNS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Puts the bits of the row in the even places, and those of the column in the odd ones.
fn interleave(column: u32, row: u32) -> u64 {
    let spread = |index: u32| (0..5).rfold(u64::from(index), |bits, n| (bits | bits << (1 << n)) & RUNS[n]);
    spread(column) << 1 | spread(row)
}

fn even_bits(bits: u64) -> u32 {
    (0..5).fold(bits & RUNS[0], |bits, n| (bits | bits >> (1 << n)) & RUNS[n + 1]) as u32
}

impl Point {
    /// Returns `None` for coordinates outside the grid.
    #[must_use]
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX)
            .then_some(Self { longitude, latitude })
    }

    /// The score that stores the point.
    #[must_use]
    pub fn score(self) -> f64 {
        self.geohash(LATITUDE_MAX) as f64
    }

    fn geohash(self, latitude_max: f64) -> u64 {
        interleave(slice_of(self.longitude, LONGITUDE_MAX, BITS), slice_of(self.latitude, latitude_max, BITS))
    }

    /// The center of the cell that a score names. Any score names one.
    pub(super) fn from_score(score: f64) -> Self {
        // A score that GEOADD cannot have written converts as it does in Redis on x86-64.
        let bits = if score < 0.0 { score as i64 as u64 } else { u64::try_from(score as u128).unwrap_or(0) };
        let center = |index, max: f64| {
            let Range { start, end } = slice_bounds(index, max, BITS);
            ((start + end) / 2.0).clamp(-max, max)
        };
        Self {
            longitude: center(even_bits(bits >> 1), LONGITUDE_MAX),
            latitude: center(even_bits(bits), LATITUDE_MAX),
        }
    }

    /// The standard geohash, whose grid reaches the poles. As in Redis, its last digit is always 0.
    pub(super) fn geohash_text(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = self.geohash(90.0) >> 2 << 5;
        std::array::from_fn(|place| DIGITS[(bits >> (5 * (10 - place)) & 31) as usize])
    }

    /// The great-circle distance, by the haversine formula.
    pub(super) fn meters_to(self, other: Self) -> f64 {
        let [from, to] = [self.latitude, other.latitude].map(|degrees| degrees * RADIANS_PER_DEGREE);
        let east = sin((other.longitude * RADIANS_PER_DEGREE - self.longitude * RADIANS_PER_DEGREE) / 2.0);
        if east == 0.0 {
            return EARTH_RADIUS_METERS * (to - from).abs();
        }
        let north = sin((to - from) / 2.0);
        let haversine = north * north + cos(from) * cos(to) * east * east;
        2.0 * EARTH_RADIUS_METERS * asin(haversine.sqrt().min(1.0))
    }
}

impl Shape {
    /// The distance in meters from the center to a point within the shape.
    pub(super) fn distance_within(self, center: Point, point: Point) -> Option<f64> {
        let width = self.width * self.unit_meters;
        // Most points of the cells are too far north or south. The margin exceeds any error of rounding.
        let north = EARTH_RADIUS_METERS * RADIANS_PER_DEGREE * (point.latitude - center.latitude).abs();
        if north > 1.0 + 1.001 * self.height.map_or(width, |height| height * self.unit_meters / 2.0) {
            return None;
        }
        let Some(height) = self.height else {
            return Some(center.meters_to(point)).filter(|&meters| meters <= width);
        };
        let corner = Point { latitude: point.latitude, ..center };
        let is_within = corner.meters_to(center) <= height * self.unit_meters / 2.0
            && point.meters_to(corner) <= width / 2.0;
        is_within.then(|| center.meters_to(point))
    }

    /// The longitudes and the latitudes that the shape covers, approximately.
    fn bounds(self, center: Point) -> [Range<f64>; 2] {
        let (east, north) =
            self.height.map_or((self.width, self.width), |height| (self.width / 2.0, height / 2.0));
        let [east, north] = [east, north].map(|units| self.unit_meters * units / EARTH_RADIUS_METERS);
        let north = north / RADIANS_PER_DEGREE;
        let widest = if center.latitude < 0.0 { center.latitude - north } else { center.latitude + north };
        let east = east / cos(widest * RADIANS_PER_DEGREE) / RADIANS_PER_DEGREE;
        [center.longitude - east..center.longitude + east, center.latitude - north..center.latitude + north]
    }

    /// The bits of a grid whose cells are about as large as the shape.
    fn grid_bits(self, center: Point) -> u32 {
        let half_diagonal =
            |height: f64| (self.width / 2.0 * (self.width / 2.0) + height / 2.0 * (height / 2.0)).sqrt();
        let radius = self.height.map_or(self.width, half_diagonal) * self.unit_meters;
        let doublings = std::iter::successors(Some(radius), |meters| Some(meters * 2.0));
        let doublings = doublings.take(64).take_while(|&meters| meters < HALF_EQUATOR_METERS).count() as u32;
        // Cells are narrower near the poles.
        let polar = [66.0, 80.0].into_iter().filter(|&limit| center.latitude.abs() > limit).count() as u32;
        doublings.saturating_sub(1 + polar).clamp(1, BITS)
    }

    /// The score ranges of up to 9 cells that cover the shape, in the order in which Redis visits them.
    pub(super) fn cells(self, center: Point) -> Vec<Range<f64>> {
        const STEPS: [[i32; 2]; 9] =
            [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];
        let [longitudes, latitudes] = self.bounds(center);
        let axes = |bits| {
            [(center.longitude, LONGITUDE_MAX, &longitudes), (center.latitude, LATITUDE_MAX, &latitudes)].map(
                |(degrees, max, covered)| Axis {
                    index: slice_of(degrees, max, bits),
                    max,
                    bits,
                    covered: covered.clone(),
                },
            )
        };
        let mut bits = self.grid_bits(center);
        if bits > 1 && axes(bits).iter().any(Axis::is_too_fine) {
            bits -= 1;
        }
        let ([columns, rows], mut cells) = (axes(bits), Vec::new());
        for [east, north] in
            STEPS.into_iter().filter(|&[east, north]| columns.needs(east) && rows.needs(north))
        {
            let cell = interleave(columns.neighbor(east), rows.neighbor(north));
            let [start, end] = [cell, cell + 1].map(|cell| (cell << (2 * (BITS - bits))) as f64);
            if !cells.contains(&(start..end)) {
                cells.push(start..end);
            }
        }
        cells
    }
}

/// The column or the row of a search's center in a grid.
struct Axis {
    index: u32,
    max: f64,
    bits: u32,
    /// The degrees that the search must cover.
    covered: Range<f64>,
}

impl Axis {
    /// The index `step` slices away. The grid wraps around.
    const fn neighbor(&self, step: i32) -> u32 {
        if step == 0 { self.index } else { self.index.wrapping_add_signed(step) % (1 << self.bits) }
    }

    fn bounds(&self, step: i32) -> Range<f64> {
        slice_bounds(self.neighbor(step), self.max, self.bits)
    }

    /// Whether the search reaches beyond the neighbors.
    fn is_too_fine(&self) -> bool {
        self.bounds(1).end < self.covered.end || self.bounds(-1).start > self.covered.start
    }

    /// Whether the search may reach into a neighbor.
    fn needs(&self, step: i32) -> bool {
        let own = self.bounds(0);
        let ends_before =
            step < 0 && own.start < self.covered.start || step > 0 && own.end > self.covered.end;
        self.bits < 2 || !ends_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these scores, and a replay must compute the same distances.
    #[test]
    fn scores_and_distances_keep_their_bits() {
        let scores = [(13.361_389, 38.115_556), (15.087_269, 37.502_669)]
            .map(|(longitude, latitude)| Point::new(longitude, latitude).expect("it is on the grid").score());
        assert_eq!(scores, [3_479_099_956_230_698.0, 3_479_447_370_796_909.0]);
        let [palermo, catania] = scores.map(Point::from_score);
        assert_eq!(&palermo.geohash_text(), b"sqc8b49rny0");
        assert_eq!(palermo.meters_to(catania).to_string(), "166274.15156960033");
    }
}
