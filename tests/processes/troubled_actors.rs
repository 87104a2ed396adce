//! Handlers that hang or block on real processes, as the log and the command show them.

use std::path::Path;
use std::time::Duration;

use tumen::axum::{Router, routing};
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

use crate::supervised_children::{start_application, tumen};

/// A handler blocks its thread until this file exists.
const UNBLOCK: &str = "unblock";

#[derive(Default)]
struct Importer;

#[derive(Serialize, Deserialize)]
enum Import {
    Hanging,
    Blocking,
    Quick,
}

impl Message for Import {
    type Reply = String;
}

impl Worker for Importer {
    const KIND: &'static str = "importer";
    const SUPERVISION: Supervision = Supervision::new().stuck_after(Duration::from_secs(1));
}

impl Handle<Import> for Importer {
    async fn handle(&mut self, import: Import, _: &mut Context<Self>) -> Result<String> {
        match import {
            Import::Hanging => std::future::pending().await,
            Import::Blocking => {
                while !Path::new(UNBLOCK).exists() {
                    std::thread::sleep(Duration::from_millis(20));
                }
            }
            Import::Quick => {}
        }
        Ok("1".to_owned())
    }
}

fn run_node(_: &str) {
    async fn begin(node: Node, import: Import) -> &'static str {
        tokio::spawn(async move { node.call("key", import).await });
        "1"
    }
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    // With one thread, one handler blocks the whole application.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let routes = Router::new()
            .route("/hang", routing::get(|node: Node| begin(node, Import::Hanging)))
            .route("/block", routing::get(|node: Node| begin(node, Import::Blocking)))
            .route("/quick", routing::get(|node: Node| async move { node.call("key", Import::Quick).await }));
        let node = Node::builder("imports", "nameless").partitions(1).bootstrap_expect(3).set("lease", "5s");
        let node = node.env().routes(routes).worker::<Importer>(|w| w.handles::<Import>());
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

/// Waits until a command prints all these texts.
fn await_output(cluster: &Cluster, asked: usize, words: &[&str], texts: &[&str]) {
    wait_until(&format!("{words:?} prints {texts:?}"), PATIENCE, || {
        let output = tumen(cluster, asked, words);
        let printed = String::from_utf8_lossy(&output.stdout);
        check(texts.iter().all(|text| printed.contains(text)), || format!("{output:?}"))
    });
}

#[test]
fn an_operator_finds_a_handler_that_hangs_and_one_that_blocks_all_threads() {
    let cluster = start_application(run_node);
    cluster.get(0, "/hang");
    let host = wait_until("a worker is stuck", PATIENCE, || {
        let list = cluster.try_get(0, "/cluster/actors")?;
        list["actors"][0]["node"].as_str().map(|name| cluster.number_of(name)).ok_or_else(|| list.to_string())
    });
    let other = (host + 1) % 3;
    let name = &cluster.node(host).name;
    let worker = "worker importer of partition-0";
    await_output(&cluster, other, &["actors"], &[name, "importer", "partition-0", "stuck", "message Import"]);
    await_output(&cluster, other, &["doctor"], &[worker, "is stuck", "tumen actors restart"]);
    assert_eq!(tumen(&cluster, other, &["actors", "restart", "singleton", "nobody"]).status.code(), Some(1));
    await_output(&cluster, other, &["actors", "restart", "worker", "importer", "0"], &[name]);
    await_output(&cluster, other, &["actors"], &["no actor is"]);
    assert_eq!(cluster.get(other, "/quick"), 1);

    cluster.get(other, "/block");
    await_output(&cluster, other, &["health"], &[worker, "blocks its thread", "message Import"]);
    let log = cluster.node(host).log();
    for event in ["actor is stuck", "handler killed", "actor blocks its thread"] {
        let has_all = |line: &str| [event, worker, "message Import"].iter().all(|text| line.contains(text));
        assert!(log.lines().any(has_all), "{event}: {log}");
    }
    std::fs::write(cluster.dir().join(UNBLOCK), "").unwrap();
    await_output(&cluster, other, &["actors"], &["no actor is"]);
    assert_eq!(cluster.get(other, "/quick"), 1);
}
