//! What `lsm/src/cache` names of its crate, with the fields that it uses and no files behind them.
//!
//! What a hit, an insertion or an eviction of a block works on has the type that it has there. The rest does nothing.

pub mod ids {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct TreeId(pub u32);

    #[derive(Clone, Copy, Default)]
    pub struct FileNumber(pub u64);
}

pub mod format {
    use crate::ids::{FileNumber, TreeId};

    #[derive(Clone, Copy, Default)]
    pub struct Origin {
        pub tree: TreeId,
        pub number: FileNumber,
    }
}

pub mod table {
    use std::cell::Cell;

    use crate::cache::Held;
    use crate::format::Origin;
    use crate::ids::TreeId;

    pub mod block {
        pub struct Block;

        impl Block {
            pub fn memory_bytes(&self) -> usize {
                std::hint::black_box(crate::trace::BLOCK_BYTES)
            }

            pub fn bytes_at(&self) -> *const u8 {
                std::ptr::from_ref(self).cast()
            }
        }
    }

    pub struct Meta {
        pub blocks: Vec<Held<block::Block>>,
        pub cached_blocks: Cell<u32>,
    }

    impl Meta {
        pub fn new(blocks: usize) -> Self {
            Self { blocks: (0..blocks).map(|_| Held::default()).collect(), cached_blocks: Cell::new(0) }
        }

        pub fn memory_bytes(&self) -> usize {
            0
        }
    }

    #[derive(Default)]
    pub struct Extent {
        pub start: u64,
    }

    #[derive(Default)]
    pub struct Partition {
        pub tree: TreeId,
        pub origin: Origin,
        pub extent: Extent,
        pub meta: Held<Meta>,
    }
}

pub mod blob {
    use std::cell::RefCell;

    use rustc_hash::FxHashMap;

    use crate::cache::Held;
    use crate::format::Origin;
    use crate::ids::TreeId;
    pub use crate::table::block::Block as Value;

    pub struct BlobInfo {
        pub origin: Origin,
    }

    pub struct BlobFile {
        pub tree: TreeId,
        pub info: BlobInfo,
        pub cached: RefCell<FxHashMap<u64, Held<Value>>>,
    }
}

pub mod semaphore {
    #[derive(Clone)]
    pub struct ByteSemaphore;

    impl ByteSemaphore {
        pub fn new(_bytes_max: usize) -> Self {
            Self
        }

        pub fn set_bytes_max(&self, _bytes_max: usize) {}
    }
}

pub mod row_cache {
    #[expect(dead_code, reason = "no row is offered")]
    pub struct Balance {
        pub budget_bytes: usize,
        pub block_bytes: usize,
        pub read_bytes: usize,
    }

    #[derive(Default)]
    pub struct RowCache;

    impl RowCache {
        pub fn bytes(&self) -> usize {
            std::hint::black_box(0)
        }

        pub fn wanted_bytes(&self, _balance: Balance) -> usize {
            std::hint::black_box(0)
        }

        pub fn resize(&self, _bytes: usize, _slab: &crate::slab::Slab) {}

        pub fn leave_room(&self) {}

        pub fn lacks_a_page(&self) -> bool {
            std::hint::black_box(false)
        }

        pub fn take_lacking_bytes(&self) -> usize {
            std::hint::black_box(0)
        }
    }
}

pub mod slab {
    pub const PIECE_BYTES_MIN: usize = 4096;

    #[derive(Clone)]
    pub struct Slab;

    impl Slab {
        pub const fn set_heap_bytes(&self, _bytes: usize) {}

        pub fn new() -> Self {
            Self
        }

        pub fn change_kept_bytes(&self, _before: usize, _now: usize) {}
    }

    pub fn prefetch(_at: *const u8) {}
}
