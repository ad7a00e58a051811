//! The programs under seccomp filters that forbid io_uring, as in a container.
#![expect(clippy::unwrap_used, reason = "the helpers of these tests fail by panicking")]

use std::process::Command;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::process::{Server, free_port};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use crate::built::program;
use crate::oracle::fresh_dir;

const IO_URING: [i64; 3] = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
/// What Docker's default profile does.
const DENY: SeccompAction = SeccompAction::Errno(libc::EPERM as u32);
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `test` on a new thread with a filter for `calls`. The programs that it starts inherit the filter.
fn filtered(calls: &[i64], action: SeccompAction, test: impl FnOnce() + Send) {
    let rules = calls.iter().map(|&call| (call, Vec::new())).collect();
    let filter =
        SeccompFilter::new(rules, SeccompAction::Allow, action, std::env::consts::ARCH.try_into().unwrap());
    let filter = BpfProgram::try_from(filter.unwrap()).unwrap();
    // The notice of a skipped check takes the test's name from the thread.
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    std::thread::scope(|scope| {
        let run = || {
            seccompiler::apply_filter(&filter).unwrap();
            test();
        };
        std::thread::Builder::new().name(name).spawn_scoped(scope, run).unwrap();
    });
}

fn first_cpu() -> String {
    pinion_runtime::pin::available()[0].to_string()
}

/// Starts a server with this `--io-backend`, and writes a key. Returns the back end in INFO and the log, or
/// why it did not start.
fn serve(name: &str, backend: &str) -> Option<Result<(String, String), String>> {
    let (program, dir) = (program("pinion")?, fresh_dir(name));
    let arguments =
        ["--io-backend", backend, "--memory", "128MiB", "--groups", "1"].map(str::to_owned).into();
    let server = Server { program, data_dir: dir.join("data"), port: free_port().unwrap(), arguments };
    let mut running = server.start(&first_cpu()).unwrap();
    let outcome = match running.wait_until_ready(TIMEOUT) {
        Ok(()) => {
            let mut client = Client::connect(("127.0.0.1", server.port), TIMEOUT).unwrap();
            assert_eq!(client.call(&[b"SET", b"k", b"v"]).unwrap(), Value::Simple("OK".into()));
            let info = client.call(&[b"INFO", b"server"]).unwrap().text().unwrap();
            let shown = info.lines().find_map(|line| line.strip_prefix("multiplexing_api:")).unwrap();
            assert!(running.stop(TIMEOUT).unwrap().success());
            Ok((shown.to_owned(), std::fs::read_to_string(dir.join("data.log")).unwrap()))
        }
        Err(error) => {
            assert!(!server.data_dir.exists(), "a refused start made a data directory: {error}");
            Err(error.to_string())
        }
    };
    std::fs::remove_dir_all(dir).unwrap();
    Some(outcome)
}

/// Runs `pinionctl`, and returns whether it succeeded and what it printed.
fn pinionctl(arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
    let output = command.args(arguments).env_remove("PINION_IO_BACKEND").output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn auto_prefers_io_uring() {
    if let Err(why) = pinion_runtime::linux::missing_operations() {
        return pinion_testkit::skip::not_run(&why.to_string());
    }
    let Some(outcome) = serve("auto", "auto") else { return };
    let (shown, log) = outcome.unwrap();
    assert!(shown == "io_uring" && log.contains("I/O back end: io_uring\n"), "{shown}: {log}");
}

#[test]
fn auto_falls_back_to_epoll_if_any_io_uring_call_is_denied() {
    for call in IO_URING {
        filtered(&[call], DENY, || {
            let Some(outcome) = serve("fallback", "auto") else { return };
            let (shown, log) = outcome.unwrap();
            assert_eq!(shown, "epoll");
            assert!(log.contains("I/O back end: epoll, because io_uring is forbidden"), "{log}");
        });
    }
}

#[test]
fn epoll_makes_no_io_uring_call() {
    filtered(&IO_URING, SeccompAction::KillProcess, || {
        let Some(outcome) = serve("killing", "epoll") else { return };
        assert_eq!(outcome.unwrap().0, "epoll");
    });
}

#[test]
fn a_back_end_that_cannot_work_is_refused_with_a_remedy() {
    filtered(&IO_URING, DENY, || {
        let Some(outcome) = serve("refused", "io_uring") else { return };
        let error = outcome.unwrap_err();
        assert!(error.contains("seccomp") && error.contains("--io-backend auto"), "{error}");
        // A build with glommio needs io_uring too.
        let is_built = pinion_runtime::linux::choose_backend(pinion_config::IoBackend::Glommio)
            .is_err_and(|error| error.to_string().contains("forbidden"));
        let error = serve("refused", "glommio").unwrap().unwrap_err();
        assert!(error.contains(if is_built { "seccomp" } else { "--features glommio" }), "{error}");
    });
}

#[test]
fn doctor_names_the_fallback() {
    filtered(&IO_URING, DENY, || {
        let (_, text) = pinionctl(&["doctor", "--sync-seconds", "0"]);
        assert!(text.contains("warn    io_uring      the server will use epoll"), "{text}");
    });
}

/// D1: acknowledged writes survive kills on a host without io_uring.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn torture_passes_without_io_uring() {
    let Some(server) = program("pinion") else { return };
    let dir = fresh_dir("no-io-uring");
    let cpus: Vec<String> = pinion_runtime::pin::available().iter().take(2).map(usize::to_string).collect();
    filtered(&IO_URING, DENY, || {
        let (data, server) = (dir.join("data"), server.to_str().unwrap());
        let places = ["--data-dir", data.to_str().unwrap(), "--server", server, "--cores", &cpus.join(",")];
        let (is_ok, text) = pinionctl(&[&["torture", "--kills", "5"], &places[..]].concat());
        assert!(is_ok && text.contains("lost=0"), "{text}");
    });
    let log = std::fs::read_to_string(dir.join("data.log")).unwrap();
    assert!(log.contains("I/O back end: epoll"), "{log}");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn the_epoll_back_end_serves_without_epoll_pwait2() {
    filtered(&[libc::SYS_epoll_pwait2], DENY, || {
        let Some(outcome) = serve("no-pwait2", "epoll") else { return };
        assert_eq!(outcome.unwrap().0, "epoll");
    });
}
