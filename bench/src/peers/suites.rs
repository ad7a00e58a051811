//! Starts the servers of each suite and fills them. Nothing here is timed.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::Options;
use super::programs::{Peer, Programs, output};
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
const ELECTIONS: Duration = Duration::from_secs(7);
const ANSWER_MAX: Duration = Duration::from_secs(120);

const REDIS_FLAGS: &str = "--port {port} --bind 127.0.0.1 --dir {dir} --save '' --appendonly yes \
    --appendfsync always --auto-aof-rewrite-percentage 0";
/// A worker of Kvrocks waits for the sync of each write, so only different workers share a sync.
const KVROCKS_FLAGS: &str = "--port {port} --bind 127.0.0.1 --dir {dir} --workers 8 \
    --rocksdb.write_options.sync yes --rocksdb.block_cache_size 96 --rocksdb.write_buffer_size 16";
const POSTGRES_FLAGS: &str = "--port={port} --listen_addresses=127.0.0.1 --unix_socket_directories= \
    --shared_buffers=1GB --max_wal_size=16GB --default_transaction_isolation=serializable \
    --log_min_messages=fatal";

/// Starts and fills the servers for `rows`, which are of one suite. Pinion comes first.
pub fn start(options: &Options, programs: &Programs, rows: &[Row]) -> Result<Vec<Side>, String> {
    let starter = Starter { options, programs };
    let suite = rows[0].suite;
    match suite {
        Suite::Headline | Suite::Cache => starter.beside_peers(suite, "--memory 4GiB", |side, is_pinion| {
            fill_strings(side)?;
            if is_pinion && suite == Suite::Cache {
                flush(side)?;
                side.load_every_key(rows[0].load.clone())?;
            }
            side.settle()
        }),
        Suite::Collections => starter.beside_peers(suite, "--memory 4GiB", |side, is_pinion| {
            fill_collections(side)?;
            side.settle()?;
            // Elements that were flushed during the fill return to the block cache.
            let mut reads = rows.iter().filter(|_| is_pinion).filter_map(cache_warmer);
            reads.try_for_each(|read| side.load_every_key(closed_loop(16, &[&read])))
        }),
        Suite::Kvrocks => starter.beside_peers(suite, "--memory 128MiB", |side, _| {
            fill_collections(side)?;
            side.settle()
        }),
        Suite::Postgres => Ok(vec![starter.pinion_with_accounts()?, starter.postgres()?]),
        Suite::Etcd => starter.clusters(&rows[0]),
        Suite::Growth => [10, 1].into_iter().map(|times| starter.grown(times, &rows[0])).collect(),
    }
}

struct Starter<'a> {
    options: &'a Options,
    programs: &'a Programs,
}

