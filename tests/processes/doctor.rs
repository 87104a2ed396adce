//! `tumen doctor` with the views of several nodes, and `tumen config check` with missing files.

use std::fs;

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, state_of, wait_until};

use crate::security::tumen;

/// Returns what `tumen doctor` prints about a node.
pub(crate) fn findings(cluster: &Cluster, number: usize, flags: &str) -> String {
    let mut command = bare();
    command.current_dir(cluster.dir()).args(["doctor", "--http", &cluster.node(number).http]);
    let output = command.args(flags.split_whitespace()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn wait_for(cluster: &Cluster, number: usize, flags: &str, wanted: &[&str], unwanted: &[&str]) {
    wait_until(wanted[0], PATIENCE, || {
        let printed = findings(cluster, number, flags);
        let has = |text: &&str| printed.contains(text);
        check(wanted.iter().all(has) && !unwanted.iter().any(has), || printed.clone())
    });
}

fn link(a: usize, b: usize) -> String {
    format!("The link between node-{} and node-{} is cut", a.min(b) + 1, a.max(b) + 1)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn cut_links_are_named_and_running_nodes_are_not_called_dead() {
    let mut cluster = Cluster::start(3, Options::default().proxies().flags(&["--partitions", "12"]));
    let leader = cluster.leader(0);
    let a = (leader + 1) % 3;
    let b = (leader + 2) % 3;
    let round_trip = format!("tumen_peer_round_trip_seconds{{peer=\"node-{}\"}}", b + 1);
    let has_round_trip =
        || cluster.http.get(&cluster.node(a).http, "/metrics").unwrap().text().contains(&round_trip);
    wait_until("a round trip is measured", PATIENCE, || check(has_round_trip(), String::new));
    assert!(cluster.measured(a, &round_trip) > 0.0);

    cluster.cut(a, &[b]);
    wait_for(&cluster, leader, "", &[&link(a, b)], &[&link(leader, a), &link(leader, b)]);
    assert!(!has_round_trip());

    cluster.cut(a, &[leader]);
    let runs = format!("node-{} runs, but the leader has lost contact", a + 1);
    wait_for(&cluster, leader, "", &[&runs, &link(a, b), &link(a, leader)], &["Start it", "lower"]);
    wait_for(&cluster, a, "", &["The cluster continues without it"], &["cluster recover", "not served"]);

    cluster.freeze(a);
    wait_for(&cluster, leader, "--timeout 2s", &["is lost", "is missing: no complete response"], &["is cut"]);
}

#[test]
fn a_node_without_http_is_asked_through_another() {
    let mut cluster =
        Cluster::prepare(2, Options::default().flags(&["--partitions", "8", "--replication", "2"]));
    let node = cluster.node_mut(1);
    let listen = node.listen.clone();
    node.by_flags = false;
    node.flag(&["--name", "node-2", "--listen", &listen, "--http", "off"]);
    cluster.start_all();
    wait_until("both are members", PATIENCE, || {
        check(state_of(&cluster.try_get(0, "/cluster")?, "node-2") == Some("up"), String::new)
    });
    wait_until("each is connected to the other", PATIENCE, || {
        let views = cluster.try_get(0, "/cluster/views")?;
        check(views["views"][1]["connected"][0] == "node-1", || views.to_string())
    });
    wait_for(&cluster, 0, "", &["no problems found"], &["note"]);

    tumen(&cluster, &format!("drain node-2 --http {}", cluster.node(0).http)).unwrap();
    wait_for(
        &cluster,
        0,
        "",
        &["besides the drained or stopping node-2", "tumen undrain"],
        &["lower", "rebalance"],
    );
}

#[test]
fn config_check_names_every_missing_file_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let names =
        ["cookie", "http_token", "http_read_token", "http_write_token", "tls_ca", "tls_cert", "tls_key"];
    let lines = names.map(|name| format!("{name}_file = \"missing-{name}\"\n"));
    for (skipped, head) in [(0, "name = \"a\"\n"), (0, "# no name\n"), (4, "# no name\n")] {
        fs::write(dir.path().join("a.toml"), head.to_owned() + &lines[skipped..].concat()).unwrap();
        let output = bare().current_dir(dir.path()).args(["config", "check", "a.toml"]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.contains(&format!("has {} problems", names.len() - skipped)), "{printed}");
        for ((number, name), line) in (2..).zip(&names[skipped..]).zip(printed.lines()) {
            let is_named = line.contains(&format!("missing-{name}")) && line.contains("cannot be read");
            assert!(is_named && line.starts_with(&format!("a.toml line {number}: ")), "{printed}");
        }
    }
}
