//! What is left of a server that panicked: a report in the data directory, and a line that names it.
//!
//! A panic is a bug of ours. The process ends at once, as in a crash: what was acknowledged is on disk, and a state that
//! nobody understands shall not serve. Keys and values are in no report: whatever a message quotes is left out.

use std::backtrace::Backtrace;
use std::fmt::Write as _;
use std::io::Write as _;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pinion_metrics::logging::Logs;
use pinion_metrics::logging::line::Rfc3339;

/// The commit that this was built from, where the build was told.
const COMMIT: Option<&str> = option_env!("PINION_COMMIT");

/// Reports that are kept, at most: a server that is started again and again must not fill its disk with them.
const REPORTS_MAX: usize = 16;

/// A disk or a reader that is stuck keeps a broken server alive for so long, at most.
const TIMEOUT: Duration = Duration::from_secs(10);

/// From now on a panic of any thread leaves a report in `data_dir`, if that is there, and ends the process by an abort.
pub fn report_panics(data_dir: &Path, logs: Logs) {
    let data_dir = data_dir.to_owned();
    let told = AtomicBool::new(false);
    std::panic::set_hook(Box::new(move |info| {
        if told.swap(true, Ordering::SeqCst) {
            // The first one is the cause, and is about to end the process.
            loop {
                std::thread::park();
            }
        }
        #[expect(clippy::disallowed_methods, reason = "there is nothing to wait for but the time")]
        let end = || {
            std::thread::sleep(TIMEOUT);
            std::process::abort();
        };
        let _ = std::thread::Builder::new().name("panic".to_owned()).spawn(end);
        #[expect(clippy::disallowed_methods, reason = "the time of the report")]
        let now = SystemTime::now();
        let report = report(info, now, &Backtrace::force_capture());
        let (first, _) = report.split_once('\n').unwrap_or((&report, ""));
        let line = match leave(&data_dir, now, &report) {
            Ok(path) => format!("{first}; the report is in {}", path.display()),
            Err(cause) => {
                format!("{first}; cannot write the report to {} ({cause}):\n{report}", data_dir.display())
            }
        };
        // Nobody may be reading; that changes nothing.
        let _ = writeln!(std::io::stderr(), "pinion: {line}");
        if !logs.is_plain() {
            tracing::error!(target: pinion_metrics::logging::NODE, "{line}");
        }
        logs.flush();
        std::process::abort();
    }));
}

/// Writes the report to a file of its own, durably.
fn leave(data_dir: &Path, now: SystemTime, report: &str) -> std::io::Result<PathBuf> {
    let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let path = data_dir.join(format!("panic-{seconds}-{}.txt", std::process::id()));
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).open(&path)?;
    file.write_all(report.as_bytes())?;
    file.sync_all()?;
    forget_oldest(data_dir);
    Ok(path)
}

/// Removes the oldest reports beyond those that are kept. Their names begin with their time.
fn forget_oldest(data_dir: &Path) {
    let is_report = |name: &String| {
        name.starts_with("panic-") && Path::new(name).extension().is_some_and(|end| end == "txt")
    };
    let names = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let mut reports: Vec<String> =
        names.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_report).collect();
    reports.sort_unstable();
    for old in reports.iter().rev().skip(REPORTS_MAX) {
        #[expect(clippy::disallowed_methods, reason = "no file of the disk seam")]
        let _ = std::fs::remove_file(data_dir.join(old));
    }
}

fn report(info: &PanicHookInfo<'_>, now: SystemTime, backtrace: &Backtrace) -> String {
    let payload = info.payload();
    let message = payload.downcast_ref::<&str>().copied().map(str::to_owned);
    let message = message.or_else(|| payload.downcast_ref::<String>().cloned());
    let message = without_data(&message.unwrap_or_else(|| "no message".to_owned()));
    let place = info.location().map_or_else(|| "an unknown place".to_owned(), ToString::to_string);
    let thread = std::thread::current().name().unwrap_or("without a name").to_owned();
    let core = thread.strip_prefix("pinion-").unwrap_or("none");
    let mut text = format!("internal error in Pinion: {} at {place}\n\n", message.replace('\n', " "));
    let version = env!("CARGO_PKG_VERSION");
    let commit = COMMIT.unwrap_or("unknown");
    let lines = [
        ("time", Rfc3339(now).to_string()),
        ("version", version.to_owned()),
        ("commit", commit.to_owned()),
        ("thread", thread.clone()),
        ("core", core.to_owned()),
        ("place", place),
        ("message", message),
    ];
    for (name, value) in lines {
        let _ = writeln!(text, "{name}: {value}");
    }
    let _ = write!(
        text,
        "\nAll acknowledged writes are on disk, and the server can be started again. This file contains \
         no keys or values. Please attach it to a bug report.\n\nbacktrace:\n{backtrace}"
    );
    text
}

/// A message without what it quotes: texts in quotes and lists of bytes may be keys and values.
fn without_data(message: &str) -> String {
    // A slice of a text that is none ends its complaint with the text.
    let (message, end) = message.split_once(" of `").map_or((message, ""), |(before, _)| (before, " of `…`"));
    let (mut shown, mut rest) = (String::new(), message);
    while let Some(at) = rest.find(['"', '[']) {
        let (before, quoted) = rest.split_at(at);
        let end = if quoted.starts_with('"') { end_of_text(quoted) } else { end_of_list(quoted) };
        shown.push_str(before);
        shown.push_str(if quoted.starts_with('"') { "\"…\"" } else { "[…]" });
        rest = &quoted[end..];
    }
    shown + rest + end
}

