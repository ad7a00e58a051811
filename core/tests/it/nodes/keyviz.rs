//! PINION KEYVIZ over all nodes.

use pinion_state::Slot;

use super::*;

fn load_of_all(cluster: &mut Cluster) -> String {
    let client = cluster.connect(0, 1);
    answer(cluster, client, "PINION KEYVIZ 1 600000 all").expect("it runs").replace("\r\n", " ")
}

/// O3
#[test]
fn any_node_adds_up_the_load_of_all_cores_and_counts_the_missing_nodes() {
    let mut cluster = start(530, 2, 6);
    cluster.run_until(3_000, |_| false);
    let (client, keys) = (cluster.connect(2, 0), ('a'..='p').map(String::from));
    for key in keys.clone() {
        assert_eq!(settled(&mut cluster, client, &format!("INCR {key}")), ":1\r\n");
    }
    cluster.run_until(3_000, |_| false);
    let reply = load_of_all(&mut cluster);
    for key in keys {
        assert!(
            reply.contains(&format!("$1 {key} :1 :{} :0 :1 ", Slot::of(key.as_bytes()).0)),
            "{key}: {reply}"
        );
    }
    assert!(reply.starts_with("*4 ") && reply.ends_with(" :1 :0 "), "{reply}");
    cluster.cut(1, 0, MILLIS);
    assert!(load_of_all(&mut cluster).ends_with(" :1 :1 "));
}
