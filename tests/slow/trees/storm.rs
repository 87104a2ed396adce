//! Trees are started, stopped, moved and crashed while nodes fail. No orphan and no double instance remains.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;

use tokio::time::sleep;
use tumen::testing::TestCluster;

use super::{Branch, Crash, Rule, WORLD, alive, expect, own, setup, take_log};
use crate::SECOND;

const ROOTS: [&str; 3] = ["a", "b", "c"];
const PATHS: [&str; 9] = ["", "/0", "/0/0", "/0/1", "/0/2", "/1", "/1/0", "/1/1", "/1/2"];
const FAULTS: usize = 4;

/// Acts on one tree until the faults are over. Returns the children whose root was terminated after their start.
async fn shake(cluster: &TestCluster, root: &str, nodes: usize, is_over: &Cell<bool>) -> Vec<String> {
    let levels =
        vec![vec![Rule::Alone, Rule::EscalatesSecond], vec![Rule::Together, Rule::Together, Rule::Escalates]];
    let mut extras = Vec::new();
    let mut doomed = Vec::new();
    for step in (0..).take_while(|_| !is_over.get()) {
        let node = cluster.node(cluster.random(nodes));
        let name = format!("{root}{}", PATHS[cluster.random(PATHS.len())]);
        // Any request may fail during a fault.
        let act = async {
            match cluster.random(8) {
                _ if node.lookup(root).ok().flatten().is_none() => {
                    drop(node.start_child::<Branch>(root, levels.clone()).await);
                }
                0 if node.terminate_child(root).await.is_ok() => doomed.append(&mut extras),
                1 => drop(node.admin().move_child(&name).await),
                2 | 3 => {
                    let extra = format!("{name}/extra-{step}");
                    extras.extend(own(&node, &name, &extra).await.ok().map(|()| extra));
                }
                _ => drop(node.call_name(&name, Crash).await),
            }
        };
        let _ = tokio::time::timeout(2 * SECOND, act).await;
        sleep(SECOND / 100 * cluster.random(50) as u32).await;
    }
    doomed
}

async fn run(seed: u64) {
    WORLD.take();
    let nodes = 3 + seed as usize % 3;
    let cluster = TestCluster::new(nodes).seed(seed);
    // Most faults outlast this grace, and some don't.
    let setup = |node| setup(node).silence_grace(SECOND / 2);
    let cluster = if seed % 4 == 3 { cluster.disks() } else { cluster }.start(setup).await;
    let is_over = Cell::new(false);
    let faults = async {
        for _ in 0..FAULTS {
            cluster.random_fault().await;
        }
        is_over.set(true);
    };
    let clients = futures_util::future::join_all(ROOTS.map(|root| shake(&cluster, root, nodes, &is_over)));
    let (doomed, ()) = tokio::join!(clients, faults);

    let node = cluster.any_node();
    let mut changes = take_log().len();
    for round in 0.. {
        sleep(2 * SECOND).await;
        let log = take_log();
        changes += log.len();
        let counts = node.count_children().unwrap();
        if log.is_empty() && counts.running == counts.children {
            break;
        }
        assert!(
            round < 30,
            "the trees don't come to rest: {log:?} {:#?}",
            node.which_children("", 100).unwrap_or_default()
        );
    }
    assert!(changes > 30, "only {changes} starts and ends");
    let roots: Vec<&str> =
        ROOTS.into_iter().filter(|root| node.lookup(root).ok().flatten().is_some()).collect();
    let mut wanted: BTreeSet<String> =
        roots.iter().flat_map(|root| PATHS.map(|it| format!("{root}{it}"))).collect();
    for name in alive() {
        let owner = name.rsplit_once('/').map(|(owner, _)| owner.to_owned());
        assert_eq!(node.owner_of(&name).map(|it| it.to_string()), owner, "{name}");
        let has_owner = owner.is_none_or(|owner| wanted.contains(&owner));
        assert!(has_owner && !doomed.iter().flatten().any(|it| *it == name), "{name} is an orphan");
        wanted.insert(name);
    }
    expect(&node, &Vec::from_iter(wanted).join(" ")).await;

    // The node that has asked dies while the trees end.
    for root in roots {
        let mut monitor = node.monitor(root).unwrap();
        tokio::select! {
            biased;
            _ = monitor.next() => {}
            terminated = node.terminate_child(root) => terminated.unwrap(),
        }
    }
    cluster.crash(cluster.number_of(node.name())).await;
    cluster.settle().await;
    expect(&cluster.any_node(), "").await;
    assert_eq!(WORLD.take().doubles, BTreeSet::new());
    cluster.assert_invariants();
    eprintln!("seed {seed}: {nodes} nodes, {changes} starts and ends");
}

#[test]
fn no_orphan_and_no_double_instance_remains() {
    let fails = |&seed: &u64| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(Box::pin(run(seed))))).is_err()
    };
    let failed: Vec<u64> = tumen_harness::storm_seeds(0, 20).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
