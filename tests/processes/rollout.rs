//! The manual's commands stop the rollout of a broken release. The nodes are processes of this test binary.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{Http, check, own_process, ports, wait_until};

const PATIENCE: Duration = Duration::from_secs(120);
/// A node that has named an actor for this long has stopped the rollout.
const STOPPED_AFTER: Duration = Duration::from_secs(5);
const ROLE: &str = "ROLLOUT_NODE";
/// The variable with the kind that doesn't start in this release.
const BROKEN: &str = "ROLLOUT_BROKEN";

fn connect(kind: &str) -> Result<()> {
    if std::env::var(BROKEN).unwrap() == kind { Err(Error::failed("wrong password")) } else { Ok(()) }
}

#[derive(Default)]
struct Pool;

#[tumen::worker("pool")]
impl Pool {
    fn on_start(&mut self) -> Result<()> {
        connect("pool")
    }

    #[http]
    fn ping(&mut self) {}
}

struct Billing;

#[tumen::child("billing")]
impl Billing {
    fn start() -> Result<Self> {
        connect("billing").map(|()| Self)
    }

    #[http]
    fn ping(&mut self) {}
}

fn run_node(name: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node = Node::builder("rollout", name).partitions(6).bootstrap_expect(3).set("lease", "5s").env();
        let node = node.register::<Pool>().register::<Billing>().singleton::<Billing>("billing", ());
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

/// Runs the manual's command, with a shorter wait. Returns false if the node keeps naming the broken kind instead.
fn passes(address: &str, broken: &str) -> bool {
    let mut manual = include_str!("../../docs/operations/run.md").lines();
    let line = manual.find(|line| line.starts_with("tumen ready") && line.contains("--actors")).unwrap();
    let line = line.replace("127.0.0.1:8101", address).replace("--wait 10m", "--wait 1s");

    let mut named_at = None;
    wait_until("the node passes or stops the rollout", PATIENCE, || {
        let output = bare().args(line.split(' ').skip(1)).output().unwrap();
        if output.status.success() {
            return Ok(true);
        }
        let reason = String::from_utf8(output.stderr).unwrap();
        let has_stopped =
            reason.contains(broken) && named_at.get_or_insert_with(Instant::now).elapsed() > STOPPED_AFTER;
        check(has_stopped, || reason).map(|()| false)
    })
}

#[test]
fn a_broken_worker_and_a_broken_singleton_stop_the_rollout_while_an_old_node_serves() {
    own_process::play_role(ROLE, run_node);
    let dir = TempDir::new().unwrap();
    let listen = [(); 3].map(|()| ports::take());
    let http = [(); 3].map(|()| ports::take());
    let launch = |number: usize, broken: &str| -> Child {
        let mut command = own_process::command();
        command.env(ROLE, format!("node-{number}")).env(BROKEN, broken).env("TUMEN_JOIN", listen.join(","));
        command.env("TUMEN_LISTEN", &listen[number]).env("HTTP_ADDR", &http[number]);
        command.env("TUMEN_RELEASE", broken);
        command.env("TUMEN_STATE_DIR", dir.path().join("state"));
        command.env("TUMEN_DATA_DIR", dir.path().join(number.to_string()));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
    };
    let mut nodes = [0, 1, 2].map(|number| launch(number, "no kind"));
    assert!(passes(&http[0], "no kind"));

    for broken in ["pool", "billing"] {
        let reaches_last_node = (0..2).all(|number| {
            kill_process(Pid::from_child(&nodes[number]), Signal::TERM).unwrap();
            wait_until("the node ends", PATIENCE, || nodes[number].try_wait().unwrap().ok_or("it runs"));
            nodes[number] = launch(number, broken);
            passes(&http[number], broken)
        });
        assert!(!reaches_last_node, "{broken}");

        let paths = (0..8).map(|key| format!("/workers/pool/{key}/ping"));
        for path in paths.chain(["/children/billing/billing/ping".to_owned()]) {
            let answer = Http::new().post(&http[2], &path, &json!({})).unwrap();
            assert!(answer.status < 300, "{broken}, {path}: {}", answer.text());
        }
    }

    for mut node in nodes {
        // This closes its stdin.
        node.wait().unwrap();
    }
}
