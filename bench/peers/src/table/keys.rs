//! Fills a server with the keys that `pinion-bench load` asks for, and reads them back. Nothing here is timed.
//!
//! That load gives all keys one value: tables of it shrink to almost nothing, and a value under a wrong key cannot be told. Here
//! each key has a value of its own, of which half can be compressed away.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::{Duration, Instant};

const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 128;
/// Bytes of a key with its value.
pub const ROW_BYTES: u64 = (KEY_BYTES + VALUE_BYTES) as u64;
const CONNECTIONS: u64 = 50;
/// The CPU of clients.
const CLIENT_CPU: usize = 1;
/// For so long a server may be silent, or refuse a write.
const TIMEOUT: Duration = Duration::from_secs(120);
/// What was refused is sent again after so long.
const RETRY_AFTER: Duration = Duration::from_millis(50);

type Connection = BufReader<TcpStream>;

/// SETs each key until that is acknowledged, `pipeline` at a time on each connection.
pub fn fill(port: u16, keys: u64, pipeline: u64) -> Result<(), String> {
    in_batches(port, keys, pipeline, |connection, batch| {
        let (mut left, begun) = (Vec::from_iter(batch), Instant::now());
        loop {
            let requests: String = left.iter().map(|&number| set(number)).collect();
            connection.get_mut().write_all(requests.as_bytes())?;
            for number in std::mem::take(&mut left) {
                match line(connection)?.as_str() {
                    "+OK" => {}
                    reply if reply.starts_with('-') && begun.elapsed() < TIMEOUT => left.push(number),
                    reply => return Err(io::Error::other(format!("SET {}: {reply:?}", key(number)))),
                }
            }
            if left.is_empty() {
                return Ok(());
            }
            std::thread::sleep(RETRY_AFTER);
        }
    })
}

/// Fails unless each key has the value that [`fill`] gave it.
pub fn verify(port: u16, keys: u64) -> Result<(), String> {
    in_batches(port, keys, 16, |connection, batch| {
        let requests: String = batch.clone().map(get).collect();
        connection.get_mut().write_all(requests.as_bytes())?;
        for number in batch {
            let head = line(connection)?;
            let found = if head == format!("${VALUE_BYTES}") { line(connection)? } else { head };
            if found != value(number) {
                return Err(io::Error::other(format!("GET {}: {found:?} was not written", key(number))));
            }
        }
        Ok(())
    })
}

/// Deals out the numbers below `keys` among the connections, each on a thread.
fn in_batches(
    port: u16,
    keys: u64,
    pipeline: u64,
    each: impl Fn(&mut Connection, Range<u64>) -> io::Result<()> + Sync,
) -> Result<(), String> {
    let client = &|place: u64| {
        affinity::set_thread_affinity([CLIENT_CPU]).map_err(|e| io::Error::other(e.to_string()))?;
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut connection = BufReader::new(socket);
        let mut firsts = (place * pipeline..keys).step_by((CONNECTIONS * pipeline) as usize);
        firsts.try_for_each(|first| each(&mut connection, first..keys.min(first + pipeline)))
    };
    let ended = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CONNECTIONS).map(|place| scope.spawn(move || client(place))).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    });
    ended.map_err(|e| e.to_string())
}

/// The next line; empty when the server is gone.
fn line(connection: &mut Connection) -> io::Result<String> {
    let mut line = String::new();
    connection.read_line(&mut line)?;
    line.truncate(line.trim_end().len());
    Ok(line)
}

fn set(number: u64) -> String {
    format!("*3\r\n$3\r\nSET\r\n${KEY_BYTES}\r\n{}\r\n${VALUE_BYTES}\r\n{}\r\n", key(number), value(number))
}

fn get(number: u64) -> String {
    format!("*2\r\n$3\r\nGET\r\n${KEY_BYTES}\r\n{}\r\n", key(number))
}

fn key(number: u64) -> String {
    format!("key:{number:012}")
}

fn value(number: u64) -> String {
    let mut rng = fastrand::Rng::with_seed(number);
    (0..VALUE_BYTES / 2).map(|_| rng.alphanumeric()).collect::<String>().repeat(2)
}
