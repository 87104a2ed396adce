//! An operator controls the distribution of replicas through commands: drains, undrains and reweights nodes. With manual
//! rebalancing, lost replicas are still replaced.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, state_of, wait_until};

/// Number of partitions per cluster.
const PARTITIONS: u64 = 16;

fn start(nodes: usize, flags: &[&str]) -> Cluster {
    let mut all = vec!["--partitions", "16", "--mode", "sync", "--health-interval", "200ms"];
    all.extend(flags);
    let cluster = Cluster::start(nodes, Options::default().flags(&all));
    for number in 0..40 {
        cluster.put(number % nodes, &format!("key-{number}"), "kept");
    }
    wait_until_copied(&cluster, 0);
    cluster
}

/// Runs a command of `tumen` against this node. Returns its exit code and its output.
fn tumen(cluster: &Cluster, asked: usize, words: &str) -> (i32, String) {
    let http = format!("http://{}", cluster.node(asked).http);
    let done = bare().args(words.split_whitespace()).args(["--http", &http]).output().unwrap();
    let printed = [done.stdout, done.stderr].concat();
    (done.status.code().unwrap(), String::from_utf8(printed).unwrap())
}

/// Retries a command until it succeeds, because the leader may change during it on a loaded machine.
fn done(cluster: &Cluster, asked: usize, words: &str) -> String {
    wait_until(words, PATIENCE, || {
        let (code, printed) = tumen(cluster, asked, words);
        check(code == 0, || printed.clone()).map(|()| printed)
    })
}

/// Waits until every partition has three valid replicas.
fn wait_until_copied(cluster: &Cluster, asked: usize) {
    wait_until("all copies count", PATIENCE, || {
        let shown = cluster.try_get(asked, "/health/partitions")?;
        let there = &shown["healthy_replicas"];
        let wanted = &shown["total_replicas"];
        check(there == wanted && *wanted == 3 * PARTITIONS, || format!("{there} of {wanted}"))
    });
}

/// Number of primaries and of other replicas on a node.
fn held(cluster: &Cluster, asked: usize, node: usize) -> (u64, u64) {
    let stats = cluster.get(asked, "/partitions/stats");
    let name = &cluster.node(node).name;
    let count = |field: &str| stats[field][name].as_u64().unwrap_or(0);
    (count("partitions_per_node"), count("replicas_per_node"))
}

/// The state of a node in `tumen nodes`.
fn shown(cluster: &Cluster, asked: usize, node: usize) -> String {
    let listed = done(cluster, asked, "nodes");
    let name = &cluster.node(node).name;
    let row = listed.lines().find(|line| line.starts_with(&format!("{name} ")));
    row.and_then(|row| row.split_whitespace().nth(1)).unwrap_or("missing").trim_end_matches(',').to_owned()
}

fn check_keys(cluster: &Cluster, asked: usize) {
    for number in 0..40 {
        let key = format!("/kv/key-{number}");
        wait_until(&format!("{key} is read"), PATIENCE, || {
            let read = cluster.http.get(&cluster.node(asked).http, &key)?;
            assert_ne!(read.status, 404, "{key} is lost");
            check((read.status, &*read.text()) == (200, "kept"), || read.text())
        });
    }
}

#[test]
fn a_node_is_drained_and_taken_back_and_leaves() {
    let _alone = crate::alone();
    let mut cluster = start(4, &[]);
    let leader = cluster.leader(0);
    let node = (leader + 1) % 4;
    let asked = (leader + 2) % 4;
    let name = cluster.node(node).name.clone();

    // A drain that is not finished in time continues, and the output explains this.
    let (code, printed) = tumen(&cluster, asked, &format!("drain {name} --wait 0ms"));
    assert!(code == 1 && printed.contains(&format!("tumen undrain {name}")), "{code} {printed}");
    let printed = done(&cluster, asked, &format!("drain {name} --wait 60s"));
    assert!(printed.contains(&format!("{name} is drained")), "{printed}");
    assert_eq!((held(&cluster, asked, node), &*shown(&cluster, asked, node)), ((0, 0), "drained"));
    wait_until_copied(&cluster, asked);
    let progress = cluster.get(asked, &format!("/nodes/{name}/drain"));
    assert_eq!((&progress["state"], &progress["done"]), (&"drained".into(), &true.into()), "{progress}");
    assert!(progress["moved"].as_u64() >= Some(PARTITIONS / 2), "{progress}");

    // The drain survives an interruption of the node and a change of the leader.
    cluster.freeze(node);
    wait_until("the others notice it", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        check(!matches!(state_of(&shown, &name), Some("up" | "leaving")), || shown.to_string())
    });
    cluster.thaw(node);
    cluster.kill9(leader);
    cluster.launch(leader);
    wait_until("it is drained again, and all others are up", PATIENCE, || {
        let states: Vec<String> = (0..4).map(|number| shown(&cluster, asked, number)).collect();
        let right =
            |(number, state): (usize, &String)| *state == if number == node { "drained" } else { "up" };
        check(states.iter().enumerate().all(right), || format!("{states:?}"))
    });
    assert_eq!(held(&cluster, asked, node), (0, 0));

    let printed = done(&cluster, asked, &format!("undrain {name}"));
    // If the result of the first attempt was unknown, it may have taken effect before the second.
    assert!(
        ["receives its share again", "is not drained"].iter().any(|part| printed.contains(part)),
        "{printed}"
    );
    let printed = done(&cluster, asked, &format!("undrain {name}"));
    assert!(printed.contains("is not drained; nothing was changed"), "{printed}");
    wait_until("it has its share", PATIENCE, || {
        let (primaries, replicas) = held(&cluster, asked, node);
        check(primaries >= 3 && primaries + replicas >= 11, || format!("{primaries} {replicas}"))
    });

    let printed = done(&cluster, asked, &format!("drain {name} --leave --wait 60s"));
    assert!(printed.contains("has left the cluster"), "{printed}");
    assert_eq!(shown(&cluster, asked, node), "left");
    let (code, printed) = tumen(&cluster, asked, &format!("undrain {name}"));
    assert!(code == 1 && printed.contains("start it again"), "{code} {printed}");
    check_keys(&cluster, asked);
    // After a restart the node is an ordinary member again.
    cluster.kill9(node);
    cluster.launch(node);
    cluster.wait_until_settled();
    wait_until_copied(&cluster, asked);
    check_keys(&cluster, node);
}

