//! Casts to workers, and the key of a call.

mod application;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::partitions::{GroupId, PartitionId};
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{CallOptions, IdempotencyKey};

use self::application::*;
use crate::http_client::http;
use crate::{SECOND, assert_fails};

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
    sleep(SECOND / 100).await;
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
async fn a_full_line_rejects_or_lets_the_sender_wait() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    (0..16_384).for_each(|number| node.cast("k", Append(number)).unwrap());
    assert_fails(node.cast("k", Append(0)), "overloaded");
    node.cast_within("k", Append(0), SECOND).await.unwrap();
    assert_fails(node.cast("", Append(0)), "key");
    assert_fails(node.cast_partition(PartitionId { group: GroupId::Users, index: 1 }, Lines), "no partition");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn casts_are_as_fast_as_64_concurrent_calls() {
    let (cluster, sender) = start().await;
    cluster.set_latency(SECOND / 1000);
    let node = &cluster.node(sender);

    let begun = Instant::now();
    (0..1024).for_each(|number| node.cast("k", Append(number)).unwrap());
    assert_eq!(node.call("k", Lines).await.unwrap(), lines(1024));
    let casts = begun.elapsed();

    let begun = Instant::now();
    join_all((0..64).map(|_| async move {
        for number in 0..16 {
            node.call("k", Append(number)).await.unwrap();
        }
    }))
    .await;
    let calls = begun.elapsed();
    eprintln!("casts: {casts:?}, calls: {calls:?}");
    assert!(casts <= calls);
}

#[tokio::test]
async fn a_failure_in_a_batch_drops_only_its_own_cast() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    cluster.inject(Injection::panic().message::<Wait>().times(1));
    for number in 0..100 {
        node.cast("k", Append(number)).unwrap();
        if number % 10 == 5 {
            node.cast("k", Wait).unwrap();
        }
    }
    assert_eq!(node.call("k", Lines).await.unwrap(), lines(100));
}

#[tokio::test]
async fn another_node_waits_for_one_slow_cast_and_not_for_its_batch() {
    let (cluster, sender) = start().await;
    (0..100).for_each(|_| cluster.node(sender).cast("k", Slow).unwrap());
    sleep(SECOND / 4).await;

    let begun = Instant::now();
    cluster.node((sender + 1) % 3).call("k", Lines).await.unwrap();
    assert!(begun.elapsed() < SECOND / 5, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_plain_worker_that_moves_away_from_its_sender_handles_each_cast_once_and_in_order() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(1).register::<Listener>()).await;
    let sender = cluster.primary_of("k");
    let listener = cluster.node(sender).worker::<Listener>("k");
    (0..400).for_each(|number| listener.cast().hear(number).unwrap());

    cluster.split(&[sender]);
    sleep(4 * SECOND).await;
    assert!((1..400).contains(&HEARD.lock().unwrap().len()));
    cluster.heal();
    let patient = CallOptions { within: 60 * SECOND, ..CallOptions::default() };
    listener.with_options(patient).hear(400).await.unwrap();
    assert_eq!(*HEARD.lock().unwrap(), Vec::from_iter(0..=400));
}

#[derive(Default)]
struct Gauge(u64);

#[tumen::worker("gauge")]
impl Gauge {
    async fn add(&mut self, n: u64) {
        self.0 += n;
    }
}

#[tokio::test]
async fn an_overflow_of_remote_casts_suggests_stream_casts() {
    let cluster = TestCluster::new(2).seed(1).start(|node| node.partitions(1).register::<Gauge>()).await;
    let sender = cluster.node(1 - cluster.primary_of("k"));
    let gauge = sender.worker::<Gauge>("k");
    cluster.set_latency(std::time::Duration::from_millis(20));

    for _ in 0..30 {
        let error = std::iter::repeat_with(|| gauge.cast().add(1)).find_map(Result::err).unwrap();
        assert!(matches!(error, tumen::Error::Call(tumen::CallError::Overloaded)), "{error:?}");
        assert!(error.to_string().contains("stream_casts"), "{error}");
        sleep(SECOND).await;
    }

    let health = format!("{:?}", sender.health());
    assert!(health.contains("stream_casts"), "{health}");
}
