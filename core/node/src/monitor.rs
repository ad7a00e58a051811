//! Watches the certificates and the free disk space. It has its own thread, because a file system can hang.
#![expect(clippy::disallowed_methods, reason = "this thread is not a core")]

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pinion_config::Live;
use pinion_io::disk::volumes::Volumes;
use pinion_mesh::publish::Published;
use pinion_metrics::board::Board;
use pinion_metrics::logging::NODE;
use rustls::pki_types::UnixTime;
use tracing::warn;

use super::disk_reserve::DiskReserve;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the disk is nearly full.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
const DAY_SECONDS: u64 = 86_400;
/// The warnings begin this many days before a certificate expires.
const WARNING_DAYS: u64 = 30;

/// The text changes once a day.
fn expiry_warning((setting, expiry): (&str, u64), now: u64) -> Option<String> {
    let state = match expiry.checked_sub(now).map(|seconds| seconds / DAY_SECONDS) {
        Some(WARNING_DAYS..) => return None,
        Some(0) => "expires within a day".to_owned(),
        Some(days) => format!("expires within {} days", days + 1),
        None => format!("expired {} days ago, so new connections fail", (now - expiry) / DAY_SECONDS),
    };
    Some(format!("the certificate in {setting} {state}. Renew it, and send SIGHUP to the server"))
}

fn certificates(live: &Live) -> Vec<(&'static str, u64)> {
    let of_node = live.tls.node_identity.as_ref().map(|it| it.accepting());
    let all = [("tls-cert-file", live.tls.identity.as_ref()), ("nodes-tls-cert-file", of_node)];
    all.into_iter().filter_map(|(setting, identity)| Some((setting, identity?.expiry()?))).collect()
}

/// The free bytes and the size of a file system.
fn space(dir: &OwnedFd) -> Option<(u64, u64)> {
    rustix::fs::fstatvfs(dir).ok().map(|it| (it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize))
}

/// Starts the thread.
pub(crate) fn start(
    data_dir: &Path,
    volumes: Arc<Volumes>,
    live: Published<Live>,
    board: Option<Arc<Board>>,
    reserve: DiskReserve,
) -> std::io::Result<()> {
    let (mut logged, root) = (Vec::new(), OwnedFd::from(std::fs::File::open(data_dir)?));
    let run = move || loop {
        let (certificates, now) = (certificates(&live.newest()), UnixTime::now().as_secs());
        let warnings = Vec::from_iter(certificates.iter().filter_map(|it| expiry_warning(*it, now)));
        for line in warnings.iter().filter(|line| !logged.contains(*line)) {
            warn!(target: NODE, "{line}");
        }
        logged = warnings;
        board.iter().for_each(|board| board.conditions().certificates.clone_from(&certificates));
        if let Some(board) = &board {
            // No lock is held while a file system may hang.
            let of_volumes = volumes
                .all()
                .filter_map(|it| space(&it.dir).map(|(free, size)| (it.path.clone(), free, size)));
            let (of_data, of_volumes) = (space(&root), of_volumes.collect());
            let mut conditions = board.conditions();
            (conditions.space, conditions.volumes) = (of_data, of_volumes);
        }
        let of_tables: Option<Vec<_>> = volumes.table_file_systems(&root).map(space).collect();
        let of_logs = volumes.all().skip(volumes.tables().len()).map(|volume| &volume.dir);
        let fixed = Vec::from_iter(std::iter::once(&root).chain(of_logs).filter_map(space));
        let is_near = of_tables.is_some_and(|tables| reserve.follow(&tables, &fixed));
        std::thread::sleep(if is_near { SHORT_INTERVAL } else { INTERVAL });
    };
    std::thread::Builder::new().name("monitor".to_owned()).spawn::<_, ()>(run).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_30_days_before_the_expiry() {
        let on_day = |day: u64| expiry_warning(("file", 100 * DAY_SECONDS), day * DAY_SECONDS + 1);
        assert_eq!(on_day(69), None);
        for (day, words) in [(70, "within 30 days"), (99, "within a day"), (102, "expired 2 days ago")] {
            assert!(on_day(day).unwrap().contains(words), "{day}");
        }
    }
}
