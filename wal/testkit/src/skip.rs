//! Reports checks that a test cannot run on this machine.

use std::io::Write as _;

/// Tells the user that the current test skips a check. `reason` says what is missing and how to
/// provide it.
///
/// # Panics
/// If the environment variable `CI` is set, because CI must run every check.
#[track_caller]
pub fn not_run(reason: &str) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let notice = format!("NOT RUN: {}: {reason}", thread.name().unwrap_or("unnamed thread"));
    // The harness captures `eprintln!`, but not a direct write. Its own line may be unfinished.
    let _ = std::io::stderr().write_all(format!("\n{notice}\n").as_bytes());
    assert!(std::env::var_os("CI").is_none(), "CI is set, so no check may be skipped: {reason}");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_skipped_check_is_visible_and_fails_only_in_ci() {
        const NAME: &str = "skip::tests::a_skipped_check_is_visible_and_fails_only_in_ci";
        const CHILD: &str = "PINION_SKIP_TEST_CHILD";
        if std::env::var_os(CHILD).is_some() {
            return super::not_run("install it");
        }
        for is_ci in [false, true] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", NAME]).env(CHILD, "1").env_remove("RUST_TEST_NOCAPTURE");
            let output = child.env_remove("CI").envs(is_ci.then_some(("CI", "true"))).output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(stderr.contains(&format!("\nNOT RUN: {NAME}: install it\n")), "{output:?}");
            assert_eq!(output.status.success(), !is_ci, "{output:?}");
        }
    }
}
