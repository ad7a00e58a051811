//! Pipes to the echo machine.

use std::pin::pin;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use super::*;
use crate::{ECHO_UNSENT_BYTES_MAX, Echo};

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future beside the relay. It sleeps in between, so a lost wake-up hangs the test.
fn complete<T>(pipes: &Pipes, future: impl Future<Output = T>) -> T {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let (mut future, mut relay, context) =
        (pin!(future), pin!(pipes.clone().relay()), &mut Context::from_waker(&waker));
    loop {
        let result = future.as_mut().poll(context);
        let _ = relay.as_mut().poll(context);
        match result {
            Poll::Ready(result) => return result,
            Poll::Pending => std::thread::park(),
        }
    }
}

async fn receive(pipe: &mut Pipe, len: usize) -> Vec<u8> {
    let mut received = Vec::new();
    while received.len() < len {
        received.extend(pipe.receive().await.expect("it is open"));
    }
    received
}

/// Runs a test with the echo machine on up to 2 cores.
fn with_pipes(test: impl FnOnce(&Pipes, &Siblings)) {
    let cpus = Vec::from_iter(pin::available().into_iter().take(2));
    let (sockets, _) = bind(LOOPBACK, cpus.len()).expect("loopback has a free port");
    let cores = Cores::start(Plan::new(cpus, sockets), |_| Ok::<_, std::convert::Infallible>(Echo::new()));
    let cores = cores.expect("the host starts");
    test(&Pipes::new(cores.siblings().clone()), cores.siblings());
    cores.stop();
    assert!(cores.join().iter().all(|exit| *exit == Exit::Stopped));
}

#[test]
fn each_pipe_gets_its_own_bytes_in_order_also_beyond_a_pause() {
    with_pipes(|pipes, _| {
        let mut all = Vec::from_iter((0..8).map(|_| pipes.connect(8).expect("there is room")));
        for len in [1, 5000, 8 << 10, (8 << 10) + 1, 300_000, 3 * ECHO_UNSENT_BYTES_MAX, 1] {
            for (salt, pipe) in all.iter().enumerate() {
                pattern(len, salt).chunks(100_000).for_each(|piece| pipe.send(piece.to_vec()));
            }
            for (salt, pipe) in all.iter_mut().enumerate() {
                assert!(
                    complete(pipes, receive(pipe, len)) == pattern(len, salt),
                    "{len} bytes have changed"
                );
                assert!(pipe.is_idle());
            }
        }
    });
}

#[test]
fn pipes_count_as_clients_until_they_are_dropped() {
    with_pipes(|pipes, siblings| {
        let [unused, mut used, unread] = [(); 3].map(|()| pipes.connect(3).expect("there is room"));
        assert!(pipes.connect(3).is_none());
        unread.send(pattern(3 * ECHO_UNSENT_BYTES_MAX, 0));
        used.send(vec![1]);
        assert_eq!(complete(pipes, used.receive()), Some(vec![1]));
        complete(pipes, async { drop((unused, used, unread)) });
        while siblings.clients() > 0 {
            std::thread::yield_now();
        }
    });
}

#[test]
fn a_core_that_stops_ends_its_pipes() {
    with_pipes(|pipes, siblings| {
        let mut pipe = pipes.connect(1).expect("there is room");
        pipe.send(vec![1]);
        assert_eq!(complete(pipes, pipe.receive()), Some(vec![1]));
        siblings.stop();
        assert_eq!(complete(pipes, pipe.receive()), None);
        assert!(!pipe.is_idle());
    });
}
