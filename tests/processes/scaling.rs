//! Nodes that stop on purpose, as when an operator scales a cluster up and down. They start as in the README and stop on
//! SIGTERM, while clients continue to write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tumen_harness::{Cluster, Http, Options, PATIENCE, check, wait_until};

use crate::partition_loss::tumen;

/// Maximum time until the last node accepts writes after the others have exited.
const WRITES_WITHIN: Duration = Duration::from_secs(2);
/// Maximum time for a node to end if all receive the stop signal.
const ENDS_WITHIN: Duration = Duration::from_secs(3);

/// Prepares nodes that all join the first one, without other flags about the members.
fn prepare(count: usize, mode: &str, disks: bool) -> Cluster {
    let options = if disks { Options::default().disks() } else { Options::default() };
    let mut cluster = Cluster::prepare(count, options.alone().flags(&["--mode", mode]));
    let first = cluster.node(0).listen.clone();
    for number in 1..count {
        cluster.node_mut(number).flag(&["--join", &first]);
    }
    cluster
}

/// Waits until all replicas exist, as an operator would before the next step.
fn wait_until_healthy(cluster: &Cluster, asked: usize, nodes: usize) {
    cluster.wait_until_settled();
    wait_until("all copies are there", PATIENCE, || {
        let shown = cluster.try_get(asked, "/health/partitions")?;
        let wanted = shown["total_replicas"].as_u64();
        let there = shown["healthy_replicas"].as_u64();
        let whole = shown["count"].as_u64().map(|count| count * nodes.min(3) as u64);
        check(wanted == there && wanted == whole, || format!("{there:?} of {wanted:?} copies"))
    });
}

/// Lets the last node write alone, which `strong` does only on an operator's order.
fn lower_floor(cluster: &Cluster) {
    let set = tumen(cluster, 0, &["cluster", "set", "min-replicas", "1"]);
    assert!(set.status.success(), "{set:?}");
}

/// Writes one key after the other until `stop` is set, and changes to another node after an error. Returns the acknowledged
/// writes.
fn write_on(nodes: &[String], client: usize, stop: &AtomicBool) -> BTreeMap<String, String> {
    let http = Http::new();
    let mut acknowledged = BTreeMap::new();
    let mut at = client;
    for number in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let key = format!("client-{client}-{number}");
        let value = format!("value-{number}");
        match http.put(&nodes[at % nodes.len()], &format!("/kv/{key}"), &value) {
            Ok(put) if matches!(put.status, 201 | 204) => drop(acknowledged.insert(key, value)),
            _ => at += 1,
        }
        thread::sleep(Duration::from_millis(20));
    }
    acknowledged
}

