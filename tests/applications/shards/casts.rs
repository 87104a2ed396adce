//! Casts to shards have the limits and the order of casts to names.

use std::cell::RefCell;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::shards::index_of;
use tumen::testing::TestCluster;

use super::{Consumer, KEYS, Version, assert_at_rest, key, seen};
use crate::clients::reason;
use crate::http_client::http;
use crate::{SECOND, assert_fails};

/// Number of casts that each stop hook of `sources` sends.
const FAREWELLS: u32 = 48;

thread_local! {
    static TAKEN: RefCell<Vec<u32>> = RefCell::default();
}

#[derive(Default)]
struct Sink;

#[tumen::child("sink")]
impl Sink {
    fn take(&mut self, number: u32) {
        TAKEN.with_borrow_mut(|taken| taken.push(number));
    }

    async fn rest(&mut self, seconds: u32, load: String) {
        drop(load);
        sleep(seconds * SECOND).await;
    }

    async fn ask_neighbour(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        sleep(SECOND).await;
        cx.node_handle().shard_at::<Self>("sinks", 1).take(0).await
    }

    fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        if cx.shard().is_some_and(|shard| shard.set() == "sources") {
            for number in 0..FAREWELLS {
                drop(cx.node_handle().shard::<Self>("sinks", number.to_string()).cast().take(number));
            }
        }
    }
}

