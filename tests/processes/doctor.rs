//! `tumen doctor` with the views of several nodes, and `tumen config check` with missing files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, state_of, wait_until};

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
    let runs = format!("node-{} is running, but the leader has lost contact", a + 1);
    wait_for(
        &cluster,
        leader,
        "",
        &[&runs, "restart that node", &link(a, b), &link(a, leader)],
        &["Start it", "lower"],
    );
    wait_until("the node itself suggests a recovery", PATIENCE, || {
        let answer = cluster.http.get(&cluster.node(a).http, "/ready").unwrap();
        check(answer.text().contains("cluster recover"), || answer.text())
    });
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
        &["not counting the drained or stopping nodes: node-2", "tumen undrain"],
        &["lower", "rebalance"],
    );
}

#[test]
fn a_kind_whose_calls_keep_failing_is_named() {
    let cluster = Cluster::start(
        2,
        Options::default().long_lease().flags(&["--partitions", "8", "--replication", "2"]),
    );
    // With fewer, the fault could lie with their keys.
    let names = ["first", "second", "third"];
    for name in names {
        let child = json!({ "name": name, "kind": "echo", "args": "" });
        assert_eq!(cluster.http.post(&cluster.node(0).http, "/children", &child).unwrap().status, 201);
    }
    let keys = cluster.key_of_each(0);

    wait_until("the doctor names the kind", PATIENCE, || {
        for number in 0..2 {
            keys.keys().for_each(|key| cluster.put(number, key, "1"));
        }
        for name in names {
            cluster.http.post_text(&cluster.node(0).http, &format!("/children/{name}/echo"), "crash")?;
        }
        let printed = findings(&cluster, 1, "");
        check(printed.contains("The fault lies with the singleton kind echo."), || printed)
    });
    assert_eq!(cluster.http.get(&cluster.node(0).http, "/ready").unwrap().status, 200);
}

/// Replays the first responses of a node. In `GET /cluster/views`, the second node has `reason`.
fn replay(node: String, reason: Arc<Mutex<Value>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut answers = BTreeMap::new();
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let answer =
                answers.entry(path.to_owned()).or_insert_with(|| Http::new().get(&node, path).unwrap());

            let mut body = answer.json();
            if path == "/cluster/views" {
                body["views"][1]["reasons"] = reason.lock().unwrap().clone();
            }
            let status = answer.status;
            let body = body.to_string();
            let len = body.len();
            write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}")
                .unwrap();
        }
    });
    address
}

#[test]
fn each_reason_is_shown_also_an_unknown_one_that_only_another_node_has() {
    let cluster = Cluster::start(
        2,
        Options::default().long_lease().flags(&["--partitions", "8", "--replication", "2"]),
    );
    wait_for(&cluster, 0, "", &["no problems found"], &["note"]);
    let reasons = Arc::new(Mutex::new(json!([])));
    let address = replay(cluster.node(0).http.clone(), Arc::clone(&reasons));
    let doctor = || bare().args(["doctor", "--http", &address]).output().unwrap();
    assert!(doctor().status.success(), "{:?}", doctor());

    // The runbooks' tables have a row for each reason.
    let runbooks = include_str!("../../docs/operations/runbooks.md");
    let cells = runbooks.lines().filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    let codes: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(codes.len() > 40, "{codes:?}");

    for codes in [&codes[..], &["of_a_newer_release"]] {
        for node in [None, Some("node-1")] {
            let message = |code: &str| format!("the cause of {code} here");
            let reason = |code: &&str| json!({ "code": code, "status": "degraded", "message": message(code), "node": node, "numbers": {} });
            *reasons.lock().unwrap() = codes.iter().map(reason).collect();

            let output = doctor();
            let printed = String::from_utf8_lossy(&output.stdout);
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            for code in codes {
                assert!(printed.contains(&message(code)), "{code}: {printed}");
            }
        }
    }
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
