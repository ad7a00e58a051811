//! The Bloom filter commands: declarations and parsers. `pinion_state::operation::bloom` executes them.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::operation::Sequence;
use pinion_state::operation::bloom::{
    BloomAdd, BloomCard, BloomDebug, BloomExists, BloomInfo, BloomLoad, BloomReserve, BloomScan,
    CAPACITY_MAX, EXPANSION_MAX, Parameters,
};
use pinion_state::operation::sorted_set::parse_score;

use crate::action::Action;
use crate::error::CommandError;
use crate::parse::{Parsed, is, key};
use crate::table::{EMPTY, Keys, Spec};

/// The filter that BF.ADD creates has an error rate below 1%.
const DEFAULTS: Parameters = Parameters { capacity: 100, expansion: 2, precision: 7 };

const WRITE: Spec = Spec {
    flags: "write denyoom",
    categories: "@write @bloom @slow",
    keys: Keys::only("RW access insert"),
    group: "bf",
    since: "8.0.0",
    complexity: "For each item, one lookup in each layer and one write",
    ..EMPTY
};
const READ: Spec = Spec {
    arity: 2,
    flags: "readonly",
    categories: "@read @bloom @slow",
    keys: Keys::only("RO access"),
    complexity: "One lookup",
    ..WRITE
};
const TEST: Spec = Spec { complexity: "For each item, one lookup in each layer", ..READ };

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "bf.reserve",
        arity: -4,
        keys: Keys::only("RW insert"),
        summary: "Creates an empty Bloom filter with an error rate and a capacity",
        complexity: "One lookup and one write",
        parse: reserve,
        ..WRITE
    },
    Spec {
        name: "bf.add",
        arity: 3,
        summary: "Puts an item in a Bloom filter, and tells whether it is new",
        parse: |request| add(request, Some(DEFAULTS), 2, true),
        ..WRITE
    },
    Spec {
        name: "bf.madd",
        arity: -3,
        summary: "Runs BF.ADD for several items",
        parse: |request| add(request, Some(DEFAULTS), 2, false),
        ..WRITE
    },
    Spec {
        name: "bf.insert",
        arity: -4,
        summary: "Runs BF.MADD, with the options for a new filter",
        parse: insert,
        ..WRITE
    },
    Spec {
        name: "bf.loadchunk",
        arity: 4,
        keys: Keys::only("RW insert update"),
        summary: "Rebuilds a Bloom filter from the replies of BF.SCANDUMP",
        complexity: "One lookup and one write for every 512 bytes",
        parse: |request| {
            Ok(Action::operation(&BloomLoad {
                key: key(&request)?,
                cursor: cursor(&request)?,
                chunk: request.arg(3),
            }))
        },
        ..WRITE
    },
    Spec {
        name: "bf.exists",
        arity: 3,
        summary: "Tells whether an item may be in a Bloom filter",
        parse: |request| exists(request, true),
        ..TEST
    },
    Spec {
        name: "bf.mexists",
        arity: -3,
        summary: "Runs BF.EXISTS for several items",
        parse: |request| exists(request, false),
        ..TEST
    },
    Spec {
        name: "bf.card",
        summary: "Counts the items that were new to a Bloom filter",
        parse: |request| Ok(Action::operation(&BloomCard { key: key(&request)? })),
        ..READ
    },
    Spec { name: "bf.info", arity: -2, summary: "Returns the sizes of a Bloom filter", parse: info, ..READ },
    Spec {
        name: "bf.debug",
        summary: "Describes each layer of a Bloom filter",
        parse: |request| Ok(Action::operation(&BloomDebug { key: key(&request)? })),
        ..READ
    },
    Spec {
        name: "bf.scandump",
        arity: 3,
        summary: "Returns the next part of a Bloom filter, for BF.LOADCHUNK",
        complexity: "Reads up to 1 MiB",
        parse: |request| Ok(Action::operation(&BloomScan { key: key(&request)?, cursor: cursor(&request)? })),
        ..READ
    },
];

type Checked<T> = Result<T, CommandError<'static>>;

/// The least `n` for which 1 in 2 to the power of `n` does not exceed an error rate.
fn precision(rate: &[u8]) -> Checked<u64> {
    let rate = parse_score(rate).ok_or(CommandError::Text("ERR bad error rate"))?;
    if !(1e-18..1.0).contains(&rate) {
        return Err(CommandError::Text("ERR error rate must be at least 1e-18, and below 1"));
    }
    Ok((1..).find(|&bits| rate * (1_u64 << bits) as f64 >= 1.0).expect("the rate is not too small"))
}

