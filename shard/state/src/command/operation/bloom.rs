//! The `BF.*` commands. `docs/internals/data-types.md` explains the design.

mod filter;

use filter::{Filter, PAGE_BYTES, Shape};

use super::Sequence;
use crate::Key;
use crate::command::tx::{Class, Done, Stop, Tx};
use crate::encoding::part::Part;

/// The greatest capacity that a client may ask for.
pub const CAPACITY_MAX: u64 = 1 << 40;
/// The greatest factor by which a filter may grow.
pub const EXPANSION_MAX: u64 = 32_768;
/// A chunk of BF.SCANDUMP has at most this many pages, about 1 MiB.
const CHUNK_PAGES_MAX: usize = 2_048;
/// The same in bytes. Each page has a name.
pub const CHUNK_BYTES_MAX: usize = CHUNK_PAGES_MAX * (8 + PAGE_BYTES);
/// The cursor of BF.SCANDUMP after the header. Later ones add the number of the next page.
const FIRST_PAGE_CURSOR: u64 = 1;

const NOT_FOUND: &str = "ERR not found";
const EXISTS: &str = "ERR item exists";
const BAD_DATA: &str = "ERR received bad data: pass the chunks of Pinion's BF.SCANDUMP in their order, and add no item during the scan";

/// Items.
pub type Items<'a> = Sequence<'a, &'a [u8]>;

/// What a client chooses for a new filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameters {
    /// The items of its first layer.
    pub capacity: u64,
    /// Each layer holds this many times the items of the one before. With 0 there is only one.
    pub expansion: u64,
    /// The rate of false positives is at most 1 in 2 to this power.
    pub precision: u64,
}

struct_arguments! {
    Parameters { capacity, expansion, precision }
}

operations! {
    family 17;

    /// BF.RESERVE.
    write 1 BloomReserve { key: Key<'a>, parameters: Parameters } => boxed;
    /// BF.MADD and BF.INSERT. BF.ADD replies without an array. Without `parameters`, the filter must exist.
    write 2 BloomAdd { key: Key<'a>, parameters: Option<Parameters>, items: Items<'a>, is_single: bool } => boxed;
    /// BF.LOADCHUNK.
    write 3 BloomLoad { key: Key<'a>, cursor: u64, chunk: &'a [u8] } => boxed;
    /// BF.MEXISTS. BF.EXISTS replies without an array.
    read 4 BloomExists { key: Key<'a>, items: Items<'a>, is_single: bool } => boxed;
    /// BF.CARD.
    read 5 BloomCard { key: Key<'a> } => boxed;
    /// BF.INFO. It replies with a map: of all fields, or of the one with this index.
    read 6 BloomInfo { key: Key<'a>, field: Option<u8> } => boxed;
    /// BF.SCANDUMP.
    read 7 BloomScan { key: Key<'a>, cursor: u64 } => boxed;
    /// BF.DEBUG.
    read 8 BloomDebug { key: Key<'a> } => boxed;
}

/// Executes a Bloom filter operation.
trait Run {
    async fn run(self, tx: &mut Tx) -> Done;
}

/// These futures would enlarge the one that all operations share.
async fn boxed(tx: &mut Tx, operation: impl Run) -> Done {
    Box::pin(operation.run(tx)).await
}

async fn require<'k>(tx: &mut Tx, key: Key<'k>) -> Done<Filter<'k>> {
    Filter::open(tx, key).await?.ok_or_else(|| Stop::failure(NOT_FOUND))
}

fn create<'k>(tx: &mut Tx, key: Key<'k>, shape: Option<Shape>) -> Done<Filter<'k>> {
    Ok(Filter::create(tx, key, shape.ok_or_else(|| Stop::failure(BAD_DATA))?))
}

impl Run for BloomReserve<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        if Filter::open(tx, self.key).await?.is_some() {
            return Err(Stop::failure(EXISTS));
        }
        create(tx, self.key, Shape::new(self.parameters, 0))?.save(tx)?;
        tx.notify(Class::Generic, "bf.reserve", self.key);
        tx.reply(Part::Ok)
    }
}

impl Run for BloomAdd<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let mut filter = match (Filter::open(tx, self.key).await?, self.parameters) {
            (Some(filter), _) => filter,
            (None, Some(parameters)) => create(tx, self.key, Shape::new(parameters, 0))?,
            (None, None) => return Err(Stop::failure(NOT_FOUND)),
        };
        let before = filter.shape.items;
        let full: &[u8] = match filter.shape.parameters.expansion {
            0 => b"ERR non scaling filter is full",
            _ => b"ERR the filter has 128 full layers: rebuild it with a greater capacity",
        };
        if !self.is_single {
            tx.reply(Part::Array(self.items.count()))?;
        }
        for item in self.items.iter().take(if self.is_single { 1 } else { usize::MAX }) {
            match filter.add(tx, item).await? {
                Some(is_new) => tx.reply(is_new)?,
                None if self.is_single => return Err(Stop::failure(full)),
                None => tx.reply(Part::Failure(full))?,
            }
        }
        if filter.shape.items > before {
            tx.notify(Class::Generic, "bf.add", self.key);
            filter.save(tx)?;
        }
        Ok(())
    }
}

