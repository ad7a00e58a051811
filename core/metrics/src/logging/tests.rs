#![expect(clippy::disallowed_methods, reason = "what was written is read back")]

use std::time::{Duration, UNIX_EPOCH};

use tracing::subscriber::with_default;
use tracing::{debug, error, info, warn};

use super::limit::{LINES_MAX, Limits, WINDOW_MILLIS};
use super::line::{BYTES_MAX, Rfc3339};
use super::*;

/// A log file of its own, gone when it is dropped.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("pinion-logging-{}-{name}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        Self(path)
    }

    fn logs(&self, format: Format) -> Logs {
        Logs::start(&Options { file: Some(self.0.clone()), format, level: Level::INFO })
            .expect("a file can be made")
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.0).expect("it is there")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[test]
fn lines_are_text_for_people_and_objects_for_programs() {
    for format in [Format::Text, Format::Json] {
        let scratch = Scratch::new(if format == Format::Text { "text" } else { "json" });
        let logs = scratch.logs(format);
        with_default(logs.tap(), || {
            info!(group = 17, path = "a b", "the first\nof {}", 2);
            debug!("not told");
            logs.set_level(Level::DEBUG);
            debug!(good = true, "told now");
            logs.set_level(Level::ERROR);
            info!("not told any more");
            error!("{}", "x".repeat(BYTES_MAX + 1));
        });
        logs.flush();
        let text = scratch.text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 5, "{text}");
        assert!(lines[1].contains("the log level is debug") && lines[3].contains("the log level is error"));
        if format == Format::Text {
            assert!(lines[0].ends_with("Z INFO  the first\\nof 2 group=17 path=\"a b\""), "{}", lines[0]);
            assert!(lines[2].ends_with("Z DEBUG told now good=true"), "{}", lines[2]);
            assert!(lines[4].len() < BYTES_MAX + 100 && lines[4].ends_with("x…"), "{}", lines[4]);
        } else {
            let first: serde_json::Value = serde_json::from_str(lines[0]).expect("it is JSON");
            assert_eq!((&first["message"], &first["group"]), (&"the first\nof 2".into(), &17.into()));
            assert_eq!((&first["level"], &first["path"]), (&"info".into(), &"a b".into()));
        }
    }
}

/// A storm of one kind is a few lines and a count; other kinds are told beside it, and what a node tells of itself always is.
#[test]
fn a_storm_is_counted_and_floods_nothing() {
    const STORM: u64 = 5_000;
    let scratch = Scratch::new("storm");
    let logs = scratch.logs(Format::Text);
    with_default(logs.tap(), || {
        for client in 0..STORM {
            warn!(client, "a client misbehaves");
            if client % 1_000 == 0 {
                // The queue is not what this is about.
                logs.flush();
            }
        }
        warn!("another kind");
        for group in 0..2 * LINES_MAX {
            error!(target: NODE, group, "refuses to serve");
        }
    });
    logs.flush();
    let text = scratch.text();
    let count = |part: &str| text.lines().filter(|line| line.contains(part)).count() as u64;
    assert_eq!((count("another kind"), count("refuses to serve")), (1, 2 * LINES_MAX));
    let told = count("WARN  a client misbehaves client=");
    let suppressed = text.lines().filter(|line| line.contains("left out that are like: a client misbehaves"));
    let suppressed = suppressed.filter_map(|line| line.rsplit_once("suppressed=")?.1.parse::<u64>().ok());
    assert_eq!(told + suppressed.sum::<u64>(), STORM, "{text}");
    // A slow machine may see several windows.
    assert!((LINES_MAX..STORM / 10).contains(&told), "{told}");
}

#[test]
fn limits_begin_anew_with_each_window_and_count_what_they_suppress() {
    let limits = Limits::default();
    let admitted = |millis| (0..LINES_MAX + 5).filter(|_| limits.admits(0, millis)).count() as u64;
    assert_eq!((admitted(0), admitted(WINDOW_MILLIS - 1)), (LINES_MAX, 0));
    assert_eq!(admitted(WINDOW_MILLIS), LINES_MAX);
}

/// Nobody waits for a writer that cannot follow: lines are lost, and counted.
#[test]
fn a_full_queue_holds_up_nobody() {
    let (sender, orders) = sync_channel(10);
    let shared = Arc::new(Shared::new(sender, Level::INFO));
    with_default(Tap(shared.clone()), || {
        for _ in 0..25 {
            info!(target: NODE, "nobody reads this");
        }
    });
    assert_eq!((orders.try_iter().count(), shared.take_lost(), shared.take_lost()), (10, 15, 0));
}

#[test]
fn a_file_that_was_moved_away_is_opened_anew() {
    let (scratch, moved) = (Scratch::new("rotated"), Scratch::new("rotated.1"));
    let logs = scratch.logs(Format::Text);
    with_default(logs.tap(), || {
        info!("before");
        logs.flush();
        std::fs::rename(&scratch.0, &moved.0).expect("it can be moved");
        info!("still to the old one");
        logs.reopen();
        info!("after");
        logs.flush();
    });
    assert!(moved.text().contains("still to the old one") && !moved.text().contains("after"));
    assert!(scratch.text().contains("after") && !scratch.text().contains("still"));
}

#[test]
fn times_are_those_of_the_calendar() {
    let shown =
        |seconds, millis: u32| Rfc3339(UNIX_EPOCH + Duration::new(seconds, millis * 1_000_000)).to_string();
    assert_eq!(shown(0, 0), "1970-01-01T00:00:00.000Z");
    assert_eq!(shown(951_782_399, 999), "2000-02-28T23:59:59.999Z");
    assert_eq!(shown(951_782_400, 0), "2000-02-29T00:00:00.000Z");
    assert_eq!(shown(1_735_689_599, 1), "2024-12-31T23:59:59.001Z");
    assert_eq!(shown(4_107_542_400, 0), "2100-03-01T00:00:00.000Z");
}