fn in_range(argument: &[u8], range: std::ops::RangeInclusive<u64>, error: &'static str) -> Checked<u64> {
    let number = parse_i64(argument).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or(CommandError::Text(error))
}

fn capacity(argument: &[u8]) -> Checked<u64> {
    const _: () = assert!(CAPACITY_MAX == 1_099_511_627_776);
    in_range(argument, 1..=CAPACITY_MAX, "ERR capacity must be in the range [1, 1099511627776]")
}

fn cursor(request: &Request<'_>) -> Checked<u64> {
    in_range(request.arg(2), 0..=u64::MAX, "ERR the iterator must be 0, or one that BF.SCANDUMP has returned")
}

/// EXPANSION and NONSCALING.
#[derive(Default)]
struct Growth {
    expansion: Option<u64>,
    is_fixed: bool,
}

impl Growth {
    fn take<'a>(&mut self, option: &[u8], rest: &mut impl Iterator<Item = &'a [u8]>) -> Checked<()> {
        const _: () = assert!(EXPANSION_MAX == 32_768);
        if is(option, "nonscaling") {
            self.is_fixed = true;
        } else {
            let value = rest.next().filter(|_| is(option, "expansion")).ok_or(CommandError::Syntax)?;
            self.expansion =
                Some(in_range(value, 0..=EXPANSION_MAX, "ERR expansion must be in the range [0, 32768]")?);
        }
        Ok(())
    }

    fn expansion(&self) -> Checked<u64> {
        match (self.is_fixed, self.expansion) {
            (true, Some(1..)) => Err(CommandError::Text("ERR Nonscaling filters cannot expand")),
            (true, _) => Ok(0),
            (false, expansion) => Ok(expansion.unwrap_or(DEFAULTS.expansion)),
        }
    }
}

fn reserve(request: Request<'_>) -> Parsed<'_> {
    let (precision, capacity) = (precision(request.arg(2))?, capacity(request.arg(3))?);
    let (mut growth, mut options) = (Growth::default(), request.args(4));
    while let Some(option) = options.next() {
        growth.take(option, &mut options)?;
    }
    let parameters = Parameters { capacity, expansion: growth.expansion()?, precision };
    Ok(Action::operation(&BloomReserve { key: key(&request)?, parameters }))
}

/// The items begin at argument `first`.
fn add(request: Request<'_>, parameters: Option<Parameters>, first: usize, is_single: bool) -> Parsed<'_> {
    let mut packed = Vec::new();
    let items = Sequence::pack(request.args(first), &mut packed);
    Ok(Action::operation(&BloomAdd { key: key(&request)?, parameters, items, is_single }))
}

fn insert(request: Request<'_>) -> Parsed<'_> {
    let (mut parameters, mut creates, mut growth, mut options) =
        (DEFAULTS, true, Growth::default(), request.args(2));
    loop {
        let mut next = || options.next().ok_or(CommandError::Syntax);
        match next()? {
            option if is(option, "items") => break,
            option if is(option, "nocreate") => creates = false,
            option if is(option, "capacity") => parameters.capacity = capacity(next()?)?,
            option if is(option, "error") => parameters.precision = precision(next()?)?,
            option => growth.take(option, &mut options)?,
        }
    }
    if options.len() == 0 {
        return Err(CommandError::Arity("bf.insert"));
    }
    parameters.expansion = growth.expansion()?;
    add(request, creates.then_some(parameters), request.len() - options.len(), false)
}

fn exists(request: Request<'_>, is_single: bool) -> Parsed<'_> {
    let mut packed = Vec::new();
    let items = Sequence::pack(request.args(2), &mut packed);
    Ok(Action::operation(&BloomExists { key: key(&request)?, items, is_single }))
}

fn info(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 3 {
        return Err(CommandError::Arity("bf.info"));
    }
    let index = |field| {
        let found = (0..)
            .zip(["capacity", "size", "filters", "items", "expansion"])
            .find(|(_, name)| is(field, name));
        found.map(|(index, _)| index).ok_or(CommandError::Text("ERR Invalid information value"))
    };
    Ok(Action::operation(&BloomInfo { key: key(&request)?, field: request.get(2).map(index).transpose()? }))
}
