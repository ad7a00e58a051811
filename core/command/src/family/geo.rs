//! The geo commands: declarations and parsers. `pinion_state::operation::geo` executes them.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::operation::Sequence;
use pinion_state::operation::geo::{
    GeoDist, GeoLocate, GeoRefuse, GeoSearch, GeoSearchStore, Point, Search, Shape,
};
use pinion_state::operation::sorted_set::{ZAdd, add, parse_score};

use super::sorted_set::parsers::{NOT_A_FLOAT, NOT_AN_INTEGER, SYNTAX};
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{Begin, Extent, KeySpec, KeyUse, Movable};
use crate::parse::{Parsed, is, key, key_at};
use crate::table::{EMPTY, Keys, Spec};

const STORED: &str = "OW update";
const READ: Spec = Spec {
    flags: "readonly",
    categories: "@read @geo @slow",
    keys: Keys::only("RO access"),
    group: "geo",
    ..EMPTY
};
const WRITE: Spec =
    Spec { flags: "write denyoom", categories: "@write @geo @slow", keys: Keys::only("RW update"), ..READ };

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "geoadd",
        class: Class::CHEAP.and(Class::BOUNDED),
        arity: -5,
        since: "3.2.0",
        summary: "Adds members with coordinates to a sorted set",
        complexity: "Logarithmic for each member",
        parse: geoadd,
        ..WRITE
    },
    Spec {
        name: "geopos",
        arity: -2,
        since: "3.2.0",
        summary: "Returns the coordinates of members",
        complexity: "One lookup for each member",
        parse: |request| locate(request, false),
        ..READ
    },
    Spec {
        name: "geohash",
        arity: -2,
        since: "3.2.0",
        summary: "Returns the geohash strings of members",
        complexity: "One lookup for each member",
        parse: |request| locate(request, true),
        ..READ
    },
    Spec {
        name: "geodist",
        arity: -4,
        since: "3.2.0",
        summary: "Measures how far apart two members are",
        complexity: "Two lookups",
        parse: geodist,
        ..READ
    },
    Spec {
        name: "geosearch",
        arity: -7,
        since: "6.2.0",
        summary: "Returns the members within a circle or a box",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::Search),
        ..READ
    },
    Spec {
        name: "geosearchstore",
        class: Class::COPIES,
        arity: -8,
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: STORED, notes: "" }),
        second_key: Some("RO access"),
        since: "6.2.0",
        summary: "Stores the members within a circle or a box in a key",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::SearchStore),
        ..WRITE
    },
    Spec {
        name: "georadius",
        class: Class::COPIES,
        arity: -6,
        flags: "write denyoom movablekeys",
        categories: "@write @geo @slow",
        movable: Some(Movable { specs: &store_specs(6), find: |request| store_keys(request, 6) }),
        deprecated: Some(("6.2.0", "`GEOSEARCH ... BYRADIUS` or `GEOSEARCHSTORE ... BYRADIUS`")),
        since: "3.2.0",
        summary: "Returns or stores the members within a distance of a point",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::Radius { by_member: false, may_store: true }),
        ..READ
    },
    Spec {
        name: "georadiusbymember",
        class: Class::COPIES,
        arity: -5,
        flags: "write denyoom movablekeys",
        categories: "@write @geo @slow",
        movable: Some(Movable { specs: &store_specs(5), find: |request| store_keys(request, 5) }),
        deprecated: Some((
            "6.2.0",
            "`GEOSEARCH ... FROMMEMBER ... BYRADIUS` or `GEOSEARCHSTORE ... FROMMEMBER ... BYRADIUS`",
        )),
        since: "3.2.0",
        summary: "Returns or stores the members within a distance of a member",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::Radius { by_member: true, may_store: true }),
        ..READ
    },
    Spec {
        name: "georadius_ro",
        arity: -6,
        deprecated: Some(("6.2.0", "`GEOSEARCH key FROMLONLAT longitude latitude BYRADIUS radius unit`")),
        since: "3.2.10",
        summary: "Returns the members within a distance of a point",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::Radius { by_member: false, may_store: false }),
        ..READ
    },
    Spec {
        name: "georadiusbymember_ro",
        arity: -5,
        deprecated: Some(("6.2.0", "`GEOSEARCH key FROMMEMBER member BYRADIUS radius unit`")),
        since: "3.2.10",
        summary: "Returns the members within a distance of a member",
        complexity: "Logarithmic, plus the members in up to 9 cells around the area",
        parse: |request| search(request, Form::Radius { by_member: true, may_store: false }),
        ..READ
    },
];

