//! A stream of direct reads lets turns skip the groups. Everything else must still happen on time.

use super::*;

/// Sends GETs without a pause until `is_done`, and returns the milliseconds that this took.
fn read_until(node: &mut Node, reader: ClientId, mut is_done: impl FnMut(&mut Node) -> bool) -> u64 {
    let begun = node.now().mono;
    while !is_done(node) {
        expect(node, reader, &words("GET missing"), "$-1\r\n");
        assert!(node.now().mono < begun.plus_millis(2_000), "the reads have starved other work");
    }
    node.now().mono.nanos_since(begun) / 1_000_000
}

#[test]
fn direct_reads_delay_no_other_work() {
    for cores in [1, 2] {
        let mut node = plain_node(seed(940), cores, 2, World::default(), |_| {});
        let [reader, other, waiter] = [0, 0, 0].map(|core| node.connect(core));
        let has_reply = |client| move |node: &mut Node| !node.received(client).is_empty();

        node.send(waiter, &words("BLPOP list 0.05"));
        let millis = read_until(&mut node, reader, has_reply(waiter));
        assert!((50..60).contains(&millis), "a timeout of 50 ms took {millis} ms");
        await_reply(&mut node, waiter, "*-1\r\n");

        node.send(waiter, &words("BLPOP list 0"));
        node.send(other, &words("RPUSH list item"));
        assert!(read_until(&mut node, reader, has_reply(waiter)) < 50);
        await_reply(&mut node, waiter, "*2\r\n$4\r\nlist\r\n$4\r\nitem\r\n");
        await_reply(&mut node, other, ":1\r\n");

        // Nothing but a timer of the group removes this key.
        expect(&mut node, other, &words("SET short v PX 20"), "+OK\r\n");
        read_until(&mut node, reader, |node| node.machines().any(|core| core.counters().expired_keys > 0));
    }
}
