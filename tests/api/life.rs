//! The lifecycle of a node: the time before partitions exist, their creation, its events, its end, and another node after
//! it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use tumen::CallOptions;
use tumen::assignment::{AssignError, Layout, Problem, Strategy};
use tumen::cluster::CreatePolicy;
use tumen::kv::Get;
use tumen::prelude::*;

use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask, listen, next_event};

const TOKEN: &str = "swordfish-swordfish";

fn builder(name: &str) -> tumen::Builder {
    Node::builder("life", name)
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .partitions(8)
        .create(CreatePolicy::Manual)
        .kv()
}

/// Runs blocking work on a thread where blocking is allowed.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_and_another_one_starts_in_the_same_process() {
    if own_process::has_passed() {
        return;
    }
    let node = builder("node-1").start().await.unwrap();
    let http = node.http_address().unwrap();
    let get = move |path: &'static str| blocking(move || ask(http, "GET", path, "", b""));

    // No partition exists yet. Queries that are possible return provisional results, and the others an error.
    assert!(node.not_ready().is_some());
    let unready = get("/ready").await;
    assert_eq!(unready.refused(), "not_ready");
    assert!(unready.text().contains("POST /partitions"), "{}", unready.text());
    assert_eq!(get("/health").await.status, 200);
    let replicas = node.admin().get_replicas(7).unwrap();
    assert_eq!((replicas.primary_node.as_ref(), replicas.provisional), (Some(node.name()), true));
    assert!(node.admin().get_replicas(8).is_err());
    assert_eq!(node.live_nodes(), [node.name().clone()]);
    assert!(node.admin().list_partitions().is_empty() && node.snapshot().is_none());
    assert_eq!(node.partition_for_key("a").unwrap_err().code(), "no_plan");
    assert_eq!(get("/partitions").await.json(), json!({"partitions": [], "count": 0}));
    assert_eq!(get("/partitions/key?key=a").await.refused(), "no_plan");
    assert_eq!(get("/partitions/partition-0").await.refused(), "no_plan");
    let cluster = get("/cluster").await.json();
    assert_eq!((&cluster["version"], &cluster["nodes"][0]["state"]), (&json!(0), &json!("joining")));
    let soon = CallOptions { within: Duration::from_millis(50), ..node.call_options() };
    let early = node.call_with("a", Get { key: "a".into() }, soon).await.unwrap_err();
    assert!(matches!(early, Error::Call(CallError::NotReady)) && early.is_safe_to_retry(), "{early}");

    // The partitions are created once, regardless of the number of requests, and subscribers receive an event.
    let mut snapshots = node.subscribe::<AssignmentsUpdated>();
    let mut events = blocking(move || listen(http)).await;
    // There is no leader immediately after the start. The error for this case is marked as safe to retry.
    let created = loop {
        let answer = blocking(move || ask(http, "POST", "/partitions", "", b"")).await;
        if answer.status == 200 {
            break answer.json();
        }
        assert_eq!(answer.status, 503, "{}", answer.text());
    };
    assert_eq!((&created["count"], &created["changed"]), (&json!(8), &json!(true)));
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let again = blocking(move || ask(http, "POST", "/partitions", "", b"")).await.json();
    assert_eq!(again, json!({"version": created["version"], "count": 8, "changed": false}));
    let first = tokio::time::timeout(PATIENCE, snapshots.next()).await.unwrap().unwrap();
    assert_eq!((json!(first.snapshot.version.0), first.skipped), (created["version"].clone(), 0));
    let received = blocking(move || {
        let mut received = vec![next_event(&mut events)];
        while received.last().unwrap().1["event"] != "snapshot" {
            received.push(next_event(&mut events));
        }
        (received, events)
    });
    let (received, mut events) = received.await;
    let numbers: Vec<u64> =
        received.iter().map(|(id, _)| id.split_once('-').unwrap().1.parse().unwrap()).collect();
    assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{received:?}");
    assert!(
        received.iter().any(|(_, data)| data["event"] == "node_up" && data["node"] == "node-1"),
        "{received:?}"
    );

    // After an orderly stop the streams are closed, the ports are free, and a call returns an error that guarantees no
    // change.
    tokio::time::timeout(PATIENCE, node.stop()).await.unwrap();
    let ended = blocking(move || {
        let mut rest = String::new();
        std::io::Read::read_to_string(&mut events, &mut rest).map(|_| rest)
    });
    assert!(ended.await.is_ok());
    assert!(std::net::TcpStream::connect(http).is_err());
    assert!(std::net::TcpStream::connect(node.address()).is_err());
    assert!(matches!(node.ready().await, Err(Error::Stopped)));
    let late = node.call_with("a", Get { key: "a".into() }, soon).await.unwrap_err();
    assert_eq!(late.changed(), Some(false), "{late}");
    tokio::time::timeout(PATIENCE, node.stop()).await.expect("to stop twice is the same as once");

    // Another node in the same process, with a token and without kv.
    let next = Node::builder("life", "node-2")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .http_token(TOKEN);
    let next = next.start().await.unwrap();
    let http = next.http_address().unwrap();
    tokio::time::timeout(PATIENCE, next.ready()).await.unwrap().unwrap();
    blocking(move || {
        let right = format!("authorization: Bearer {TOKEN}\r\n");
        let wrong = "authorization: Bearer other\r\n";
        let get = |path, headers: &str| ask(http, "GET", path, headers, b"");
        for path in ["/cluster", "/config", "/kv/a", "/events", "/nowhere"] {
            let refused = get(path, wrong);
            assert_eq!((refused.status, refused.header("www-authenticate")), (401, Some("Bearer")), "{path}");
            assert_eq!(refused.refused(), "unauthorized");
            assert_eq!(get(path, "").status, 401);
        }
        assert_eq!((get("/health", "").status, get("/ready", "").status), (200, 200));
        assert_eq!(get("/cluster", &right).status, 200);
        let config = get("/config", &right);
        assert!(config.status == 200 && !config.text().contains(TOKEN), "{}", config.text());
        assert!(get("/kv/a", &right).text().contains("does not host kv"));
    })
    .await;
    next.stop().await;

    // A node with a custom strategy. An invalid layout is rejected with a reason, and nothing changes.
    let lawless = Arc::new(AtomicBool::new(false));
    let last = builder("node-3").own_strategy(Own { lawless: Arc::clone(&lawless) }).start().await.unwrap();
    let version = loop {
        match last.admin().create_partitions().await {
            Err(error) if error.is_safe_to_retry() => {}
            created => break created.unwrap().version,
        }
    };
    assert_eq!(last.snapshot().unwrap().users().spec.strategy, "own");
    lawless.store(true, Ordering::SeqCst);
    let refused = last.admin().rebalance_partitions().await.unwrap_err();
    assert!(refused.code() == "strategy" && refused.to_string().contains("own"), "{refused}");
    assert_eq!((refused.changed(), last.admin().current_epoch()), (Some(false), version));
    last.stop().await;
}

/// Places one replica of each partition on the first node, or two on the same node if `lawless` is set.
struct Own {
    lawless: Arc<AtomicBool>,
}

impl Strategy for Own {
    fn name(&self) -> &str {
        "own"
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        let row: &[u32] = if self.lawless.load(Ordering::SeqCst) { &[0, 0] } else { &[0] };
        let mut layout = Layout::new(problem.live()?.iter().map(|node| node.name.clone()).collect());
        (0..problem.partitions).for_each(|_| layout.push_row(row));
        Ok(layout)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_leaves_no_descriptor_and_no_task() {
    if own_process::has_passed() {
        return;
    }
    let held = || {
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        (tumen_actors::platform::open_files::count(), tasks)
    };
    let live = async |name| {
        let node = builder(name).create(CreatePolicy::default()).start().await.unwrap();
        node.ready().await.unwrap();
        node.call("a", Get { key: "a".into() }).await.unwrap();
        node.stop().await;
    };

    let before = held();
    for name in ["node-1", "node-2", "node-3"] {
        live(name).await;
    }
    let begun = std::time::Instant::now();
    while held() != before {
        assert!(begun.elapsed() < PATIENCE, "{:?} descriptors and tasks, and {before:?} before", held());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