const fn store_specs(first_option: i32) -> [KeySpec; 2] {
    let extent = Extent::Range { last: 0, step: 1, limit: 0 };
    let store = KeySpec { flags: STORED, notes: "", begin: Begin::Keyword("STORE", first_option), extent };
    [store, KeySpec { begin: Begin::Keyword("STOREDIST", first_option), ..store }]
}

fn store_keys(request: &Request<'_>, first_option: usize) -> Vec<KeyUse> {
    let follows_store = |at: &usize| ["store", "storedist"].iter().any(|name| is(request.arg(at - 1), name));
    (first_option + 1..request.len()).filter(follows_store).map(|at| (at, STORED)).collect()
}

/// Parses the longitude and the latitude from argument `at` on.
fn point(request: &Request<'_>, at: usize) -> Result<Point, String> {
    let [longitude, latitude] = [at, at + 1].map(|at| parse_score(request.arg(at)).ok_or(NOT_A_FLOAT));
    let (longitude, latitude) = (longitude?, latitude?);
    Point::new(longitude, latitude)
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
}

/// The number of meters in a unit.
fn unit(name: &[u8]) -> Result<f64, &'static str> {
    let known = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = known.into_iter().find_map(|(known, meters)| is(name, known).then_some(meters));
    found.ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")
}

