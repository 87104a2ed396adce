//! `tumen tree` and `tumen top` on real processes.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tumen::axum::extract::Path;
use tumen::axum::{Json, Router, routing};
use tumen::prelude::*;
use tumen::supervision::{ClusterTop, ClusterTree, Supervision};
use tumen_harness::{PATIENCE, check, wait_until};

use crate::supervised_children::{start_application, tumen};

/// Number of children that one request starts.
const BATCH: u64 = 250;

#[derive(Default)]
struct Job;

#[tumen::child("job")]
impl Job {
    const SUPERVISION: Supervision = Supervision::new().stuck_after(Duration::from_millis(100));

    async fn hang(&mut self) {
        std::future::pending::<()>().await;
    }

    fn grind(&mut self) {
        std::thread::sleep(Duration::from_millis(10));
    }
}

async fn start_batch(node: Node, Path(batch): Path<u64>) -> Result<Json<()>> {
    let starts = (batch * BATCH..(batch + 1) * BATCH)
        .map(|number| node.start_child::<Job>(format!("job-{number}"), ()));
    let started: Vec<_> = stream::iter(starts).buffer_unordered(BATCH as usize).collect().await;
    started.into_iter().try_for_each(|it| it.map(drop)).map(Json)
}

fn run_node(_: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    let hang = |node: Node| async move { node.child::<Job>("job-249").cast().hang().map(Json) };
    let grind = |node: Node| async move {
        (0..10_000).try_for_each(|_| node.child::<Job>("job-7").cast().grind()).map(Json)
    };
    let routes = Router::new()
        .route("/start/{batch}", routing::get(start_batch))
        .route("/hang", routing::get(hang))
        .route("/grind", routing::get(grind));
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(
        async {
            let node = Node::builder("jobs", "nameless")
                .set("lease", tumen_harness::LEASE)
                .partitions(4)
                .bootstrap_expect(3)
                .env();
            node.routes(routes).register::<Job>().start().await.unwrap().run_until_signal().await.unwrap();
        },
    );
}

/// Returns the longest of ten requests for the tree.
fn find_stuck_child_among(children: u64) -> Duration {
    let cluster = start_application(run_node);
    for batch in 0..children / BATCH {
        wait_until("the children start", PATIENCE, || cluster.try_get(0, &format!("/start/{batch}")));
    }
    cluster.get(0, "/hang");
    wait_until("the command shows the child", PATIENCE, || {
        let output = tumen(&cluster, 1, &["tree", "--limit", "1"]);
        let text = String::from_utf8_lossy(&output.stdout);
        let has_child =
            text.lines().any(|line| ["job-249", "STUCK", "hang"].iter().all(|it| line.contains(it)));
        check(has_child && text.matches("├ Membership").count() == 3, || format!("{output:?}"))
    });
    let measure = |_| {
        let begun = Instant::now();
        let tree: ClusterTree = serde_json::from_value(cluster.get(2, "/cluster/tree")).unwrap();
        let supervisors =
            tree.nodes.iter().filter_map(|node| node.root.as_ref()?.find("DistributedSupervisor"));
        assert_eq!(supervisors.filter_map(|it| it.below.first()?.actors).sum::<u64>(), children, "{tree:?}");
        begun.elapsed()
    };
    (0..10).map(measure).max().unwrap()
}

#[test]
fn the_command_shows_a_stuck_child() {
    find_stuck_child_among(BATCH);
}

#[test]
fn top_shows_a_child_that_fills_one_of_two_threads() {
    let cluster = start_application(run_node);
    wait_until("the children start", PATIENCE, || cluster.try_get(0, "/start/0"));
    cluster.get(0, "/grind");

    wait_until("the child and its node are busy", PATIENCE, || {
        let top: ClusterTop = serde_json::from_value(cluster.get(1, "/cluster/top")).unwrap();
        let child = top.actors.iter().find(|it| it.name == "job-7" && it.busy > 0.5);
        let node = child.and_then(|child| top.nodes.iter().find(|it| Some(&it.node) == child.node.as_ref()));
        check(node.and_then(|it| it.fullness).is_some_and(|it| (0.4..0.8).contains(&it)), || {
            format!("{top:?}")
        })
    });

    let output = tumen(&cluster, 2, &["top", "--kind", "job", "--sort", "rate"]);
    let text = String::from_utf8_lossy(&output.stdout);
    for start in ["NODE ", "job-7 ", "job.grind "] {
        assert!(text.lines().any(|line| line.starts_with(start)), "{start}: {output:?}");
    }
}

#[test]
#[ignore = "starts 100,000 children"]
fn the_tree_of_100_000_children_arrives_within_a_second() {
    let longest = find_stuck_child_among(100_000);
    eprintln!("the longest request took {longest:?}");
    assert!(longest < Duration::from_secs(1));
}
