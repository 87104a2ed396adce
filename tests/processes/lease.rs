//! The lease of a running cluster: changes under load, joins, restarts of all nodes, and upgrades from an older version.

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

use crate::history::{self, Load};
use crate::upgrade::{Program, replace, start_old};

fn options() -> Options {
    Options::default().disks().automatic_lease().flags(&["--mode", "sync", "--partitions", "8"])
}

/// Runs the command against a node. Returns all that it has printed.
fn tumen(cluster: &Cluster, asked: usize, line: &str) -> Result<String, String> {
    let output = bare().args(line.split(' ')).args(["--http", &cluster.node(asked).http]).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Retries the command, because on a loaded machine the leader may change.
fn set_lease(cluster: &Cluster, asked: usize, value: &str) -> String {
    wait_until("the lease is set", PATIENCE, || tumen(cluster, asked, &format!("cluster set lease {value}")))
}

fn wait_for(cluster: &Cluster, holds: impl Fn(&Json) -> bool) {
    for number in cluster.awake() {
        wait_until("the lease is as expected", PATIENCE, || {
            let lease = cluster.try_get(number, "/cluster/lease")?;
            check(holds(&lease) && lease["changing_to_ms"].is_null(), || lease.to_string())
        });
    }
}

fn wait_for_lease(cluster: &Cluster, length_ms: u64, reason: &str) {
    wait_for(cluster, |lease| lease["length_ms"] == length_ms && lease["reason"] == reason);
}

/// On a loaded machine the cluster may lengthen the lease at any time.
fn wait_for_automatic(cluster: &Cluster) {
    wait_for(cluster, |lease| match lease["length_ms"].as_u64().unwrap() {
        600 => lease["reason"] == "automatic",
        length => length > 600 && lease["reason"] == "lengthened",
    });
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in: {text}");
}

fn under_load(cluster: &mut Cluster, changes: impl FnOnce(&mut Cluster)) {
    let keys = (0..6).map(|number| format!("k{number}")).collect();
    let load = Load { clients: 3, keys, think_max_us: 20_000, staying: (0, 0), seed: 1 };
    let (recorded, summary) = history::record(cluster, &load, changes);
    eprintln!("{summary}");
    history::explain(&recorded, load.seed);
    serving_log::check(cluster);
}

fn restart_all(cluster: &mut Cluster) {
    cluster.awake().into_iter().for_each(|number| cluster.kill9(number));
    cluster.start_all();
    cluster.wait_until_settled();
}

#[test]
fn commands_change_the_lease_under_load_and_joining_nodes_take_it() {
    let mut cluster = Cluster::start(3, options());
    wait_for_automatic(&cluster);
    under_load(&mut cluster, |cluster| {
        set_lease(cluster, 0, "900ms");
        wait_for_lease(cluster, 900, "set");
        set_lease(cluster, 1, "auto");
        wait_for_automatic(cluster);
        set_lease(cluster, 2, "2s");
        wait_for_lease(cluster, 2000, "set");
    });
    assert_has(&set_lease(&cluster, 0, "2s"), "lease is already 2s");
    assert_has(&tumen(&cluster, 0, "cluster set lease 100ms").unwrap_err(), "at least 600ms");
    assert_has(&tumen(&cluster, 0, "status").unwrap(), "\nlease       2s, set by a user\n");
    assert_has(&tumen(&cluster, 0, "status --json").unwrap(), r#""lease":{"length_ms":2000,"#);
    assert_has(&cluster.node(0).log(), r#""to_ms":2000"#);

    let plain = cluster.add(&[0]);
    let differing = cluster.add(&[0]);
    cluster.node_mut(differing).flag(&["--lease", "1.5s"]);
    cluster.start_all();
    cluster.wait_until_settled();
    wait_for_lease(&cluster, 2000, "set");
    let warning = "started with lease 1.5s, but the cluster uses 2s";
    assert_has(&tumen(&cluster, differing, "doctor").unwrap_err(), warning);
    assert_has(&cluster.node(differing).log(), warning);
    assert!(!tumen(&cluster, plain, "cluster settings").unwrap().contains("started with lease"));
}

#[test]
fn a_restart_of_all_nodes_keeps_the_lease_unless_all_have_a_new_one() {
    let mut cluster = Cluster::start(3, options().flags(&["--lease", "1.5s"]));
    wait_for_lease(&cluster, 1500, "set");
    set_lease(&cluster, 0, "1200ms");
    restart_all(&mut cluster);
    cluster.put(0, "key", "value");
    wait_for_lease(&cluster, 1200, "set");

    for number in 0..3 {
        cluster.node_mut(number).forget_flags(&["--lease"]);
        cluster.node_mut(number).flag(&["--lease", "2s"]);
    }
    restart_all(&mut cluster);
    wait_for_lease(&cluster, 2000, "set");
    serving_log::check(&cluster);
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn an_upgrade_keeps_a_lease_that_a_user_has_set() {
    under_load(&mut start_old(options().flags(&["--lease", "2s"])), |cluster| {
        (0..3).for_each(|number| replace(cluster, number, Program::New(&[])));
        wait_for_lease(cluster, 2000, "set");
    });
}