async fn start() -> TestCluster {
    let setup = |node: Builder| {
        let node = node.partitions(1).health_interval(SECOND).register::<Sink>();
        node.shards::<Sink>("sinks", 3, ()).shards::<Sink>("sources", 3, ())
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    cluster
}

/// Returns the index of a shard of `sinks` on this node.
fn sink_on(cluster: &TestCluster, number: usize) -> u32 {
    let node = cluster.node(number);
    let shards = node.admin().shard_set("sinks").unwrap().shards;
    shards.iter().find(|shard| shard.node.as_deref() == Some(node.name().as_str())).unwrap().index
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_hot_shard_rejects_only_its_own_casts() {
    for hot_node in [0, 1] {
        let cluster = start().await;
        let node = cluster.node(0);
        let index = sink_on(&cluster, hot_node);
        let hot = node.shard_at::<Sink>("sinks", index);

        let accepted = (0..20_000).take_while(|_| hot.cast().rest(8, String::new()).is_ok()).count();
        assert_eq!(accepted, 16_384);
        let mut others = node.shards::<Sink>("sources").unwrap();
        others.push(node.shard_at("sinks", (index + 1) % 3));
        for other in others {
            other.cast().take(1).unwrap();
            other.take(2).await.unwrap();
            assert_eq!(TAKEN.take(), [1, 2]);
        }

        for _ in 0..7 {
            while hot.cast().rest(8, String::new()).is_ok() {}
            sleep(SECOND).await;
        }
        sleep(2 * SECOND).await;
        let reason = reason(&cluster, 0, "actor_overloaded").unwrap();
        assert!(reason.contains(&format!("sinks/shard-{index}")), "{reason}");
        let (_, metrics) = http(&cluster, 0, "GET /metrics", &[], "").await;
        let waiting = metrics.lines().find(|line| line.starts_with("tumen_actor_waiting_casts")).unwrap();
        // One has ended. On its own node, a cast in its handler had made room for another.
        let expected = if hot_node == 0 { 16_384 } else { 16_383 };
        assert!(waiting.ends_with(&format!(r#"kind="sink"}} {expected}"#)), "{waiting}");
    }
}

#[tokio::test]
async fn a_returned_backlog_takes_no_capacity_from_others() {
    let cluster = start().await;
    let node = cluster.node(0);
    let hot = node.shard_at::<Sink>("sinks", sink_on(&cluster, 0));
    for _ in 0..tumen::names::WAITING_ON_NODE_BYTES_MAX / (1 << 19) + 8 {
        hot.cast().rest(1, "x".repeat(1 << 19)).unwrap();
    }
    let admin = node.admin();
    admin.pause_shards("sinks").await.unwrap();

    let other = node.shard_at::<Sink>("sources", 0);
    other.cast().rest(2, String::new()).unwrap();
    sleep(SECOND / 4).await;
    let cast = async {
        sleep(SECOND / 4).await;
        other.cast().take(1).unwrap();
        other.take(2).await.unwrap();
    };
    tokio::join!(admin.resize("sources", 2), cast).0.unwrap();
    assert_eq!(TAKEN.take(), [1, 2]);
}

#[tokio::test]
async fn a_call_by_key_follows_casts_by_index() {
    let cluster = start().await;
    for node in (0..3).map(|number| cluster.node(number)) {
        let by_index = node.shard_at::<Sink>("sinks", index_of("ann", 3).unwrap());
        (0..100).for_each(|number| by_index.cast().take(number).unwrap());
        node.shard::<Sink>("sinks", "ann").take(100).await.unwrap();
        assert_eq!(TAKEN.take(), Vec::from_iter(0..=100));
    }
}

#[tokio::test]
async fn a_resize_merges_backlogs_in_the_order_of_their_casts() {
    let cluster = start().await;
    let node = cluster.node(0);
    for shard in node.shards::<Sink>("sinks").unwrap() {
        shard.cast().rest(1, String::new()).unwrap();
    }
    for number in 0..100 {
        node.shard::<Sink>("sinks", number.to_string()).cast().take(number).unwrap();
    }
    node.shard_at::<Sink>("sinks", 2).cast().take(999).unwrap();

    cluster.node(1).admin().resize("sinks", 1).await.unwrap();
    node.shard_at::<Sink>("sinks", 0).take(100).await.unwrap();
    assert_eq!(TAKEN.take(), Vec::from_iter(0..=100));
    let (_, metrics) = http(&cluster, 0, "GET /metrics", &[], "").await;
    assert!(metrics.contains(r#"kind="sink",reason="receiver_ended"} 1"#), "{metrics}");
}

#[tokio::test]
async fn backlogs_reach_their_owners_through_resizes_and_a_pause() {
    let cluster = Version { orders: 3, ..Version::FIRST }.start(3).await;
    let node = cluster.node(0);
    let mut sent = 0;
    for counts in [&[4][..], &[0, 2], &[5, 2], &[7]] {
        for nth in sent..sent + 20 {
            for key in (0..KEYS).map(key) {
                node.shard::<Consumer>("orders", &key).cast().note(key, nth).unwrap();
            }
        }
        sent += 20;
        for count in counts {
            cluster.node(1).admin().resize("orders", *count).await.unwrap();
        }
    }

    for key in (0..KEYS).map(key) {
        node.shard::<Consumer>("orders", &key).url().await.unwrap();
        assert_eq!(seen("orders", |seen| seen.notes[&key].clone()), Vec::from_iter(0..sent));
    }
    assert_at_rest(&cluster).await;
}

#[tokio::test]
async fn a_call_to_the_own_set_holds_up_no_resize() {
    let cluster = start().await;
    let node = cluster.node(0);
    let shard = node.shard_at::<Sink>("sinks", 0);
    let resize = async {
        sleep(SECOND / 2).await;
        node.admin().resize("sinks", 4).await.unwrap();
    };

    let begun = Instant::now();
    assert_fails(tokio::join!(shard.ask_neighbour(), resize).0, "resizing");
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn casts_from_stop_hooks_arrive() {
    let cluster = start().await;
    // These shards outlast the stop of the hook's node, or move during it.
    for shard in cluster.node(0).shards::<Sink>("sinks").unwrap() {
        shard.cast().rest(1, String::new()).unwrap();
    }
    cluster.stop(2).await;

    sleep(2 * SECOND).await;
    let mut taken = TAKEN.take();
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(0..FAREWELLS));
}