/// Where a text in quotes ends; a message that was cut ends it, too.
fn end_of_text(quoted: &str) -> usize {
    let mut escaped = false;
    for (at, c) in quoted.char_indices().skip(1) {
        match c {
            '"' if !escaped => return at + 1,
            '\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    quoted.len()
}

/// Where a list ends, with the lists and texts within it.
fn end_of_list(quoted: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while let Some(c) = quoted[at..].chars().next() {
        match c {
            '"' => {
                at += end_of_text(&quoted[at..]);
                continue;
            }
            '[' => depth += 1,
            ']' => depth -= 1,
            _ => {}
        }
        at += c.len_utf8();
        if depth == 0 {
            return at;
        }
    }
    quoted.len()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use pinion_metrics::logging::{Format, Options};

    use super::*;

    /// O6: what a message quotes may be a key or a value.
    #[test]
    fn messages_lose_what_they_quote() {
        for (message, shown) in [
            ("index out of bounds: the len is 3 but the index is 7", ""),
            ("left: \"se\\\"cret\" right: b\"x\"", "left: \"…\" right: b\"…\""),
            ("value [115, [101], \"]\", 7] is odd", "value […] is odd"),
            ("cut \"secret", "cut \"…\""),
            ("cut [115, 101", "cut […]"),
            ("called `Option::unwrap()` on a `None` value", ""),
            ("byte index 9 is out of bounds of `sec`ret`", "byte index 9 is out of bounds of `…`"),
        ] {
            assert_eq!(without_data(message), if shown.is_empty() { message } else { shown });
        }
    }

    /// A server that panics at every start fills no disk.
    #[test]
    fn the_newest_reports_are_kept() {
        let dir = std::env::temp_dir().join(format!("pinion-reports-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("a directory for the test");
        let at = |seconds: u64| UNIX_EPOCH + Duration::from_secs(1_700_000_000 + seconds);
        let paths: Vec<PathBuf> =
            (0..20).map(|seconds| leave(&dir, at(seconds), "a report").expect("it can be written")).collect();
        let there: Vec<bool> = paths.iter().map(|path| path.exists()).collect();
        assert_eq!(there, [[false; 4].as_slice(), &[true; REPORTS_MAX]].concat());
        let _ = std::fs::remove_dir_all(&dir);
    }

    /// What the child of the test below is told: where its data is.
    const CHILD: &str = "PANICKING_CHILD_DATA";

    /// Without debug information, a backtrace names only functions that are not inlined.
    #[inline(never)]
    fn fail_with_user_data() {
        assert_eq!(b"the key".to_vec(), b"the value", "a row is {:?}", "the row");
    }

    /// A process of its own panics on the thread of a core: it does not end well, leaves a report and names it.
    #[test]
    fn a_panic_ends_the_process_and_leaves_a_report() {
        if let Some(dir) = std::env::var_os(CHILD) {
            let options = Options { file: None, format: Format::Json, level: tracing::Level::INFO };
            let logs = Logs::start(&options).expect("there is a thread for it");
            logs.install();
            report_panics(Path::new(&dir), logs);
            let core = std::thread::Builder::new().name("pinion-3".to_owned());
            let core = core.spawn(fail_with_user_data);
            let _ = core.expect("there is a thread for it").join();
            unreachable!("the process has ended");
        }
        let dir = std::env::temp_dir().join(format!("pinion-panics-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory for the test");
        let name = "panics::tests::a_panic_ends_the_process_and_leaves_a_report";
        let mut child = Command::new(std::env::current_exe().expect("this test is a program"));
        child
            .args(["--exact", name, "--nocapture", "--test-threads=1"])
            .env(CHILD, &dir)
            .stdin(Stdio::null());
        let output = child.output().expect("it runs");
        assert!(!output.status.success());
        let said = String::from_utf8_lossy(&output.stderr);
        let line = said.lines().find(|line| line.starts_with("pinion: ")).expect("a line for people");
        let mut reports =
            std::fs::read_dir(&dir).expect("it is there").map(|entry| entry.expect("an entry").path());
        let path = reports.next().expect("there is a report");
        assert!(reports.next().is_none() && line.contains(path.to_str().expect("text")), "{line}");
        let report = std::fs::read_to_string(&path).expect("it is text");
        let version = format!("version: {}\n", env!("CARGO_PKG_VERSION"));
        for part in [
            &version,
            "commit: ",
            "core: 3\n",
            "place: core/node/src/panics.rs:",
            "a row is \"…\"",
            "panics::tests",
        ] {
            assert!(report.contains(part), "{part:?} is missing in: {report}");
        }
        let logged =
            String::from_utf8_lossy(&output.stdout).contains("\"message\":\"internal error in Pinion");
        assert!(logged, "{}", String::from_utf8_lossy(&output.stdout));
        for secret in ["the key", "the value", "the row", "116, 104, 101"] {
            assert!(!report.contains(secret) && !said.contains(secret), "{secret} is in: {report}\n{said}");
        }
        let _ = std::fs::remove_dir_all(&dir);
    }
}
