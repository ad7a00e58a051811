//! A data directory that an earlier program wrote.
//!
//! `core/testdata/store-fd9574e.tar.gz` is of the server of that commit, from before checkpoints, blob files, guards and clusters, with
//! `--cores 0 --groups 4`. It was told this, and then killed:
//!
//! | | |
//! |---|---|
//! | to tables | `SET kN old-N` for N below 600; `SET flushed 1`; `SETRANGE long 19999 x`; `SET lasting v PXAT 4102444800000`; `PINION FLUSH` |
//! | to other tables | `SET kN new-N` for N below 200; `DEL kN` for N from 200 to 299; `PINION FLUSH` |
//! | to the log only | `INCR flushed`, three times; `APPEND kN +` for N below 50; `DEL k599` |

use super::*;

const STORE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/store-fd9574e.tar.gz");

fn value(key: u32) -> String {
    match key {
        0..50 => format!("new-{key}+"),
        50..200 => format!("new-{key}"),
        200..300 | 599 => "(nil)".to_owned(),
        _ => format!("old-{key}"),
    }
}

/// D1: all of it is there, its log is replayed exactly once, and new rows live beside the old ones.
#[test]
fn a_store_of_an_earlier_program_is_served() {
    let scratch = Scratch::new("earlier");
    let unpacked =
        Command::new("tar").args(["--no-same-owner", "-xzf", STORE, "-C"]).arg(scratch.path()).status();
    assert!(unpacked.expect("tar is there").success());
    let cpus = cpus(1).expect("there is a CPU");
    for counted in ["5", "6"] {
        let mut server = Server::start(&scratch, &["--cores", &cpus, "--memory", "256MiB"]);
        let mut client = server.connect();
        for key in 0..600 {
            assert_eq!(client.ask(&["GET", &format!("k{key}")]), value(key));
        }
        assert_eq!(client.ask(&["GET", "long"]), "\0".repeat(19_999) + "x");
        assert_eq!(client.ask(&["PEXPIRETIME", "lasting"]), "4102444800000");
        assert_eq!(client.ask(&["DBSIZE"]), "502");
        assert_eq!(client.ask(&["INCR", "flushed"]), counted);
        assert_eq!(client.ask(&["PINION", "FLUSH"]), "OK");
        server.kill();
    }
}
