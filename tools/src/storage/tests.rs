use pinion_metrics::storage::{FIGURES, Storage, encode};
use pinion_protocol::resp::reply::Value;
use pinion_protocol::resp::{Encoder, Protocol};

use super::sample::Sample;
use super::text::{json, table};

/// What a core says whose figures have these values; all others are 0.
fn storage(figures: &[(&str, u64)]) -> Storage {
    let mut storage = Storage { memtable_bytes: 3 << 20, cache_bytes: 1 << 20, ..Storage::default() };
    for (name, value) in figures {
        let place = FIGURES.iter().position(|(_, _, figure, _)| figure == name).expect("there is one");
        storage.figures[place] = *value;
    }
    storage
}

/// What a client reads of it.
fn told(cores: &[Storage]) -> Sample {
    let answers: Vec<Vec<u8>> = cores
        .iter()
        .map(|core| {
            let mut bytes = Vec::new();
            core.write(&mut bytes);
            bytes
        })
        .collect();
    let mut reply = Vec::new();
    encode(&answers, &mut Encoder::new(&mut reply, Protocol::Resp2));
    let (reply, _) = Value::parse(&reply).expect("it is RESP").expect("it is whole");
    Sample::read(&reply).expect("it is an answer to PINION STORAGE")
}

#[test]
fn a_table_shows_sizes_amplification_and_damage() {
    let busy = Storage {
        levels: vec![[2, 20 << 20, 1_000], [5, 80 << 20, 1_234_567], [0; 3]],
        groups: (16..30).map(|group| [group, group << 20, 3, 1]).collect(),
        damages: vec!["group 16: a table is damaged".to_owned()],
        ..storage(&[
            ("flush_bytes", 100),
            ("compaction_bytes", 250),
            ("deepest_level_bytes", 80 << 20),
            ("table_reads", 10),
            ("dirty_hits", 30),
            ("row_hits", 2),
            ("resident_bytes", 5 << 20),
            ("pool_budget_bytes", 64 << 20),
            ("row_evictions", 1_200),
            ("recovery_micros", 2_500_000),
            ("data_hits", 9),
            ("data_misses", 3),
            ("blob_files", 4),
            ("blob_bytes", 8 << 20),
            ("blob_live_bytes", 6 << 20),
            ("scrub_pass_bytes", 200),
            ("scrub_left_bytes", 50),
            ("writes_held_micros", 1_500_000),
            ("writes_slowed_micros", 300_000),
            ("read_token_bytes", 1 << 20),
            ("flush_token_bytes", 5 << 20),
            ("flush_token_wait_micros", 2_000_000),
        ])
    };
    let sample = told(&[busy, storage(&[])]);
    let text = table(&sample);
    for part in [
        "core 0       tables            rows     bytes\n",
        "dirty rows                              3.00M\n",
        "pool       5.00M resident of 64.00M; hit rate 80.0 %, 1,200 rows evicted; a replay takes about 2.5 s\n",
        &format!("level 1           5       1,234,567    80.00M  {}\n", "#".repeat(40)),
        &format!("level 0           2           1,000    20.00M  {}\n", "#".repeat(10)),
        "values            4                     8.00M  75.0 % in use\n",
        "write 3.50, space 1.26, read 1.20 blocks per key",
        "data 75.0 %, index -, filter -",
        "read 1.00M, flush 5.00M (waited 2.0 s), compaction ",
        "held for 1.5 s, slowed down for 0.3 s",
        "75.0 % of this pass",
        "group 29                               29.00M  75.0 % found in the cache\n",
        "and 6 smaller groups\n",
        "DAMAGE     group 16: a table is damaged\n",
        "core 1 ",
    ] {
        assert!(text.contains(part), "{part:?} is missing in\n{text}");
    }
    assert!(!text.contains("level 2"), "{text}");
    let json: serde_json::Value = serde_json::from_str(&json(&sample)).expect("it is JSON");
    assert_eq!(json["cores"][0]["levels"][1]["rows"], 1_234_567);
    assert_eq!(
        (&json["cores"][0]["write_amplification"], &json["cores"][0]["groups"][0]["hits"]),
        (&3.5.into(), &3.into())
    );
    assert_eq!(json["cores"][1]["space_amplification"], serde_json::Value::Null);
}

#[test]
fn another_server_is_told_as_such() {
    let error =
        Sample::read(&Value::Error("ERR unknown command 'PINION'".into())).expect_err("that is Redis");
    assert!(error.contains("is this a Pinion server"), "{error}");
}