#[test]
fn replicas_that_no_other_node_can_hold_stay_and_weights_change() {
    let _alone = crate::alone();
    let mut cluster = start(3, &[]);
    let printed = done(&cluster, 0, "drain node-2 --wait 60s");
    assert!(printed.contains("replicas stay, because no other node can store them"), "{printed}");
    assert_eq!((held(&cluster, 0, 1), &*shown(&cluster, 0, 1)), ((0, PARTITIONS), "drained"));
    wait_until_copied(&cluster, 0);
    let (code, printed) = tumen(&cluster, 0, "drain node-2 --no-wait");
    assert!(code == 0 && printed.contains("is drained"), "{printed}");
    done(&cluster, 0, "undrain node-2");
    cluster.wait_until_balanced();

    let (code, printed) = tumen(&cluster, 0, "weight node-3 0");
    assert!(code == 1 && printed.contains("tumen drain"), "{code} {printed}");
    let (code, printed) = tumen(&cluster, 0, "weight node-9 5");
    assert!(code == 1 && printed.contains("no member is named node-9"), "{code} {printed}");
    let printed = done(&cluster, 0, "weight node-3 10");
    assert!(printed.contains("node-3 has weight 10"), "{printed}");
    let few = |cluster: &Cluster| {
        wait_until("it leads little", PATIENCE, || {
            let (primaries, _) = held(cluster, 0, 2);
            let listed = cluster.try_get(0, "/cluster")?;
            let weight = &listed["nodes"][2]["weight"];
            check(primaries <= 2 && *weight == 10, || format!("{primaries} primaries, weight {weight}"))
        });
    };
    few(&cluster);
    assert!(done(&cluster, 1, "weight node-3 10").contains("nothing was changed"));
    // The weight also applies to the next run, as long as the flags stay the same.
    cluster.restart(2);
    cluster.wait_until_settled();
    few(&cluster);
    cluster.kill9(2);
    cluster.node_mut(2).flag(&["--weight", "200"]);
    cluster.launch(2);
    wait_until("the weight that it was started with counts", PATIENCE, || {
        let weight = cluster.try_get(0, "/cluster")?["nodes"][2]["weight"].clone();
        check(weight == 200, || weight.to_string())
    });
}

/// The nodes with replicas of each partition.
fn places(cluster: &Cluster, asked: usize) -> BTreeMap<String, Vec<usize>> {
    let listed = cluster.get(asked, "/partitions")["partitions"].as_array().unwrap().clone();
    let place = |shown: &Json| (shown["id"].as_str().unwrap().to_owned(), cluster.holders(shown));
    listed.iter().map(place).collect()
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn with_manual_rebalance_lost_replicas_are_replaced_and_joining_nodes_wait() {
    let _alone = crate::alone();
    let mut cluster = start(4, &["--rebalance", "manual", "--rebuild-after", "2s"]);
    let before = places(&cluster, 0);
    let victim = (cluster.leader(0) + 1) % 4;
    let asked = (victim + 1) % 4;
    cluster.kill9(victim);
    wait_until("its copies are made anew", PATIENCE, || {
        let now = places(&cluster, asked);
        check(now.values().all(|nodes| nodes.len() == 3 && !nodes.contains(&victim)), || format!("{now:?}"))
    });
    wait_until_copied(&cluster, asked);
    for (partition, nodes) in places(&cluster, asked) {
        let mut kept = before[&partition].iter().filter(|node| **node != victim);
        assert!(kept.all(|node| nodes.contains(node)), "{partition}: {:?} {nodes:?}", before[&partition]);
    }
    wait_until("doctor finds no problem", PATIENCE, || {
        let printed = tumen(&cluster, asked, "doctor").1;
        check(printed.contains("no problems found"), || printed)
    });

    let joined = cluster.add(&[asked]);
    cluster.launch(joined);
    cluster.wait_until_settled();
    // A later snapshot shows that the leader has had its chance to move something.
    let version = cluster.version(asked);
    done(&cluster, asked, &format!("weight {} 101", cluster.node(asked).name));
    wait_until("the next snapshot is there", PATIENCE, || {
        check(cluster.version(asked) > version, String::new)
    });
    assert_eq!(held(&cluster, asked, joined), (0, 0), "nobody asked for balance");
    done(&cluster, asked, &format!("weight {} 100", cluster.node(asked).name));
    done(&cluster, asked, "rebalance");
    cluster.wait_until_balanced();
    assert!(held(&cluster, asked, joined).0 >= 4);
    check_keys(&cluster, joined);
}
