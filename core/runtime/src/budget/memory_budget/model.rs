//! Model checks of the chunk pool, over every interleaving of cores that reserve and release
//! chunks. The production source file is compiled against the checker's shared-memory types.
#![expect(clippy::duplicate_mod, reason = "the second copy stands on the model checker's shared memory")]

use loom::thread;

/// The checker's shared memory, in the place of the standard library's.
mod sync {
    pub use loom::sync::Arc;
    pub use loom::sync::atomic::{AtomicU64, Ordering};

    std::thread_local! {
        static PLANTED: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
    }

    /// Plants the bug `name`; none for "".
    pub fn plant(name: &'static str) {
        PLANTED.set(name);
    }

    pub fn planted(name: &str) -> bool {
        PLANTED.get() == name
    }
}

#[path = "pool.rs"]
mod pool;

use pool::Pool;
use sync::plant;

/// Two cores each reserve 2 of 3 chunks, and one releases a chunk. The held and the free chunks add
/// up to the total.
fn two_cores_reserve() {
    loom::model(|| {
        let pool = Pool::new(3);
        let sibling = pool.clone();
        let other = thread::spawn(move || {
            let taken = sibling.take(2);
            if taken == 2 {
                sibling.give(1);
                return 1;
            }
            sibling.want(true);
            sibling.want(false);
            taken
        });
        let own = pool.take(2);
        let other = other.join().expect("the sibling ends");
        assert!(!pool.is_wanted());
        assert_eq!(own + other + pool.free(), 3, "{own} and {other} are reserved");
    });
}

/// O1: no chunk is reserved twice, and none is lost, in any interleaving.
#[test]
fn chunks_are_reserved_once_and_none_is_lost() {
    two_cores_reserve();
}

#[test]
fn a_double_reservation_is_caught() {
    plant("double-reservation");
    let caught = std::panic::catch_unwind(two_cores_reserve).is_err();
    plant("");
    assert!(caught);
}
