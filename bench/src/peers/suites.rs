//! Starts the servers of each suite and fills them. Nothing here is timed.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::Options;
use super::programs::{Peer, Programs, install_bullmq, output};
use super::rows::{ELEMENTS, Row, Suite, closed_loop, member, value};
use super::side::{Client, Side};
use crate::compare::server::Server;
use crate::load::inquiry::Inquiry;
use crate::load::value::Value;
use crate::load::{self, Operation};
use crate::text::thousands;

const SERVER_CPU: usize = 0;
/// The CPU of each member of a cluster. The second member shares its CPU with the clients.
const MEMBER_CPUS: [usize; 3] = [0, 1, 0];
/// The time that a new cluster gets to elect its leaders and spread them.
pub const ELECTIONS: Duration = Duration::from_secs(7);
const ANSWER_MAX: Duration = Duration::from_secs(120);

const FOUR_GROUPS: &str = "--memory 4GiB --groups 4";
const REDIS_FLAGS: &str = "--port {port} --bind 127.0.0.1 --dir {dir} --save '' --appendonly yes \
    --appendfsync always";
const NO_REWRITES: &str = "--auto-aof-rewrite-percentage 0";
/// A worker of Kvrocks waits for the sync of each write, so only different workers share a sync.
const KVROCKS_FLAGS: &str = "--port {port} --bind 127.0.0.1 --dir {dir} --workers 8 \
    --rocksdb.write_options.sync yes --rocksdb.block_cache_size 96 --rocksdb.write_buffer_size 16";
const POSTGRES_FLAGS: &str = "--port={port} --listen_addresses=127.0.0.1 --unix_socket_directories= \
    --shared_buffers=1GB --max_wal_size=16GB --default_transaction_isolation=serializable \
    --log_min_messages=fatal";

/// Starts and fills the servers for `rows`, which are of one suite. Pinion comes first.
pub fn start(options: &Options, programs: &Programs, rows: &[Row]) -> Result<Vec<Side>, String> {
    let suite = rows[0].suite;
    let keys = match suite {
        Suite::Sustained => options.keys(suite) * 5,
        // A transfer debits one of these accounts and credits one of as many others.
        Suite::Postgres | Suite::Bystanders => options.keys(suite) / 2,
        Suite::Etcd => options.keys(suite) / 10,
        _ => options.keys(suite).div_ceil(rows[0].keys_divisor),
    };
    let client = match suite {
        Suite::Bullmq => Client::Bullmq(install_bullmq(&options.install_dir)?),
        _ => Client::Resp,
    };
    let starter = Starter { options, programs, suite, keys, client };
    match suite {
        Suite::Headline | Suite::Cache => starter.beside_peers("--memory 4GiB", |side, is_pinion| {
            fill_strings(side)?;
            if is_pinion && suite == Suite::Cache {
                flush(side)?;
                side.load_every_key(rows[0].load.clone())?;
            }
            side.settle()
        }),
        Suite::Collections => starter.beside_peers("--memory 4GiB", |side, is_pinion| {
            fill_collections(side)?;
            side.settle()?;
            // Elements that were flushed during the fill return to the block cache.
            let mut reads = rows.iter().filter(|_| is_pinion).filter_map(cache_warmer);
            reads.try_for_each(|read| side.load_every_key(closed_loop(16, &[&read])))
        }),
        Suite::Kvrocks => starter.beside_peers("--memory 128MiB", |side, _| {
            fill_collections(side)?;
            side.settle()
        }),
        Suite::Postgres | Suite::Bystanders => starter.beside_peers(FOUR_GROUPS, |side, _| {
            side.load_every_key(closed_loop(16, &["SET source:__key__ 0"]))?;
            side.load_every_key(closed_loop(16, &["SET target:__key__ 0"]))
        }),
        Suite::Scoreboard(_) | Suite::Sustained | Suite::Bullmq | Suite::Replicated => {
            starter.beside_peers(FOUR_GROUPS, |side, is_pinion| {
                side.fill(&rows[0])?;
                // A peer's only background work is the rewrite after a large fill.
                if is_pinion || suite == Suite::Sustained { side.settle() } else { Ok(()) }
            })
        }
        Suite::Order | Suite::Standalone(_) | Suite::Engines(_) => {
            rows[0].start.expect("these rows start their own sides")(&starter, &rows[0])
        }
        Suite::Sweep => unreachable!("the sweep draws its own data, and calls `start_sweep`"),
        Suite::Etcd => starter.clusters(&rows[0]),
        Suite::Growth => [10, 1].into_iter().map(|times| starter.grown(times, &rows[0])).collect(),
        Suite::Groups => [256, 1].into_iter().map(|groups| starter.divided(groups, &rows[0])).collect(),
    }
}

