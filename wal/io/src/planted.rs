//! Planted bugs: deliberate defects, each of which shows that a check is able to fail.
//!
//! In builds without debug assertions, such as releases, [`is`] is the constant `false`. The bugs
//! are then not compiled in, and this module contains nothing else. In other builds, each thread
//! may have one active bug, selected by name. [`plant`] sets it, and the environment variable
//! `PINION_PLANTED` gives the initial value.
//!
//! | name | what goes wrong |
//! |---|---|
//! | `acknowledge-before-sync` | a position counts as stable when its flush was submitted |
//! | `ignored-sync-error` | a failed flush counts as completed |
//! | `retry-failed-sync` | a failed flush is synced again instead of poisoning the log |
//! | `lost-directory-sync` | segments enter the pool before their names are durable |
//! | `woken-without-a-name` | a segment file that rested is written to before its new name is durable |
//! | `checksum-without-position` | recovery accepts a valid block at a place where it was not written |
//! | `cut-record-comes-back` | an open does not record where it cut, and goes on in the same incarnation |
//! | `torn-acknowledged-cut` | damage to acknowledged records is cut off as if it were a torn tail |
//! | `incomplete-epoch-kept` | recovery keeps the parts of a commit epoch that one log lacks |
//! | `kept-epoch-not-marked` | recovery leaves a kept part in doubt, and the next one judges it again |
//! | `acceptance-for-ever` | what was damaged after an acceptance counts as accepted too |
//! | `unreadable-refuses-the-log` | a sector that cannot be read keeps the whole log from opening |
//! | `shared-file-removed-early` | a file on a volume is removed with its first link |
//! | `full-disk-poisons` | a log that finds no space for a segment fails for good |

/// Whether the bug `name` is planted on this thread.
#[cfg(not(debug_assertions))]
#[inline(always)]
#[must_use]
pub const fn is(_name: &str) -> bool {
    false
}

#[cfg(debug_assertions)]
thread_local! {
    static PLANTED: std::cell::RefCell<String> =
        std::cell::RefCell::new(std::env::var("PINION_PLANTED").unwrap_or_default());
}

/// Whether the bug `name` is planted on this thread.
#[cfg(debug_assertions)]
#[must_use]
pub fn is(name: &str) -> bool {
    PLANTED.with_borrow(|planted| planted == name)
}

/// Plants the bug `name` on this thread, in place of the one before; `""` plants none.
#[cfg(debug_assertions)]
pub fn plant(name: &str) {
    PLANTED.set(name.to_owned());
}

/// Checks that each of `tests` of this test program fails with the bug planted. Each runs in its own process.
/// The test harness runs the same tests without the bug.
///
/// # Panics
/// If one of them passes or does not exist.
#[cfg(debug_assertions)]
pub fn assert_caught(bug: &str, tests: &[&str]) {
    for test in tests {
        let output = std::process::Command::new(std::env::current_exe().expect("a program knows its path"))
            .args([test, "--exact", "--include-ignored"])
            .envs([("PINION_PLANTED", bug), ("RUST_BACKTRACE", "0")])
            .output()
            .expect("this program can be started");
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("running 1 test\n"), "there is no test {test}");
        assert!(!output.status.success(), "{bug} was not caught by {test}");
    }
}
