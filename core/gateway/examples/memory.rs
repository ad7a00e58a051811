//! Serves one protocol on loopback from memory, without a cluster: `memory PROTOCOL PORT`.
//!
//! It builds in seconds, so it suits work on a protocol with real clients.
#![expect(clippy::disallowed_methods, reason = "it is a host")]

use std::error::Error;
use std::rc::Rc;
use std::time::SystemTime;

use pinion_gateway::access::Open;
use pinion_gateway::blobs::memory::Network;
use pinion_gateway::dynamodb::DynamoDb;
use pinion_gateway::grpc::Grpc;
use pinion_gateway::http::{Front, Observer};
use pinion_gateway::memory::Memory;
use pinion_gateway::s3::S3;
use pinion_gateway::sqs::Sqs;
use pinion_gateway::{Server, Store};
use tokio::task::{LocalSet, spawn_local};

async fn serve<S: Server>(
    port: u16,
    new: impl FnOnce(Store, Box<Open>, Observer) -> Rc<S>,
) -> Result<(), Box<dyn Error>> {
    let (listener, memory) = (tokio::net::TcpListener::bind(("127.0.0.1", port)).await?, Memory::new(1));
    memory.start_ms.set(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis() as u64);
    memory.latency_ms.set(0);
    let server = new(memory.store(), Box::new(Open), Box::new(|_, _, _| {}));
    let background = server.clone();
    spawn_local(async move { background.maintain().await });
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        spawn_local(server.clone().serve(Box::new(stream), false));
    }
}

async fn serve_protocol(name: &str, port: u16) -> Result<(), Box<dyn Error>> {
    match name {
        "grpc" => serve(port, |store, users, observer| Grpc::new(store, users, observer)).await,
        "dynamodb" => {
            serve(port, |store, users, observer| {
                Front::new(DynamoDb::new(store.clone()), store, users, observer)
            })
            .await
        }
        "s3" => {
            serve(port, |store, users, observer| {
                let blobs = Network::new(1).start(0, store.clone());
                let background = blobs.clone();
                spawn_local(async move { background.maintain().await });
                S3::new(store, blobs, Vec::new(), users, observer)
            })
            .await
        }
        "sqs" => {
            serve(port, |store, users, observer| Front::new(Sqs::new(store.clone()), store, users, observer))
                .await
        }
        _ => Err(format!("there is no protocol {name}").into()),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let [_, name, port] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: memory PROTOCOL PORT".into());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, serve_protocol(name, port.parse()?))
}
