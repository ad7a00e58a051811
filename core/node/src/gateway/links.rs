//! Sends the commands of a gateway to the cores, in the batches that [`Lanes`] forms.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use pinion_config::Live;
use pinion_gateway::pool::Reservation;
use pinion_mesh::publish::Published;
use pinion_runtime::linux::{Pipes, Siblings};
use tokio::sync::{Notify, oneshot};
use tokio::task::{spawn_local, yield_now};

use super::lanes::{Call, Lane, Lanes};
use super::link::{Link, Reply};

/// After it has sent several writes together, the thread polls its clients this often before it sends again.
/// Each batch wakes a core and may cost a sync, so fuller ones are cheaper. A single write never waits.
const GATHERING_POLLS: usize = 6;

pub(super) struct Links {
    pipes: Pipes,
    live: Published<Live>,
    idle: RefCell<Vec<Link>>,
    lanes: RefCell<Lanes>,
    has_changed: Notify,
}

impl Links {
    /// Starts its tasks on the current thread.
    pub fn start(cores: Arc<Siblings>, live: Published<Live>, links_max: usize) -> Rc<Self> {
        let (idle, lanes) = (RefCell::default(), RefCell::new(Lanes::new(links_max)));
        let links = Rc::new(Self { pipes: Pipes::new(cores), live, idle, lanes, has_changed: Notify::new() });
        spawn_local(links.pipes.clone().relay());
        spawn_local(links.clone().dispatch());
        links
    }

    /// A new link, which does not count against the limit.
    pub fn connect(&self) -> io::Result<Link> {
        Link::connect(&self.pipes, self.live.newest().clients.clients_max)
    }

    /// Executes a command. The error of a link that fails counts as a reply.
    pub async fn call(&self, lane: Lane, command: Vec<u8>, reply_memory: Option<Reservation>) -> Reply {
        let (caller, receiver) = oneshot::channel();
        self.lanes.borrow_mut().push(lane, Call { command, reply_memory, caller });
        self.has_changed.notify_one();
        receiver
            .await
            .map_or_else(|_| Err("UNKNOWN the core has closed the link".to_owned()), |(reply, _)| reply)
    }

    /// It runs after the tasks that were ready when it was woken, so their calls can share a batch.
    async fn dispatch(self: Rc<Self>) {
        let mut has_shared_writes = false;
        loop {
            self.has_changed.notified().await;
            if has_shared_writes {
                for _ in 0..GATHERING_POLLS {
                    yield_now().await;
                }
            }
            let batches = Vec::from_iter(std::iter::from_fn(|| self.lanes.borrow_mut().take_batch()));
            if !batches.is_empty() {
                let writes = batches.iter().filter(|(lane, _)| matches!(lane, Lane::Writes(_)));
                has_shared_writes = writes.map(|(_, batch)| batch.len()).sum::<usize>() > 1;
            }
            for (lane, batch) in batches {
                let links = self.clone();
                spawn_local(async move {
                    // The callers that have got no reply see that their senders are gone.
                    let _ = links.exchange(batch).await;
                    links.lanes.borrow_mut().release(lane);
                    links.has_changed.notify_one();
                });
            }
        }
    }

    async fn exchange(&self, mut batch: Vec<Call>) -> io::Result<()> {
        let idle = std::iter::from_fn(|| self.idle.borrow_mut().pop()).find(Link::is_open);
        let mut link = match idle.map_or_else(|| self.connect(), Ok) {
            Ok(link) => link,
            Err(error) => {
                batch.into_iter().for_each(|call| call.answer(Err(format!("TRYAGAIN {error}"))));
                return Err(error);
            }
        };
        let mut commands = std::mem::take(&mut batch[0].command);
        commands.reserve(batch.iter().map(|call| call.command.len()).sum());
        batch.iter().for_each(|call| commands.extend_from_slice(&call.command));
        link.send(commands);
        let mut is_reusable = true;
        for mut call in batch {
            let reply = link.receive(call.reply_memory.as_mut()).await?;
            // A core that has no memory for a command discards all further input of that link.
            is_reusable = !reply.as_ref().is_err_and(|error| error.starts_with("OVERLOADED"));
            call.answer(reply);
        }
        self.idle.borrow_mut().extend(is_reusable.then_some(link));
        Ok(())
    }
}
