//! The geo commands.

use super::super::sorted_sets::DISTANCES_KEY;
use super::{Generator, Request};

/// Its members are all at different points, so no two are equally far from a center.
const GEO_KEY: &[u8] = b"{a}geo";
/// Points cluster around these: in Europe, at the date line, near a pole and near the origin.
const CENTERS: [(f64, f64); 4] = [(13.4, 38.1), (179.9, -17.0), (-40.0, 84.0), (0.0, 0.0)];
const CORNERS: [[&str; 2]; 3] = [["180", "85.05112878"], ["-180", "-85.05112878"], ["0", "0"]];

impl Generator {
    pub(super) fn geo(&mut self) -> Request {
        let key = if self.one_in(8) { self.near_key() } else { GEO_KEY.to_vec() };
        let (name, arguments) = match self.rng.u8(0..24) {
            0..=4 => (b"geoadd".to_vec(), self.geoadd_arguments()),
            5 | 6 => (self.of(&["geopos", "geohash"]), (0..self.below(4)).map(|_| self.place()).collect()),
            7 | 8 => {
                let unit = self.some_of(&["m", "KM", "ft", "mi", "yd"], 1);
                (b"geodist".to_vec(), [vec![self.place(), self.place()], unit].concat())
            }
            9 => return vec![b"zadd".to_vec(), self.near_key(), self.float(), self.place()],
            10..=16 => return self.georadius(key),
            _ => return self.geosearch(key),
        };
        [vec![name, key], arguments].concat()
    }

    fn place(&mut self) -> Vec<u8> {
        let places = if self.one_in(3) { 300 } else { 8 };
        format!("place:{}", self.below(places)).into_bytes()
    }

    fn point(&mut self) -> Request {
        let ((longitude, latitude), spread) =
            (CENTERS[self.below(4)], [0.01, 0.01, 1.0, 1.0, 160.0][self.below(5)]);
        let longitude = (longitude + (self.rng.f64() - 0.5) * spread + 540.0) % 360.0 - 180.0;
        let latitude = (latitude + (self.rng.f64() - 0.5) * spread) % 85.0;
        vec![longitude.to_string().into_bytes(), latitude.to_string().into_bytes()]
    }

    fn center(&mut self) -> Request {
        match self.rng.u8(0..16) {
            0 => vec![self.of(&["181", "x", "-inf", "3.25"]), self.of(&["85.06", "nan", "-90"])],
            1 => CORNERS[self.below(3)].map(Vec::from).to_vec(),
            _ => self.point(),
        }
    }

    fn geoadd_arguments(&mut self) -> Request {
        let mut arguments = self.some_of(&["nx", "XX", "ch", "CH"], 2);
        let most = if self.one_in(4) { 100 } else { 3 };
        for _ in 0..1 + self.below(most) {
            arguments.extend([self.point(), vec![self.place()]].concat());
        }
        match self.below(16) {
            corner @ 0..3 => {
                arguments.extend(CORNERS[corner].map(Vec::from));
                arguments.push(format!("place:{corner}").into_bytes());
            }
            3 => arguments.extend([self.of(&["180.1", "x", "1e9"]), self.number(), self.place()]),
            _ => {}
        }
        arguments
    }

    /// One or two lengths, and their unit.
    fn lengths(&mut self, count: usize) -> Request {
        let mut length = |_| match self.rng.u8(0..24) {
            0 => self.of(&["0", "-1", "x", "inf", "1e-300"]),
            _ => (self.rng.f64() * 10_f64.powi(self.rng.i32(0..6))).to_string().into_bytes(),
        };
        let mut lengths: Request = (0..count).map(&mut length).collect();
        lengths.push(if self.one_in(24) { b"yd".to_vec() } else { self.of(&["m", "km", "KM", "ft", "mi"]) });
        lengths
    }

    fn search_options(&mut self, key: &[u8], stores: bool) -> Request {
        let most = if stores && !self.one_in(8) { 0 } else { 3 };
        let mut options = self.some_of(&["withdist", "WITHCOORD", "withhash"], most);
        options.extend(self.some_of(&["asc", "DESC"], 1));
        // The partial sort of Redis leaves equal distances in an arbitrary order.
        if key == GEO_KEY && self.one_in(2) {
            options.extend([b"count".to_vec(), self.of(&["1", "2", "5", "20", "1000", "0", "-1", "x"])]);
            options.extend(self.some_of(&["any"], 1));
        } else if self.one_in(16) {
            options.push(b"any".to_vec());
        }
        options
    }

    fn georadius(&mut self, key: Vec<u8>) -> Request {
        let head = match self.one_in(2) {
            true => [vec![self.of(&["georadius", "georadius_ro"]), key.clone()], self.center()].concat(),
            false => vec![self.of(&["georadiusbymember", "georadiusbymember_ro"]), key.clone(), self.place()],
        };
        let store = match self.rng.u8(0..8) {
            0 => vec![b"store".to_vec(), self.near_key()],
            1 => vec![b"STOREDIST".to_vec(), DISTANCES_KEY.to_vec()],
            _ => Vec::new(),
        };
        [head, self.lengths(1), self.search_options(&key, !store.is_empty()), store].concat()
    }

    fn geosearch(&mut self, key: Vec<u8>) -> Request {
        let mut request = match self.rng.u8(0..8) {
            0 => vec![b"geosearchstore".to_vec(), self.near_key(), key.clone()],
            1 => vec![b"geosearchstore".to_vec(), DISTANCES_KEY.to_vec(), key.clone(), b"storedist".to_vec()],
            _ => vec![b"geosearch".to_vec(), key.clone()],
        };
        let mut parts = vec![self.search_options(&key, request.len() > 2)];
        for is_center in [true, false] {
            for _ in 0..if self.one_in(10) { 2 * self.below(2) } else { 1 } {
                parts.push(match (is_center, self.one_in(2)) {
                    (true, true) => vec![b"frommember".to_vec(), self.place()],
                    (true, false) => [vec![b"FROMLONLAT".to_vec()], self.center()].concat(),
                    (false, true) => [vec![b"byradius".to_vec()], self.lengths(1)].concat(),
                    (false, false) => [vec![b"bybox".to_vec()], self.lengths(2)].concat(),
                });
            }
        }
        self.rng.shuffle(&mut parts);
        request.extend(parts.concat());
        request
    }
}
