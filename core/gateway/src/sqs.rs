//! Amazon SQS, in its JSON and Query protocols. `docs/internals/gateways.md` describes the design.
//!
//! | modules | job |
//! |---|---|
//! | `wire`, `query`, `fault` | the two protocols and their errors |
//! | `call`, `queue_calls`, `message_calls` | the parameters, rights and results of operations |
//! | `attributes`, `message` | validation of queue attributes and of messages |
//! | `layout`, `codec` | the stored format |
//! | `catalog`, `partition` | queues, and atomic changes of their partitions |
//! | `send`, `receive`, `claim`, `settle`, `count` | the life of a message |
//! | `clock`, `sweep` | the cluster clock and the background work |

mod attributes;
mod call;
mod catalog;
mod claim;
mod clock;
mod codec;
mod count;
mod fault;
mod layout;
mod message;
mod message_calls;
mod partition;
mod query;
mod queue_calls;
mod receive;
mod send;
mod settle;
mod sweep;
#[cfg(test)]
mod tests;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use hyper::http::request::Parts;

use crate::access::Directory;
use crate::http::{Front, Observer};
use crate::service::{Refusal, Request, Response, Server, Service};
use crate::store::{Store, Turns};
use call::{Call, OPERATIONS};
use fault::Code;
use partition::Open;
use wire::Input;

/// The name of an operation that does not exist, in metrics.
const UNKNOWN: &str = "Unknown";

/// The SQS gateway of one node.
pub struct Sqs {
    store: Store,
    cache: RefCell<BTreeMap<String, Rc<Open>>>,
    /// This node's copy of the cluster clock.
    cluster_ms: Cell<u64>,
    /// The wall time at which that copy was last read.
    observed_ms: Cell<u64>,
    tickets: Cell<u64>,
    turns: Turns,
}

/// The gateway as an HTTP server. A caller that wraps the service itself compiles all its operations again.
#[inline(never)]
#[must_use]
pub fn server(store: Store, directory: Box<dyn Directory>, observer: Observer) -> Rc<dyn Server> {
    Front::new(Sqs::new(store.clone()), store, directory, observer)
}

impl Sqs {
    /// A gateway over a store.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self {
            turns: store.turns(),
            store,
            cache: RefCell::default(),
            cluster_ms: Cell::new(0),
            observed_ms: Cell::new(0),
            tickets: Cell::new(0),
        }
    }

    /// A number that orders the events of this node.
    fn ticket(&self) -> u64 {
        self.tickets.update(|last| last + 1);
        self.tickets.get()
    }

    fn random_id(&self) -> u128 {
        u128::from_be_bytes(self.store.random())
    }

    fn any_partition(&self, open: &Open) -> usize {
        self.store.random_below(open.queue.partitions) as usize
    }
}

impl Service for Sqs {
    const NAME: &'static str = "sqs";
    /// A message has up to 1 MiB, and a JSON escape takes up to 6 bytes for 1.
    const BODY_BYTES_MAX: usize = 7 << 20;

    async fn handle(&self, request: Request) -> Response {
        let (operation, result) = match Input::of(&request.head, &request.body) {
            Ok((action, input)) => match OPERATIONS.into_iter().find(|operation| *operation == action) {
                Some(operation) => {
                    (operation, Call { sqs: self, request: &request, input }.run(operation).await)
                }
                None => {
                    (UNKNOWN, Err(Code::InvalidAction.with(format!("There is no such action: {action}"))))
                }
            },
            Err(fault) => (UNKNOWN, Err(fault)),
        };
        wire::respond(&request.head, operation, &result, &message::uuid(self.random_id()))
    }

    fn refuse(&self, head: &Parts, refusal: &Refusal) -> Response {
        wire::respond(head, UNKNOWN, &Err(refusal.into()), &message::uuid(self.random_id()))
    }

    async fn maintain(&self) {
        self.run_background().await;
    }
}
