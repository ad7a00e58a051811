//! A handshake message for tests. The tests of `core/cluster` include this file too.

use std::net::SocketAddr;

use pinion_state::members::Level;

use super::{Handshake, PROTOCOL, PROTOCOL_MIN};

pub fn handshake(node: u64) -> Handshake {
    let nodes: Vec<SocketAddr> = (1..=3).map(|at| SocketAddr::from(([10, 0, 0, at], 7400))).collect();
    Handshake {
        protocol: PROTOCOL,
        protocol_min: PROTOCOL_MIN,
        level: Level::OWN.0,
        level_in_force: 0,
        version: "1".to_owned(),
        cluster: Some("c".to_owned()),
        cluster_name: String::new(),
        node,
        members: vec![1, 2, 3],
        readers: Vec::new(),
        members_version: 0,
        founders: vec![1, 2, 3],
        known: Vec::new(),
        known_names: Vec::new(),
        named_nodes: Vec::new(),
        host_name: None,
        dialed: None,
        change: None,
        address: nodes[node as usize - 1],
        nodes,
        groups: 4,
        replication_factor: Some(3),
        placement: Vec::new(),
        cores: 1,
        core: 0,
        client_host: None,
        client_host_name: None,
        client_port: 6379,
        client_tls_port: None,
    }
}