/// Parses a radius and its unit from argument `at` on.
fn circle(request: &Request<'_>, at: usize) -> Result<Shape, &'static str> {
    let radius = parse_score(request.arg(at)).ok_or("ERR need numeric radius")?;
    if radius < 0.0 {
        return Err("ERR radius cannot be negative");
    }
    Ok(Shape { width: radius, height: None, unit_meters: unit(request.arg(at + 1))? })
}

/// Parses a width, a height and their unit from argument `at` on.
fn rectangle(request: &Request<'_>, at: usize) -> Result<Shape, &'static str> {
    let width = parse_score(request.arg(at)).ok_or("ERR need numeric width")?;
    let height = parse_score(request.arg(at + 1)).ok_or("ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err("ERR height or width cannot be negative");
    }
    Ok(Shape { width, height: Some(height), unit_meters: unit(request.arg(at + 2))? })
}

fn geoadd(request: Request<'_>) -> Parsed<'_> {
    let (key, mut options, mut first) = (key(&request)?, 0, 2);
    let known = [("nx", add::NX), ("xx", add::XX), ("ch", add::CH)];
    while let Some((_, option)) =
        request.get(first).and_then(|word| known.iter().find(|(name, _)| is(word, name)))
    {
        (options, first) = (options | option, first + 1);
    }
    let rest = request.len() - first;
    if rest == 0 || !rest.is_multiple_of(3) || options & add::NX != 0 && options & add::XX != 0 {
        return Err(CommandError::Syntax);
    }
    let mut entries = Vec::new();
    for at in (first..request.len()).step_by(3) {
        match point(&request, at) {
            Ok(point) => entries.push((point.score(), request.arg(at + 2))),
            Err(error) => {
                return Ok(Action::operation(&GeoRefuse { key, search: None, error: error.as_bytes() }));
            }
        }
    }
    Ok(Action::operation(&ZAdd { key, options, entries: Sequence::pack(entries, &mut Vec::new()) }))
}

fn locate(request: Request<'_>, as_geohash: bool) -> Parsed<'_> {
    let mut packed = Vec::new();
    let members = Sequence::pack(request.args(2), &mut packed);
    Ok(Action::operation(&GeoLocate { key: key(&request)?, members, as_geohash }))
}

fn geodist(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 5 {
        return Err(CommandError::Syntax);
    }
    let unit_meters = request.get(4).map_or(Ok(1.0), unit).map_err(CommandError::Text)?;
    Ok(Action::operation(&GeoDist {
        key: key(&request)?,
        from: request.arg(2),
        to: request.arg(3),
        unit_meters,
    }))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Radius { by_member: bool, may_store: bool },
    Search,
    SearchStore,
}

/// The arguments of a search, as far as they were parsed.
#[derive(Default)]
struct Options<'a> {
    members: Vec<&'a [u8]>,
    center: Option<Point>,
    shape: Option<Shape>,
    /// GEORADIUSBYMEMBER reports an invalid radius only if its key exists.
    shape_error: Option<&'static str>,
    is_descending: Option<bool>,
    count: Option<u64>,
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_point: bool,
    /// The index of the key to store in.
    destination: Option<usize>,
    stores_distance: bool,
}

impl<'a> Options<'a> {
    fn parse(&mut self, request: &Request<'a>, form: Form) -> Result<(), String> {
        let mut at = match form {
            Form::Search => 2,
            Form::SearchStore => {
                self.destination = Some(1);
                3
            }
            Form::Radius { by_member: false, .. } => {
                (self.center, self.shape) = (Some(point(request, 2)?), Some(circle(request, 4)?));
                6
            }
            Form::Radius { by_member: true, .. } => {
                self.members.push(request.arg(2));
                let shape = circle(request, 3);
                (self.shape, self.shape_error) = (Some(shape.unwrap_or_default()), shape.err());
                5
            }
        };
        while at < request.len() {
            at += 1 + self.parse_option(request, at, form)?;
        }
        if self.destination.is_some() && (self.with_distance || self.with_score || self.with_point) {
            let subject =
                if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        }
        let missing = |choices| {
            Err(format!(
                "ERR exactly one of {choices} can be specified for {}",
                request.name().escape_ascii()
            ))
        };
        if self.center.is_none() && self.members.is_empty() {
            return missing("FROMMEMBER or FROMLONLAT");
        }
        if self.shape.is_none() {
            return missing("BYRADIUS and BYBOX");
        }
        if self.takes_any && self.count.is_none() {
            return Err("ERR the ANY argument requires COUNT argument".into());
        }
        Ok(())
    }

    /// Parses the option in argument `at`. Returns the number of its values.
    fn parse_option(&mut self, request: &Request<'a>, at: usize, form: Form) -> Result<usize, String> {
        let name = request.arg(at).to_ascii_lowercase();
        let (is_search, may_store) = match form {
            Form::Radius { may_store, .. } => (false, may_store),
            _ => (true, false),
        };
        let is_box = self.shape.map(|shape| shape.height.is_some());
        let values = match &name[..] {
            b"count" => 1,
            b"store" | b"storedist" if may_store => 1,
            b"frommember" if is_search && self.center.is_none() => 1,
            b"fromlonlat" if is_search && self.members.is_empty() => 2,
            b"byradius" if is_search && is_box != Some(true) => 2,
            b"bybox" if is_search && is_box != Some(false) => 3,
            _ => 0,
        };
        match (&name[..], values) {
            _ if at + values >= request.len() => return Err(SYNTAX.into()),
            (b"withdist", _) => self.with_distance = true,
            (b"withhash", _) => self.with_score = true,
            (b"withcoord", _) => self.with_point = true,
            (b"any", _) => self.takes_any = true,
            (b"asc" | b"desc", _) => self.is_descending = Some(name == b"desc"),
            (b"count", _) => {
                let count = u64::try_from(parse_i64(request.arg(at + 1)).ok_or(NOT_AN_INTEGER)?).ok();
                self.count = Some(count.filter(|&count| count > 0).ok_or("ERR COUNT must be > 0")?);
            }
            (b"store" | b"storedist", 1) => {
                (self.destination, self.stores_distance) = (Some(at + 1), name == b"storedist");
            }
            (b"storedist", _) if form == Form::SearchStore => self.stores_distance = true,
            (b"frommember", 1) => self.members.push(request.arg(at + 1)),
            (b"fromlonlat", 2) => self.center = Some(point(request, at + 1)?),
            (b"byradius", 2) => self.shape = Some(circle(request, at + 1)?),
            (b"bybox", 3) => self.shape = Some(rectangle(request, at + 1)?),
            _ => return Err(SYNTAX.into()),
        }
        Ok(values)
    }
}

fn search(request: Request<'_>, form: Form) -> Parsed<'_> {
    let key = key_at(&request, if form == Form::SearchStore { 2 } else { 1 })?;
    let (mut options, mut packed) = (Options::default(), Vec::new());
    let parsed = options.parse(&request, form);
    let search = Search {
        members: Sequence::pack(options.members.iter().copied(), &mut packed),
        center: options.center.unwrap_or_default(),
        shape: options.shape.unwrap_or_default(),
        shape_error: options.shape_error.map(str::as_bytes),
        is_descending: options.is_descending,
        limit: options.count.map(|count| (count, options.takes_any)),
    };
    let Options { with_distance, with_score, with_point, stores_distance, .. } = options;
    Ok(match (parsed, options.destination) {
        (Err(error), _) => {
            Action::operation(&GeoRefuse { key, search: Some(search), error: error.as_bytes() })
        }
        (Ok(()), None) => {
            Action::operation(&GeoSearch { key, search, with_distance, with_score, with_point })
        }
        (Ok(()), Some(at)) => {
            let (destination, is_radius) = (key_at(&request, at)?, form != Form::SearchStore);
            Action::operation(&GeoSearchStore { destination, key, search, stores_distance, is_radius })
        }
    })
}
