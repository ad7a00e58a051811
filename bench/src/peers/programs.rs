//! Finds the peers, and installs the missing ones from conda-forge.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The client for etcd, relative to the top of the source tree.
const ETCD_CLIENT_MANIFEST: &str = "bench/peers/etcd/Cargo.toml";
/// The program that runs other libraries, relative to the top of the source tree.
const ENGINES_MANIFEST: &str = "bench/peers/Cargo.toml";
/// The BullMQ workload, relative to the top of the source tree.
const BULLMQ_SOURCE: &str = "bench/peers/bullmq";
/// Debian keeps PostgreSQL's programs in `VERSION/bin` below this directory, off the `PATH`.
const DEBIAN_POSTGRES: &str = "/usr/lib/postgresql";

/// A server that Pinion is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    Valkey,
    Redis,
    Kvrocks,
    Postgres,
    Etcd,
}

impl Peer {
    /// Its name, its program, its conda package, and the required version. An empty version accepts any.
    const fn facts(self) -> [&'static str; 4] {
        match self {
            Self::Valkey => ["Valkey", "valkey-server", "valkey-server", "9.1"],
            Self::Redis => ["Redis", "redis-server", "redis-server", "8.8"],
            Self::Kvrocks => ["Kvrocks", "kvrocks", "kvrocks", "2.14"],
            Self::Postgres => ["PostgreSQL", "postgres", "postgresql", ""],
            Self::Etcd => ["etcd", "etcd", "etcd", ""],
        }
    }

    /// The first program of the required version in one of `dirs`.
    fn find(self, dirs: impl IntoIterator<Item = PathBuf>) -> Option<Program> {
        let [name, program, _, required] = self.facts();
        dirs.into_iter().find_map(|dir| {
            // The real directory of `postgres` also holds `initdb`, `psql` and `pgbench`.
            let path = dir.join(program).canonicalize().ok()?;
            let text = output(Command::new(&path).arg("--version")).ok()?;
            let version = version_in(&text, required)?;
            Some(Program { name: format!("{name} {version}"), path })
        })
    }

    fn install(self, install_dir: &Path) -> Result<Program, String> {
        let [name, program, package, required] = self.facts();
        let prefix = std::path::absolute(install_dir.join(package)).map_err(|e| e.to_string())?;
        let mut dirs = vec![prefix.join("bin")];
        dirs.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
        let debian = std::fs::read_dir(DEBIAN_POSTGRES).into_iter().flatten().flatten();
        dirs.extend(debian.map(|entry| entry.path().join("bin")));
        if let Some(found) = self.find(dirs) {
            return Ok(found);
        }
        let spec = if required.is_empty() { package.to_owned() } else { format!("{package}={required}") };
        eprintln!("installing {spec} into {}", prefix.display());
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]).arg(&prefix);
        let remedy = format!("Install micromamba, or put {program} {required} on the PATH");
        output(create.arg(spec)).map_err(|e| format!("cannot install {name}: {e}\n{remedy}"))?;
        self.find([prefix.join("bin")])
            .ok_or_else(|| format!("the installed {program} does not run. {remedy}"))
    }
}

/// The version number in the output of `--version`, if it belongs to the `required` series.
fn version_in<'a>(text: &'a str, required: &str) -> Option<&'a str> {
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches("v="));
    let version = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
    (required.is_empty() || format!("{version}.").starts_with(&format!("{required}."))).then_some(version)
}

/// An installed server.
#[derive(Clone, Debug)]
pub struct Program {
    /// Its name and version.
    pub name: String,
    pub path: PathBuf,
}

/// The programs that a comparison runs.
pub struct Programs {
    pub pinion: PathBuf,
    pub etcd_client: PathBuf,
    peers: BTreeMap<Peer, Program>,
}

impl Programs {
    /// Finds or installs each of `peers`.
    pub fn install(
        pinion: &Path,
        install_dir: &Path,
        peers: impl Iterator<Item = Peer>,
    ) -> Result<Self, String> {
        let remedy = "Run bench/peers/compare, which builds it, or give --pinion";
        let pinion = pinion.canonicalize().map_err(|e| format!("{}: {e}. {remedy}", pinion.display()))?;
        let mut installed = BTreeMap::new();
        for peer in peers.collect::<BTreeSet<_>>() {
            installed.insert(peer, peer.install(install_dir)?);
        }
        let target = install_dir.join("etcd-load");
        if installed.contains_key(&Peer::Etcd) {
            build(ETCD_CLIENT_MANIFEST, &[], &target)?;
        }
        Ok(Self { pinion, etcd_client: target.join("release/etcd-load"), peers: installed })
    }

    /// A peer that was passed to [`Programs::install`].
    pub fn peer(&self, peer: Peer) -> &Program {
        &self.peers[&peer]
    }
}

/// The program of `bench/peers`. It is built in `install_dir`, unless it exists next to `pinion`.
pub fn install_engines(pinion: &Path, install_dir: &Path, needs_rocksdb: bool) -> Result<PathBuf, String> {
    let (prebuilt, target) = (pinion.with_file_name("peers"), install_dir.join("engines"));
    if prebuilt.is_file() {
        return Ok(prebuilt);
    }
    build(ENGINES_MANIFEST, if needs_rocksdb { &[] } else { &["--no-default-features"] }, &target)?;
    Ok(target.join("release/peers"))
}

fn build(manifest: &str, flags: &[&str], target: &Path) -> Result<(), String> {
    eprintln!("building {manifest}");
    let mut build = Command::new("cargo");
    build.args(["build", "--release", "--locked", "--manifest-path", manifest]).args(flags);
    output(build.arg("--target-dir").arg(target)).map(drop)
}

/// Copies the BullMQ workload into `install_dir`, installs its libraries, and returns its path.
pub fn install_bullmq(install_dir: &Path) -> Result<PathBuf, String> {
    let dir = install_dir.join("bullmq");
    std::fs::create_dir_all(&dir).map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
    for file in ["package.json", "jobs.mjs"] {
        std::fs::copy(Path::new(BULLMQ_SOURCE).join(file), dir.join(file)).map_err(|e| {
            format!("cannot copy {BULLMQ_SOURCE}/{file}: {e}. Run this at the top of the source tree")
        })?;
    }
    let flags = ["install", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund"];
    output(Command::new("npm").args(flags).current_dir(&dir))?;
    Ok(dir.join("jobs.mjs"))
}

/// Runs a command to its end. Returns its standard output, followed by its standard error.
pub fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output().map_err(|e| format!("cannot run {program}: {e}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(format!("{program}: {}: {}", output.status, text.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_required_version_is_accepted() {
        assert_eq!(version_in("Redis server v=8.8.0 sha=00000000:0 bits=64", "8.8"), Some("8.8.0"));
        assert_eq!(version_in("Redis server v=7.0.15 sha=00000000:0", "8.8"), None);
        assert_eq!(version_in("Valkey server v=9.10.1", "9.1"), None);
        assert_eq!(version_in("postgres (PostgreSQL) 15.8 (Debian 15.8-0)", ""), Some("15.8"));
    }
}