/// Starts the servers for one data set of the sweep, and fills each with `fill`. Pinion comes first.
pub fn start_sweep(
    options: &Options,
    programs: &Programs,
    keys: u64,
    fill: impl Fn(&Side) -> Result<(), String>,
) -> Result<Vec<Side>, String> {
    let starter = Starter { options, programs, suite: Suite::Sweep, keys, client: Client::Resp };
    starter.beside_peers(FOUR_GROUPS, |side, _| fill(side))
}

/// Starts the sides of one suite or row.
pub struct Starter<'a> {
    pub options: &'a Options,
    pub programs: &'a Programs,
    pub suite: Suite,
    pub keys: u64,
    client: Client,
}

impl Starter<'_> {
    pub fn side(&self, name: &str, servers: Vec<Server>) -> Side {
        let (client, is_pinned) = (self.client.clone(), !self.options.defaults);
        Side { name: name.to_owned(), servers, client, keys: self.keys, is_pinned }
    }

    pub fn single(&self, name: &str, line: &str) -> Result<Side, String> {
        let cpus: &[usize] = if self.options.defaults { &[] } else { &[SERVER_CPU] };
        Ok(self.side(name, vec![Server::new(line, name, cpus, None)?]))
    }

    /// Starts one node or three. `--defaults` drops the `flags`.
    pub fn pinion(&self, name: &str, program: &Path, flags: &str) -> Result<Side, String> {
        let line = pinion_line(program);
        if self.options.three_nodes || matches!(self.suite, Suite::Etcd | Suite::Replicated) {
            let servers = start_cluster(name, true, |member, addresses| {
                format!("{line} --cores {} {flags} {}", MEMBER_CPUS[member], member_flags(member, addresses))
            })?;
            std::thread::sleep(ELECTIONS);
            Ok(self.side(name, servers))
        } else if self.options.defaults {
            self.single(name, &line)
        } else {
            self.single(name, &format!("{line} --cores {SERVER_CPU} {flags}"))
        }
    }

    /// Starts one node or three, each with its entry of `cores`. Their other threads are not pinned.
    pub fn nodes(&self, name: &str, cores: &[&str], flags: &str) -> Result<Side, String> {
        self.nodes_of(&self.programs.pinion, name, cores, flags)
    }

    /// The same with any Pinion server.
    pub fn nodes_of(&self, program: &Path, name: &str, cores: &[&str], flags: &str) -> Result<Side, String> {
        let line = |node: usize| format!("{} --cores {} {flags}", pinion_line(program), cores[node]);
        let servers = match cores {
            [_] => vec![Server::new(&line(0), name, &[], None)?],
            _ => start_cluster(name, false, |node, addresses| {
                format!("{} {}", line(node), member_flags(node, addresses))
            })?,
        };
        Ok(self.side(name, servers))
    }

    /// Like [`Starter::nodes`], with one range that only the side's tool, `pinionctl`, changes.
    pub fn without_scheduler(&self, name: &str, cores: &[&str], flags: &str) -> Result<Side, String> {
        let program = self.programs.pinion.with_file_name("pinionctl");
        if !program.is_file() {
            return Err(format!(
                "{} is missing. Run bench/peers/compare, which builds it",
                program.display()
            ));
        }
        let mut side = self.nodes(name, cores, &format!("--groups 1 {flags}"))?;
        side.client = Client::Tool { program, flags: format!("--address {}", side.servers[0].address) };
        // This fails until the catalog has a leader.
        retry(ANSWER_MAX, || side.run_tool("cluster settings scheduler no"))?;
        Ok(side)
    }

    /// Starts a peer that speaks the Redis protocol.
    fn peer(&self, peer: Peer) -> Result<Side, String> {
        let program = self.programs.peer(peer);
        let flags = match peer {
            Peer::Kvrocks => KVROCKS_FLAGS,
            _ if self.options.defaults || self.suite == Suite::Sustained => REDIS_FLAGS,
            _ => &format!("{REDIS_FLAGS} {NO_REWRITES}"),
        };
        self.single(&program.name, &format!("{} {flags}", quoted(&program.path)))
    }

    /// Pinion and its peers, prepared and suspended. The second argument of `prepare` is true for Pinion.
    fn beside_peers(
        &self,
        flags: &str,
        prepare: impl Fn(&Side, bool) -> Result<(), String>,
    ) -> Result<Vec<Side>, String> {
        let pinion = |name, program| prepared(self.pinion(name, program, flags)?, |side| prepare(side, true));
        let mut sides = vec![pinion("Pinion", &self.programs.pinion)?];
        if let Some(other) = &self.options.against {
            sides.push(pinion("other Pinion", other)?);
        }
        for &peer in self.options.peers(self.suite) {
            sides.push(match peer {
                Peer::Postgres => self.postgres()?,
                _ => prepared(self.peer(peer)?, |side| prepare(side, false))?,
            });
        }
        Ok(sides)
    }

    /// Pinion with 1 GiB of memory, `times` as many keys in tables, and a warm cache.
    fn grown(&self, times: u64, row: &Row) -> Result<Side, String> {
        let keys = times * self.keys;
        let name = format!("Pinion with {} keys", thousands(keys as f64));
        let mut side = self.pinion(&name, &self.programs.pinion, "--memory 1GiB")?;
        side.keys = keys;
        prepared(side, |side| {
            fill_strings(side)?;
            flush(side)?;
            // The cache holds about 3 million keys. Most requests ask for keys that it already has.
            let requests = Some(5 * keys.min(3_000_000));
            side.load(load::Options { requests, ..row.load.clone() }).map(drop)
        })
    }

    /// Pinion with this many groups.
    fn divided(&self, groups: u32, row: &Row) -> Result<Side, String> {
        let (name, flags) =
            (format!("Pinion with --groups {groups}"), format!("--memory 4GiB --groups {groups}"));
        prepared(self.pinion(&name, &self.programs.pinion, &flags)?, |side| {
            side.fill(row)?;
            side.settle()
        })
    }

    fn postgres(&self) -> Result<Side, String> {
        let program = self.programs.peer(Peer::Postgres);
        let sibling = |name| program.path.with_file_name(name);
        // PostgreSQL refuses to run as root.
        let (chown, user) = match rustix::process::geteuid().is_root() {
            true => ("chown nobody data", "setpriv --reuid nobody --regid 65534 --clear-groups"),
            false => ("true", ""),
        };
        let line = format!(
            "sh -c 'cd {{dir}} && mkdir data && {chown} && {user} \"$0\" --no-sync -A trust -U bench data && \
             exec {user} \"$1\" -D data {POSTGRES_FLAGS}' {} {}",
            quoted(&sibling("initdb")),
            quoted(&program.path)
        );
        let mut side = self.single(&program.name, &line)?;
        side.client = Client::Postgres(sibling("pgbench"));
        let sql = |statement: &str| {
            let login = ["-X", "-h", "127.0.0.1", "-p", side.port(), "-U", "bench", "-d", "postgres"];
            output(Command::new(sibling("psql")).args(login).args(["-c", statement]))
        };
        // The port opens before the server accepts logins.
        retry(ANSWER_MAX, || sql("SELECT 1").map(drop))?;
        sql("CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 90)")?;
        sql(&format!("INSERT INTO accounts SELECT generate_series(0, 2 * {}), 0", side.keys))?;
        sql("VACUUM ANALYZE accounts")?;
        sql("CHECKPOINT")?;
        // The first change of a page after a checkpoint logs the whole page. This keeps that out of the runs.
        sql("UPDATE accounts SET balance = 0 WHERE id % 100 = 0")?;
        side.suspend();
        Ok(side)
    }

    /// Three Pinion nodes and three etcd members.
    fn clusters(&self, row: &Row) -> Result<Vec<Side>, String> {
        let program = self.programs.peer(Peer::Etcd);
        let etcd = start_cluster(&program.name, true, |member, addresses| {
            let members: Vec<String> =
                (0..).zip(addresses).map(|(n, at)| format!("m{n}=http://{at}")).collect();
            format!(
                "{} --name m{member} --data-dir {{dir}}/data --initial-cluster {} --listen-client-urls {client} \
                 --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}",
                quoted(&program.path),
                members.join(","),
                client = "http://127.0.0.1:{port}",
                peer = format_args!("http://{}", addresses[member]),
            )
        })?;
        let mut etcd = self.side(&program.name, etcd);
        etcd.client = Client::Etcd(self.programs.etcd_client.clone());
        // The wait for Pinion's elections covers those of etcd.
        let sides = vec![self.pinion("Pinion", &self.programs.pinion, "--memory 1GiB")?, etcd];
        // These puts create the keys, and let both logs reach the size at which they reuse their files.
        let load = load::Options { operation: Operation::Set, connections: 256, ..row.load.clone() };
        let puts = Row { load, ..row.clone() };
        for side in &sides {
            side.measure(&puts, 10.0 * self.options.seconds(self.suite), 1)?;
        }
        Ok(sides)
    }
}