/// Reads every key at one node.
fn check_all(cluster: &Cluster, asked: usize, acknowledged: &BTreeMap<String, String>) {
    assert!(!acknowledged.is_empty());
    let node = &cluster.node(asked).http;
    for (key, value) in acknowledged {
        let read = wait_until(&format!("{key} is read"), PATIENCE, || {
            let read = cluster.http.get(node, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert_eq!((read.status, read.text().as_str()), (200, value.as_str()), "{key}");
    }
}

/// Scales from one node to five and back to one. The last node must accept writes immediately and have all acknowledged
/// ones.
fn scale_up_and_down(mode: &str, disks: bool) {
    let mut cluster = prepare(5, mode, disks);
    for number in 0..5 {
        cluster.launch(number);
        cluster.wait_until_settled();
    }
    wait_until_healthy(&cluster, 0, 5);
    if mode == "strong" {
        lower_floor(&cluster);
    }
    let keys: Vec<String> = cluster.key_of_each(4).into_keys().collect();
    let nodes: Vec<String> = (0..5).map(|number| cluster.node(number).http.clone()).collect();
    let stop = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let clients: Vec<_> = (0..2)
            .map(|client| {
                scope.spawn({
                    let nodes = &nodes;
                    let stop = &stop;
                    move || write_on(nodes, client, stop)
                })
            })
            .collect();
        thread::sleep(Duration::from_millis(300));
        for number in 0..4 {
            let begun = Instant::now();
            cluster.terminate(number);
            eprintln!("{mode}: node-{} ended after {:?}", number + 1, begun.elapsed());
        }
        let ended = Instant::now();
        // The writes run in parallel, as those of clients would. Sequential ones would wait for the disk once each.
        thread::scope(|scope| {
            for keys in keys.chunks(keys.len().div_ceil(8)) {
                let cluster = &cluster;
                scope.spawn(move || {
                    keys.iter().for_each(|key| cluster.put(4, key, "written by the last one"));
                });
            }
        });
        let took = ended.elapsed();
        eprintln!("{mode}: the last node writes to {} partitions after {took:?}", keys.len());
        thread::sleep(Duration::from_millis(300));
        stop.store(true, Ordering::SeqCst);
        assert!(took < WRITES_WITHIN, "the last node writes after {took:?} only");
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect::<BTreeMap<_, _>>()
    });
    check_all(&cluster, 4, &acknowledged);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_last_of_five_nodes_goes_on_writing_in_async() {
    scale_up_and_down("async", false);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_last_of_five_nodes_goes_on_writing_in_sync() {
    scale_up_and_down("sync", false);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_last_of_five_nodes_goes_on_writing_in_strong() {
    scale_up_and_down("strong", false);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_last_of_five_nodes_with_disks_goes_on_writing_in_async() {
    scale_up_and_down("async", true);
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn the_last_of_five_nodes_with_disks_goes_on_writing_in_sync() {
    scale_up_and_down("sync", true);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_last_of_five_nodes_with_disks_goes_on_writing_in_strong() {
    scale_up_and_down("strong", true);
}

/// Three nodes stop one after the other, the founder first. Then all restart with their disks.
#[test]
fn the_node_that_stopped_last_has_the_newest_acknowledged_writes() {
    let mut cluster = prepare(3, "strong", true);
    for number in 0..3 {
        cluster.launch(number);
        cluster.wait_until_settled();
    }
    wait_until_healthy(&cluster, 0, 3);
    lower_floor(&cluster);
    let mut acknowledged = BTreeMap::new();
    for number in 0..3 {
        for key in 0..20 {
            let value = format!("value-{key}");
            let key = format!("left-{number}-{key}");
            cluster.put(2, &key, &value);
            acknowledged.insert(key, value);
        }
        cluster.terminate(number);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    for asked in 0..3 {
        check_all(&cluster, asked, &acknowledged);
    }
}

#[test]
fn nodes_that_all_receive_a_stop_signal_end_at_once() {
    for disks in [false, true] {
        for mode in ["async", "sync", "strong"] {
            let mut cluster = prepare(3, mode, disks);
            for number in 0..3 {
                cluster.launch(number);
            }
            cluster.wait_until_settled();
            cluster.put(0, "key", "value");
            let signalled_at = Instant::now();
            (0..3).for_each(|number| cluster.node(number).terminate());
            let mut took = Vec::new();
            for number in 0..3 {
                cluster.node_mut(number).wait_until_ended(PATIENCE);
                took.push(signalled_at.elapsed());
            }
            eprintln!("{mode}, disks: {disks}: ended after {took:?}");
            assert!(took.iter().all(|took| *took < ENDS_WITHIN), "{mode}, disks: {disks}: {took:?}");
        }
    }
}

/// A follower that stays down for a long time is removed from the members. The committed data is still on two disks.
#[test]
fn two_intact_disks_of_three_go_on_although_the_third_was_dead_for_long() {
    let mut cluster = prepare(3, "strong", true);
    (0..3).for_each(|number| cluster.node_mut(number).flag(&["--rebuild-after", "1s"]));
    for number in 0..3 {
        cluster.launch(number);
        cluster.wait_until_settled();
    }
    wait_until_healthy(&cluster, 0, 3);
    let leader = cluster.leader(0);
    let dead = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.put(leader, "key", "value");
    cluster.kill9(dead);
    let name = cluster.node(dead).name.clone();
    wait_until("it is no member any more", PATIENCE, || {
        let shown = cluster.try_get(leader, "/cluster")?;
        check(tumen_harness::state_of(&shown, &name).is_none(), || shown.to_string())
    });
    thread::sleep(Duration::from_secs(1));
    // The disk of the leader is lost, and its node never returns.
    cluster.kill9(leader);
    cluster.launch(dead);
    let asked = cluster.node(other).http.clone();
    wait_until("the other two lead and serve", PATIENCE, || {
        let read = cluster.http.get(&asked, "/kv/key")?;
        check((read.status, read.text().as_str()) == (200, "value"), || {
            format!("{} {}", read.status, read.text())
        })
    });
    cluster.put(other, "key", "written by two");
}
