//! Loads etcd as `pinion-bench load` loads Pinion: so many clients, each with one request under way, on one thread.
//!
//! The two messages are written out by hand: the rest of etcd's interface, and the compiler for it, are not needed.
#![expect(clippy::disallowed_methods, reason = "the fence is for the node; this is a client")]

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use hdrhistogram::Histogram;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

#[derive(Parser)]
#[command(about = "Loads a cluster of etcd, one request under way for each client")]
struct Options {
    /// Where the members listen to clients; these are spread over them
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Clients
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Seconds in all; the first fifth is not counted
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// What they ask
    #[arg(long, value_enum, default_value = "put")]
    operation: Operation,
    /// Bytes of a value
    #[arg(long, default_value_t = 256)]
    value: usize,
    /// Keys that are drawn from, all alike
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// CPU of the client
    #[arg(long)]
    cpu: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// A write
    Put,
    /// Linearizable, as etcd answers unless it is told otherwise
    Get,
}

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// What is answered is not looked at beyond its status.
#[derive(Clone, PartialEq, Message)]
struct Answer {}

fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    if let Some(cpu) = options.cpu {
        affinity::set_thread_affinity([cpu]).map_err(|error| error.to_string())?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, load(Rc::new(options)))
}

async fn load(options: Rc<Options>) -> Result<(), Box<dyn Error>> {
    let latencies = Rc::new(RefCell::new(Histogram::<u64>::new_with_max(60_000_000_000, 3)?));
    // The first fifth is for the connections, and for what both sides learn.
    let begun = Instant::now() + Duration::from_secs(options.seconds) / 5;
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let mut clients = Vec::new();
    for number in 0..options.clients {
        let endpoint = &options.endpoints[number % options.endpoints.len()];
        let channel = Endpoint::from_shared(format!("http://{endpoint}"))?.connect().await?;
        let (options, latencies) = (options.clone(), latencies.clone());
        clients.push(tokio::task::spawn_local(async move {
            let (mut grpc, mut random) = (Grpc::new(channel), fastrand::Rng::with_seed(number as u64));
            while Instant::now() < end {
                let sent = Instant::now();
                ask(&mut grpc, &options, random.u64(..options.keys)).await?;
                if sent >= begun {
                    latencies.borrow_mut().saturating_record(sent.elapsed().as_nanos() as u64);
                }
            }
            Ok::<(), tonic::Status>(())
        }));
    }
    for client in clients {
        client.await??;
    }
    let (latencies, seconds) = (latencies.borrow(), (end - begun).as_secs_f64());
    let micros = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
    // In the words of `pinion-bench load`.
    println!(
        "rate={:.0} p50_us={:.1} p99_us={:.1}",
        latencies.len() as f64 / seconds,
        micros(0.5),
        micros(0.99)
    );
    Ok(())
}

async fn ask(grpc: &mut Grpc<Channel>, options: &Options, key: u64) -> Result<(), tonic::Status> {
    let key = format!("key:{key:012}").into_bytes();
    grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    match options.operation {
        Operation::Put => {
            let put = tonic::Request::new(Put { key, value: vec![b'v'; options.value] });
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
            grpc.unary::<Put, Answer, _>(put, path, ProstCodec::default()).await?;
        }
        Operation::Get => {
            let range = tonic::Request::new(Range { key });
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
            grpc.unary::<Range, Answer, _>(range, path, ProstCodec::default()).await?;
        }
    }
    Ok(())
}
