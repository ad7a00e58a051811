//! Serves one protocol on loopback from memory, without a cluster: `memory dynamodb|sqs PORT`.
//!
//! It builds in seconds, so it suits work on a protocol with real clients.
#![expect(clippy::disallowed_methods, reason = "it is a host")]

use std::time::SystemTime;

use pinion_gateway::access::{Caller, Directory};
use pinion_gateway::http::Front;
use pinion_gateway::memory::Memory;
use pinion_gateway::{Service, Store};
use tokio::task::{LocalSet, spawn_local};

struct Open;

impl Directory for Open {
    fn anyone(&self) -> Option<Caller> {
        Some(Caller::unrestricted())
    }

    fn find(&self, _: &str) -> Option<(String, Caller)> {
        None
    }
}

async fn serve<S: Service>(port: u16, new: fn(Store) -> S) -> Result<(), Box<dyn std::error::Error>> {
    let (listener, memory) = (tokio::net::TcpListener::bind(("127.0.0.1", port)).await?, Memory::new(1));
    memory.start_ms.set(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis() as u64);
    memory.latency_ms.set(0);
    let front = Front::new(new(memory.store()), memory.store(), Box::new(Open), Box::new(|_, _, _| {}));
    let background = front.clone();
    spawn_local(async move { background.service.maintain().await });
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        spawn_local(front.clone().serve(stream, false));
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (runtime, tasks) =
        (tokio::runtime::Builder::new_current_thread().enable_all().build()?, LocalSet::new());
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["dynamodb", port] => {
            tasks.block_on(&runtime, serve(port.parse()?, pinion_gateway::dynamodb::DynamoDb::new))
        }
        ["sqs", port] => tasks.block_on(&runtime, serve(port.parse()?, pinion_gateway::sqs::Sqs::new)),
        _ => Err("usage: memory dynamodb|sqs PORT".into()),
    }
}
