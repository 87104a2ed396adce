//! Casts to workers, and the key of a call.

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{CallOptions, GroupId, IdempotencyKey, PartitionId};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
struct Journal(Vec<String>);

/// Appends the key and a number, and returns that line.
#[derive(Serialize, Deserialize)]
struct Append(u32);

impl Message for Append {
    type Reply = String;
    const WITH_KEY: bool = true;
}

messages! {
    Lines -> Vec<String>;
    Wait -> ();
}

impl Worker for Journal {
    const KIND: &'static str = "journal";
}

impl Replicated for Journal {
    type Change = String;

    fn apply(&mut self, line: String) {
        self.0.push(line);
    }
}

impl Handle<Append> for Journal {
    async fn handle(&mut self, Append(number): Append, cx: &mut Context<Self>) -> Result<String> {
        let line = format!("{}{number}", cx.key()?);
        cx.commit(self, line.clone())?;
        Ok(line)
    }
}

impl Handle<Lines> for Journal {
    async fn handle(&mut self, _: Lines, cx: &mut Context<Self>) -> Result<Vec<String>> {
        assert_eq!(cx.key_bytes(), None);
        Ok(self.0.clone())
    }
}

impl Handle<Wait> for Journal {
    async fn handle(&mut self, _: Wait, cx: &mut Context<Self>) -> Result<()> {
        cx.reply_later(drop)
    }
}

async fn start() -> (TestCluster, usize) {
    let setup = |node: tumen::Builder| {
        node.mode(Mode::Sync).partitions(1).replicated::<Journal>(|w| {
            w.handles_http::<Append>("append").handles::<Lines>().handles::<Wait>()
        })
    };
    let cluster = TestCluster::new(3).start(setup).await;
    let other = (cluster.primary_of("k") + 1) % 3;
    (cluster, other)
}

fn lines(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("k{number}")).collect()
}

#[tokio::test]
async fn a_handler_learns_the_key_on_each_way() {
    let (cluster, _) = start().await;
    for number in 0..3 {
        let node = cluster.node(number);
        assert_eq!(node.call("ann", Append(1)).await.unwrap(), "ann1");
        let once =
            CallOptions { idempotency_key: IdempotencyKey::new("once").ok(), ..CallOptions::default() };
        assert_eq!(node.call_with("ben", Append(2), once).await.unwrap(), "ben2");
        assert_eq!(
            http(&cluster, number, "POST /workers/journal/cy/append", &[], "3").await.1.trim(),
            "\"cy3\""
        );
        assert_fails(node.call([0xff], Append(4)).await, "UTF-8");
        let partition = PartitionId { group: GroupId::Users, index: 0 };
        assert_fails(node.call_partition(partition, Append(5)).await, "without a key");
    }
    assert_eq!(cluster.node(0).call("k", Lines).await.unwrap().len(), 7);
    assert_fails(cluster.node(0).call("k", Wait).await, "a replicated worker cannot keep a reply");
}

#[tokio::test]
async fn casts_count_once_and_in_order_through_a_crash_and_a_call_stays_behind_them() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    (0..200).for_each(|number| node.cast("k", Append(number)).unwrap());
    sleep(SECOND / 10).await;
    cluster.crash(cluster.primary_of("k")).await;
    let patient = CallOptions { within: 60 * SECOND, ..CallOptions::default() };
    assert_eq!(node.call_with("k", Lines, patient).await.unwrap(), lines(200));
}

#[tokio::test]
async fn casts_outlast_failing_starts_and_the_stop_of_their_sender() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    cluster.inject(Injection::panic().message::<Wait>().times(1));
    cluster.inject(Injection::panic().hook(Hook::Start));
    node.cast("k", Wait).unwrap();
    (0..10).for_each(|number| node.cast("k", Append(number)).unwrap());
    sleep(6 * SECOND).await;
    cluster.end_failures();
    cluster.advance(60 * SECOND).await;
    let metrics = http(&cluster, sender, "GET /metrics", &[], "").await.1;
    let dropped: Vec<_> =
        metrics.lines().filter(|line| line.starts_with("tumen_actor_dropped_casts_total{")).collect();
    assert!(
        matches!(dropped[..], [line] if line.contains("handler_failed") && line.ends_with(" 1")),
        "{dropped:?}"
    );
    (10..200).for_each(|number| node.cast("k", Append(number)).unwrap());
    cluster.stop(sender).await;
    assert_eq!(cluster.any_node().call("k", Lines).await.unwrap(), lines(200));
    assert_fails(node.cast("k", Append(0)), "stopped");
}

#[tokio::test]
async fn a_full_line_refuses_or_lets_the_sender_wait() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    (0..16_384).for_each(|number| node.cast("k", Append(number)).unwrap());
    assert_fails(node.cast("k", Append(0)), "overloaded");
    node.cast_within("k", Append(0), SECOND).await.unwrap();
    assert_fails(node.cast("", Append(0)), "key");
    assert_fails(node.cast_partition(PartitionId { group: GroupId::Users, index: 1 }, Lines), "no partition");
}
