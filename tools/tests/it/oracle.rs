//! Where tests find Debian's redis-server, their seed and a directory of their own.

use std::path::PathBuf;

/// Whether the oracle is installed. Without it a test says NOT RUN; in CI that is a failure.
pub fn installed() -> bool {
    let version = std::process::Command::new("redis-server").arg("--version").output();
    if version.is_ok_and(|output| output.status.success()) {
        return true;
    }
    pinion_testkit::skip::not_run("needs redis-server. On Debian: apt-get install redis-server");
    false
}

/// An empty directory that no other test of this process or another uses.
pub fn fresh_dir(name: &str) -> PathBuf {
    let dir = std::env::temp_dir().join(format!("pinion-tools-{}-{name}", std::process::id()));
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
    dir
}
