//! The discovery commands of Sentinel. `tools/conformance/sentinel` runs real clients.

use super::transactions::Scene;
use super::*;

const ADDRESS: &str = "SENTINEL get-master-addr-by-name mymaster";

#[test]
fn a_node_offers_itself_only_while_it_has_a_majority() {
    let mut scene = Scene::new(440);
    let own = scene.ask(0, ADDRESS).strip_prefix("*2 ").unwrap().to_owned();
    assert!(scene.ask(0, "SENTINEL MASTERS").contains("name mymaster flags master "));
    assert_eq!(scene.ask(0, "SENTINEL SENTINELS mymaster").matches("flags sentinel ").count(), 2);
    let [listener, bystander] = ["SUBSCRIBE +switch-master", "PSUBSCRIBE *"].map(|command| {
        let client = scene.cluster.connect(0, 0);
        answer(&mut scene.cluster, client, command).unwrap();
        client
    });

    scene.cluster.crash(1, Pattern::Nothing);
    scene.wait(MILLIS);
    let event = String::from_utf8(scene.cluster.take_received(listener).unwrap()).unwrap();
    assert!(event.matches("mymaster ").count() == 1 && event.ends_with(&format!(" {own}\r\n")), "{event}");
    assert_eq!(scene.ask(0, "SENTINEL SENTINELS mymaster").matches("disconnected").count(), 1);
    assert_eq!(scene.ask(0, ADDRESS), format!("*2 {own}"));

    assert_eq!(scene.cluster.take_received(bystander), Some(Vec::new()));
    scene.cluster.crash(2, Pattern::Nothing);
    scene.wait(MILLIS);
    assert_eq!(scene.ask(0, ADDRESS), "*-1");
    assert!(scene.ask(0, "SENTINEL MASTERS").contains("o_down"));
    assert!(scene.ask(0, "SENTINEL MASTER mymaster").starts_with("-TRYAGAIN"));
    assert_eq!([listener, bystander].map(|client| scene.cluster.take_received(client)), [None, None]);
}

#[test]
fn a_node_without_sentinel_clients_keeps_its_connections_in_an_outage() {
    let mut scene = Scene::new(442);
    let client = scene.cluster.connect(0, 0);
    (1..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    scene.wait(MILLIS);
    assert_eq!(answer(&mut scene.cluster, client, "PING").unwrap(), "+PONG\r\n");
}

#[test]
fn other_names_and_subcommands_are_refused() {
    let mut scene = Scene::new(441);
    for (arguments, reply) in [
        ("GET-MASTER-ADDR-BY-NAME other", "*-1"),
        ("MASTER other", "-ERR No such master"),
        ("MASTER", "-ERR use"),
        ("FAILOVER mymaster", "-ERR use"),
        ("REPLICAS mymaster", "*0"),
    ] {
        assert!(scene.ask(0, &format!("SENTINEL {arguments}")).starts_with(reply), "{arguments}");
    }
}
