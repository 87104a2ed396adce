//! `tumen ready`, the health check of the Compose file, against nodes in each state.

use std::process::Stdio;
use std::time::{Duration, Instant};

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// Runs a command against the first node. Returns its exit code and all that it has printed.
fn run(cluster: &Cluster, line: &str) -> (i32, String) {
    let output = bare().args(line.split(' ')).args(["--http", &cluster.node(0).http]).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn wait_for(cluster: &Cluster, line: &str, code: i32, text: &str) {
    wait_until(&format!("`{line}` ends with {code}"), PATIENCE, || {
        let (found, printed) = run(cluster, line);
        check(found == code && printed.contains(text), || format!("{found}: {printed}"))
    });
    eprintln!("tumen {line}: {:?}", run(cluster, line));
}

#[test]
fn the_exit_code_of_ready_says_whether_the_node_takes_requests() {
    let mut cluster = Cluster::prepare(3, Options::default().disks().small().flags(&["--mode", "sync"]));
    wait_for(&cluster, "ready", 1, "cannot reach");
    assert_eq!(run(&cluster, "ready --replicas some").0, 2);

    // The wait begins before the node runs.
    let mut waiting = bare();
    waiting.args(["ready", "--wait", "2m", "--http", &cluster.node(0).http]);
    let waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

    // It starts, and waits for the other two.
    cluster.launch(0);
    wait_for(&cluster, "ready", 1, "not_ready");
    let begun = Instant::now();
    assert_eq!(run(&cluster, "ready --wait 1s").0, 1);
    assert!(begun.elapsed() >= Duration::from_secs(1));

    cluster.start_all();
    let output = waiting.wait_with_output().unwrap();
    assert_eq!(output.stdout, b"ready\n", "{output:?}");
    assert!(output.status.success());
    assert_eq!(cluster.http.put(&cluster.node(0).http, "/kv/key", "first").unwrap().status, 201);
    let all = "ready --replicas all --actors tried --arbiter may-fail --wait 1m --json";
    assert!(run(&cluster, all).1.starts_with("{\"ready\":true}"));

    cluster.kill9(2);
    wait_for(&cluster, "health", 1, "degraded");
    wait_for(&cluster, "ready", 0, "ready");
    cluster.put(0, "key", "degraded");

    // No majority is left.
    cluster.kill9(1);
    wait_for(&cluster, "ready", 1, "not_ready");
}