impl Run for BloomExists<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let filter = Filter::open(tx, self.key).await?;
        if !self.is_single {
            tx.reply(Part::Array(self.items.count()))?;
        }
        for item in self.items.iter().take(if self.is_single { 1 } else { usize::MAX }) {
            let exists = match &filter {
                Some(filter) => filter.contains(tx, item).await?,
                None => tx.pace().await.map(|()| false)?,
            };
            tx.reply(exists)?;
        }
        Ok(())
    }
}

impl Run for BloomCard<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let items = Filter::open(tx, self.key).await?.map_or(0, |filter| filter.shape.items);
        tx.reply(items.cast_signed())
    }
}

impl Run for BloomInfo<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let shape = require(tx, self.key).await?.shape;
        let fields = [
            ("Capacity", shape.layers().map(|layer| layer.capacity).sum()),
            ("Size", shape.layers().map(|layer| layer.pages * PAGE_BYTES as u64).sum()),
            ("Number of filters", shape.layers().count() as u64),
            ("Number of items inserted", shape.items),
            ("Expansion rate", shape.parameters.expansion),
        ];
        let wanted =
            Vec::from_iter((0..).zip(fields).filter(|(index, _)| self.field.is_none_or(|it| it == *index)));
        tx.reply(Part::Map(wanted.len() as u32))?;
        for (_, (name, value)) in wanted {
            tx.reply(Part::Simple(name.as_bytes()))?;
            tx.reply(if value == 0 && name == "Expansion rate" {
                Part::Nil
            } else {
                value.cast_signed().into()
            })?;
        }
        Ok(())
    }
}

impl Run for BloomDebug<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let shape = require(tx, self.key).await?.shape;
        tx.reply(Part::array(1 + shape.layers().count()))?;
        tx.reply(Part::Bulk(format!("size:{}", shape.items).as_bytes()))?;
        shape.layers().try_for_each(|layer| {
            let bytes = layer.pages * PAGE_BYTES as u64;
            tx.reply(Part::Bulk(
                format!("bytes:{bytes} hashes:{} capacity:{}", layer.hashes, layer.capacity).as_bytes(),
            ))
        })
    }
}

impl Run for BloomScan<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let filter = require(tx, self.key).await?;
        let (cursor, chunk) = match self.cursor.checked_sub(FIRST_PAGE_CURSOR) {
            None => (FIRST_PAGE_CURSOR, filter.shape.encode()),
            Some(from) => {
                let (chunk, last) = filter.export(tx, from, CHUNK_PAGES_MAX).await?;
                (last.map_or(0, |last| FIRST_PAGE_CURSOR + last + 1), chunk)
            }
        };
        tx.reply(Part::Array(2))?;
        tx.reply(cursor.cast_signed())?;
        tx.reply(Part::Bulk(&chunk))
    }
}

impl Run for BloomLoad<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        match Filter::open(tx, self.key).await? {
            Some(_) if self.cursor == FIRST_PAGE_CURSOR => return Err(Stop::failure(EXISTS)),
            Some(filter) => import(tx, filter, self.chunk).await?,
            None if self.cursor == FIRST_PAGE_CURSOR => restore(tx, self.key, self.chunk, b"").await?,
            None => return Err(Stop::failure(NOT_FOUND)),
        }
        tx.notify(Class::Generic, "bf.loadchunk", self.key);
        tx.reply(Part::Ok)
    }
}

async fn import(tx: &mut Tx, mut filter: Filter<'_>, pages: &[u8]) -> Done {
    if filter.import(tx, pages).await? { filter.save(tx) } else { Err(Stop::failure(BAD_DATA)) }
}

/// The header and the pages of a filter.
pub(super) async fn dump(tx: &mut Tx, key: Key<'_>) -> Done<[Vec<u8>; 2]> {
    let filter = require(tx, key).await?;
    Ok([filter.shape.encode(), filter.export(tx, 0, usize::MAX).await?.0])
}

/// Creates a filter from what [`dump`] returns.
pub(super) async fn restore(tx: &mut Tx, key: Key<'_>, header: &[u8], pages: &[u8]) -> Done {
    let filter = create(tx, key, Shape::decode(header))?;
    import(tx, filter, pages).await
}