/// Prepares a side and suspends it.
pub fn prepared(side: Side, prepare: impl FnOnce(&Side) -> Result<(), String>) -> Result<Side, String> {
    prepare(&side).map_err(|e| format!("filling {}: {e}", side.name))?;
    side.suspend();
    Ok(side)
}

/// Repeats `attempt` until it succeeds. After `limit`, returns its last error.
pub fn retry(limit: Duration, attempt: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < limit => std::thread::sleep(Duration::from_millis(200)),
            result => return result,
        }
    }
}

fn pinion_line(program: &Path) -> String {
    format!("{} --port {{port}} --data-dir {{dir}}/data", quoted(program))
}

fn member_flags(member: usize, addresses: &[String]) -> String {
    format!("--nodes '{}' --node {}", addresses.join(" "), addresses[member])
}

/// Starts three members at once, because a member may not listen before it has reached the others.
/// `line` gets the number of a member and the peer addresses of all.
fn start_cluster(
    name: &str,
    is_pinned: bool,
    line: impl Fn(usize, &[String]) -> String,
) -> Result<Vec<Server>, String> {
    let failed = |e| format!("looking for a free port: {e}");
    let listeners = MEMBER_CPUS.iter().map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let addresses = listeners.into_iter().map(|listener| listener.local_addr().map(|at| at.to_string()));
    let addresses = addresses.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|member| {
            let line = line(member, &addresses);
            let cpus = if is_pinned { &MEMBER_CPUS[member..=member] } else { &[] };
            scope.spawn(move || Server::new(&line, name, cpus, None))
        });
        threads.into_iter().map(|thread| thread.join().expect("starting a server does not panic")).collect()
    })
}

