//! The largest requests and replies, forwarded between real nodes.

use super::super::limits::{cap_memory, check_largest_requests};
use super::*;

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_largest_requests_are_served_through_any_node() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("largest", 23);
    let servers = nodes.start_all(&cpus);
    servers.iter().for_each(cap_memory);
    // A group has one leader, so at least one of two nodes forwards each request.
    for server in &servers[..2] {
        // On a busy machine, the largest requests take longer than the default.
        assert_eq!(settled(&mut server.connect(), &["CONFIG", "SET", "request-timeout", "120000"]), "OK");
        assert_eq!(settled(&mut server.connect(), &["HLEN", "h"]), "0");
        check_largest_requests(server);
    }
}