impl Starter<'_> {
    /// Starts one server that speaks the Redis protocol, prepares it and suspends it.
    fn single(
        name: &str,
        line: &str,
        keys: u64,
        prepare: impl FnOnce(&Side) -> Result<(), String>,
    ) -> Result<Side, String> {
        let servers = vec![Server::new(line, name, &[SERVER_CPU], None)?];
        let side = Side { name: name.to_owned(), servers, client: Client::Resp, keys };
        prepare(&side).map_err(|e| format!("filling {name}: {e}"))?;
        side.suspend();
        Ok(side)
    }

    fn pinion_line(&self, cpu: usize, flags: &str) -> String {
        format!(
            "{} --port {{port}} --data-dir {{dir}}/data --cores {cpu} {flags}",
            quoted(&self.programs.pinion)
        )
    }

    /// Pinion and the peers of the suite. The second argument of `prepare` is true for Pinion.
    fn beside_peers(
        &self,
        suite: Suite,
        flags: &str,
        prepare: impl Fn(&Side, bool) -> Result<(), String>,
    ) -> Result<Vec<Side>, String> {
        let (line, keys) = (self.pinion_line(SERVER_CPU, flags), self.options.keys);
        let mut sides = vec![Self::single("Pinion", &line, keys, |side| prepare(side, true))?];
        for &peer in suite.peers() {
            let program = self.programs.peer(peer);
            let flags = if peer == Peer::Kvrocks { KVROCKS_FLAGS } else { REDIS_FLAGS };
            let line = format!("{} {flags}", quoted(&program.path));
            sides.push(Self::single(&program.name, &line, keys, |side| prepare(side, false))?);
        }
        Ok(sides)
    }

    /// Pinion with 1 GiB of memory, `times` as many keys in tables, and a warm cache.
    fn grown(&self, times: u64, row: &Row) -> Result<Side, String> {
        let keys = times * self.options.keys;
        let name = format!("Pinion with {} keys", thousands(keys as f64));
        Self::single(&name, &self.pinion_line(SERVER_CPU, "--memory 1GiB"), keys, |side| {
            fill_strings(side)?;
            flush(side)?;
            // The cache holds about 3 million keys. Most requests ask for keys that it already has.
            let requests = Some(5 * keys.min(3_000_000));
            side.load(load::Options { requests, ..row.load.clone() }).map(drop)
        })
    }

    /// A transfer debits one of `--keys` / 2 accounts and credits one of as many others.
    fn pinion_with_accounts(&self) -> Result<Side, String> {
        let line = self.pinion_line(SERVER_CPU, "--memory 4GiB --groups 4");
        Self::single("Pinion", &line, self.options.keys / 2, |side| {
            side.load_every_key(closed_loop(16, &["SET source:__key__ 0"]))?;
            side.load_every_key(closed_loop(16, &["SET target:__key__ 0"]))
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
        let servers = vec![Server::new(&line, &program.name, &[SERVER_CPU], None)?];
        let (client, keys) = (Client::Postgres(sibling("pgbench")), self.options.keys / 2);
        let side = Side { name: program.name.clone(), servers, client, keys };
        let sql = |statement: &str| {
            let login = ["-X", "-h", "127.0.0.1", "-p", side.port(), "-U", "bench", "-d", "postgres"];
            output(Command::new(sibling("psql")).args(login).args(["-c", statement]))
        };
        // The port opens before the server accepts logins.
        let begun = Instant::now();
        while sql("SELECT 1").is_err() && begun.elapsed() < ANSWER_MAX {
            std::thread::sleep(Duration::from_millis(100));
        }
        sql("CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 90)")?;
        sql(&format!("INSERT INTO accounts SELECT generate_series(0, 2 * {keys}), 0"))?;
        sql("VACUUM ANALYZE accounts")?;
        sql("CHECKPOINT")?;
        // The first change of a page after a checkpoint logs the whole page. This keeps that out of the runs.
        sql("UPDATE accounts SET balance = 0 WHERE id % 100 = 0")?;
        side.suspend();
        Ok(side)
    }

    /// Three Pinion nodes and three etcd members, each cluster with `--keys` / 10 keys.
    fn clusters(&self, row: &Row) -> Result<Vec<Side>, String> {
        let keys = self.options.keys / 10;
        let pinion = start_cluster("Pinion", |member, addresses| {
            let flags =
                format!("--memory 1GiB --nodes '{}' --node {}", addresses.join(" "), addresses[member]);
            self.pinion_line(MEMBER_CPUS[member], &flags)
        })?;
        let program = self.programs.peer(Peer::Etcd);
        let etcd = start_cluster(&program.name, |member, addresses| {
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
        std::thread::sleep(ELECTIONS);
        let client = Client::Etcd(self.programs.etcd_client.clone());
        let sides = vec![
            Side { name: "Pinion".to_owned(), servers: pinion, client: Client::Resp, keys },
            Side { name: program.name.clone(), servers: etcd, client, keys },
        ];
        // These puts create the keys, and let both logs reach the size at which they reuse their files.
        let load = load::Options { operation: Operation::Set, connections: 256, ..row.load.clone() };
        let puts = Row { load, ..row.clone() };
        for side in &sides {
            side.measure(&puts, 10.0 * self.options.seconds, 1)?;
        }
        Ok(sides)
    }
}

/// Starts three members at once, because a member may not listen before it has reached the others.
/// `line` gets the number of a member and the peer addresses of all.
fn start_cluster(name: &str, line: impl Fn(usize, &[String]) -> String) -> Result<Vec<Server>, String> {
    let failed = |e| format!("looking for a free port: {e}");
    let listeners = MEMBER_CPUS.iter().map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let addresses = listeners.into_iter().map(|listener| listener.local_addr().map(|at| at.to_string()));
    let addresses = addresses.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|member| {
            let line = line(member, &addresses);
            scope.spawn(move || Server::new(&line, name, &[MEMBER_CPUS[member]], None))
        });
        threads.into_iter().map(|thread| thread.join().expect("starting a server does not panic")).collect()
    })
}

/// A path as one word of a shell command.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "'\\''"))
}

fn fill_strings(side: &Side) -> Result<(), String> {
    side.load_every_key(closed_loop(64, &[&format!("SET __key__ {}", value())]))
}

/// Moves all of Pinion's keys from memtables to tables.
fn flush(side: &Side) -> Result<(), String> {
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