/// A path as one word of a shell command.
pub fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "'\\''"))
}

fn fill_strings(side: &Side) -> Result<(), String> {
    side.load_every_key(closed_loop(64, &[&format!("SET __key__ {}", value())]))
}

/// Writes all of Pinion's dirty rows to tables.
pub fn flush(side: &Side) -> Result<(), String> {
    side.servers[0].say("PINION FLUSH", &[])?;
    side.settle()
}

/// Creates the hashes, lists, sets and sorted sets. Each takes one command, because Kvrocks syncs
/// once per command.
fn fill_collections(side: &Side) -> Result<(), String> {
    let address = load::options::resolve(&side.servers[0].address).ok_or("the server has no address")?;
    let mut inquiry = Inquiry::open(address, &[], ANSWER_MAX).map_err(|e| e.to_string())?;
    let mut rng = fastrand::Rng::with_seed(1);
    let mut value = || (0..64).map(|_| rng.digit(10)).collect::<String>() + &"v".repeat(64);
    for collection in 0..side.keys / ELEMENTS {
        let mut commands = [("HSET", 'h'), ("RPUSH", 'l'), ("SADD", 's'), ("ZADD", 'z')]
            .map(|(command, kind)| vec![command.to_owned(), format!("{kind}:key:{collection:09}")]);
        let [hash, list, set, sorted] = &mut commands;
        for element in 0..ELEMENTS {
            let name = format!("key:{collection:09}{element:03}");
            list.push(value());
            set.push(member(&name));
            sorted.extend([element.to_string(), member(&name)]);
            hash.extend([name, value()]);
        }
        for words in &commands {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match inquiry.ask(&words) {
                Ok(Value::Number(added)) if added.unsigned_abs() == ELEMENTS => {}
                Ok(other) => return Err(format!("{} {} was answered with {other:?}", words[0], words[1])),
                Err(_) => return Err(format!("{} {} got no reply", words[0], words[1])),
            }
        }
    }
    Ok(())
}

/// A command that reads the elements which a row on collections uses, if it uses any that exist.
fn cache_warmer(row: &Row) -> Option<String> {
    let member = member("__key__");
    match row.id.as_str() {
        "hget" | "hset" => Some("HGET h:__prefix__ __key__".to_owned()),
        "sismember" | "sadd" => Some(format!("SISMEMBER s:__prefix__ {member}")),
        "zscore" | "zadd" => Some(format!("ZSCORE z:__prefix__ {member}")),
        _ => None,
    }
}
