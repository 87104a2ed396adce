//! Each sort of background work, with each fault, for all keys and for one: health and metrics show it, and then recover.

mod application;
mod incidents;

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use tokio::time::sleep;
use tumen::health::Status;
use tumen::testing::TestCluster;

use self::application::{Fault, Sort, Switch, start};
use crate::SECOND;
use crate::http_client::HttpClient;

/// An alert needs a further minute, and has to fire within five.
const SHOWS_WITHIN: Duration = Duration::from_secs(230);
/// The pauses between retries have grown by then.
const RECOVERS_WITHIN: Duration = Duration::from_secs(400);
/// No success ends the report of restarts.
const RESTARTS_END_WITHIN: Duration = Duration::from_secs(640);
/// Number of failing keys from which `TumenWorkStopped` pages.
const PAGES_FROM_KEYS: u64 = 3;

macro_rules! matrix {
    ($($test:ident: $sort:expr,)*) => {
        $(
            #[tokio::test]
            async fn $test() {
                check_each_fault($sort).await;
            }
        )*
    };
}

matrix! {
    schedules_of_entities: Sort::EntitySchedule,
    timers_of_entities: Sort::EntityTimer,
    schedules_of_children: Sort::ChildSchedule,
    timers_of_children: Sort::ChildTimer,
    timers_of_workers: Sort::WorkerTimer,
    tasks: Sort::Task,
    effects: Sort::Effect,
    projections: Sort::Projection,
    sent_messages: Sort::Message,
    restarts: Sort::Restart,
}

async fn check_each_fault(sort: Sort) {
    let (cluster, switch) = start(&[sort]).await;
    pass(&cluster, 30 * SECOND).await;
    assert_healthy(&cluster, "at the start");

    for fault in [Fault::FailsQuickly, Fault::FailsSlowly, Fault::Hangs] {
        check_all_keys(&cluster, &switch, sort, fault).await;
        check_recovery(&cluster, &switch, sort, &format!("{fault:?} for all keys")).await;

        check_one_key(&cluster, &switch, sort, fault).await;
        check_recovery(&cluster, &switch, sort, &format!("{fault:?} for one key")).await;
    }

    if sort.may_reject() {
        check_rejections(&cluster, &switch, sort).await;
        check_recovery(&cluster, &switch, sort, "rejections").await;
    }
    check_pause(&cluster, sort).await;
    check_recovery(&cluster, &switch, sort, "a pause").await;
}

async fn check_all_keys(cluster: &TestCluster, switch: &Switch, sort: Sort, fault: Fault) {
    switch.set(fault, None);
    pass(cluster, SHOWS_WITHIN).await;

    for node in cluster.ready_nodes() {
        let health = node.health();
        assert_eq!(health.status, Status::Degraded, "{fault:?}");
        if fault == Fault::Hangs && !sort.has_time_limit() {
            assert!(reason(&node, "actor_stuck").contains(sort.kind()), "{:?}", health.reasons);
            continue;
        }

        let text = reason(&node, "work_failing");
        assert!(text.contains(&sort.name()), "{fault:?}: {:?}", health.reasons);
        assert!(text.contains("for several keys"), "{fault:?}: {text}");
        if fault == Fault::FailsQuickly {
            assert!(text.contains("401 from the provider"), "{text}");
        }
        let keys = samples(cluster, "tumen_work_failing_keys", &sort.labels()).await;
        assert_eq!(keys, [PAGES_FROM_KEYS; 3], "{fault:?}");
    }
}

async fn check_one_key(cluster: &TestCluster, switch: &Switch, sort: Sort, fault: Fault) {
    let failures = total(cluster, "tumen_work_failures_total", sort).await;
    let successes = switch.successes();
    let key = switch.any_key();
    switch.set(fault, Some(&key));
    pass(cluster, SHOWS_WITHIN).await;

    let node = cluster.node(0);
    assert_ne!(node.health().status, Status::Critical, "{fault:?}");
    assert!(switch.successes() > successes, "{fault:?}: the other keys continue");
    let keys = samples(cluster, "tumen_work_failing_keys", "").await;
    assert!(keys.iter().all(|keys| *keys < PAGES_FROM_KEYS), "{fault:?}: {keys:?}");

    if fault == Fault::Hangs && !sort.has_time_limit() {
        assert!(reason(&node, "actor_stuck").contains(&key), "{:?}", node.health().reasons);
        return;
    }
    assert!(total(cluster, "tumen_work_failures_total", sort).await > failures, "{fault:?}");
    if sort.kind() != "order" {
        // No other actor does the work of a shard or a worker.
        let text = reason(&node, "work_failing");
        assert!(text.contains(&format!("only for {key:?}")), "{fault:?}: {text}");
    }
}

async fn check_rejections(cluster: &TestCluster, switch: &Switch, sort: Sort) {
    switch.set(Fault::Rejects, None);
    pass(cluster, SHOWS_WITHIN).await;

    if sort == Sort::ChildSchedule {
        // tumen retries such a run, whatever its error.
        let text = reason(&cluster.node(0), "work_failing");
        assert!(text.contains("the card is declined"), "{text}");
        return;
    }

    assert_healthy(cluster, "with rejections");
    assert!(total(cluster, "tumen_work_rejections_total", sort).await >= 10);
    assert!(total(cluster, "tumen_work_rejections_in_a_row", sort).await >= 10);
    let (_, views) = HttpClient::of(cluster).send("GET /cluster/views", "").await;
    assert!(views.contains("the card is declined"), "{views}");
}

async fn check_pause(cluster: &TestCluster, sort: Sort) {
    let node = cluster.node(0);
    let what = match sort {
        Sort::Effect | Sort::Projection => node.admin().hold_effects().await.map(|()| "effects"),
        Sort::Task | Sort::Restart => node.admin().pause_shards("feeds").await.map(|_| "shards"),
        _ => node.admin().hold_all_work().await.map(|()| "all work"),
    };
    pass(cluster, SHOWS_WITHIN).await;

    assert_healthy(cluster, "in a pause");
    assert_eq!(samples(cluster, "tumen_paused", &format!("what=\"{}\"", what.unwrap())).await, [1; 3]);

    node.admin().release_effects().await.unwrap();
    if matches!(sort, Sort::Task | Sort::Restart) {
        node.admin().resume_shards("feeds").await.unwrap();
    }
}

async fn check_recovery(cluster: &TestCluster, switch: &Switch, sort: Sort, after: &str) {
    let successes = total(cluster, "tumen_work_successes_total", sort).await;
    switch.clear();
    pass(cluster, if sort == Sort::Restart { RESTARTS_END_WITHIN } else { RECOVERS_WITHIN }).await;

    assert_healthy(cluster, &format!("after {after}"));
    for metric in ["tumen_work_failing_keys", "tumen_work_rejections_in_a_row", "tumen_paused"] {
        assert!(samples(cluster, metric, "").await.is_empty(), "{metric} after {after}");
    }
    if sort == Sort::Restart {
        return;
    }

    assert!(total(cluster, "tumen_work_successes_total", sort).await > successes, "after {after}");
    let times = samples(cluster, "tumen_work_last_success_timestamp_seconds", &sort.labels()).await;
    let last = SystemTime::UNIX_EPOCH + Duration::from_secs(times.into_iter().max().unwrap());
    assert!(last + 20 * SECOND > cluster.node(0).now(), "after {after}");
}

#[tokio::test]
async fn a_consumer_that_returns_by_mistake_restarts_and_is_reported() {
    let (cluster, switch) = start(&[Sort::Task]).await;
    switch.set(Fault::Returns, None);
    pass(&cluster, SHOWS_WITHIN).await;

    let text = reason(&cluster.node(0), "work_failing");
    assert!(text.contains("declares it endless"), "{text}");
    check_recovery(&cluster, &switch, Sort::Task, "returns").await;
}

#[tokio::test]
async fn orderly_operations_raise_no_reason_about_work_or_clocks() {
    let (cluster, switch) = start(&Sort::ALL).await;
    let is_over = Cell::new(false);
    let operate = async {
        for count in [5, 3, 4] {
            cluster.rolling_restart().await;
            cluster.any_node().admin().resize("feeds", count).await.unwrap();

            let added = cluster.add_node().await;
            cluster.settle().await;
            cluster.remove_node(added).await;
            pass(&cluster, 40 * SECOND).await;
        }
        is_over.set(true);
    };
    let watch = async {
        while !is_over.get() {
            for node in cluster.ready_nodes() {
                assert_eq!(reason(&node, "work_failing"), "");
                assert_eq!(reason(&node, "clock_skewed"), "");
            }
            sleep(SECOND / 2).await;
        }
    };
    tokio::join!(biased; operate, watch);

    assert!(switch.successes() > 100);
    assert!(samples(&cluster, "tumen_work_failures_total", "").await.iter().all(|count| *count == 0));
}

#[tokio::test]
async fn each_node_names_the_clock_that_differs() {
    let (cluster, _) = start(&[]).await;
    cluster.set_clock(1, cluster.node(0).now() + 3600 * SECOND);
    sleep(45 * SECOND).await;

    let expected = format!("the clock of {} is 3600 s ahead", cluster.node(1).name());
    for node in cluster.ready_nodes() {
        assert!(reason(&node, "clock_skewed").starts_with(&expected), "{:?}", node.health().reasons);
    }

    cluster.set_clock(1, cluster.node(0).now() + 3 * SECOND);
    sleep(45 * SECOND).await;
    assert_healthy(&cluster, "with a difference of 3 s");
}

#[tokio::test]
async fn failing_calls_name_their_key_and_count_their_keys() {
    let (cluster, switch) = start(&[]).await;
    let node = cluster.node(0);
    for (only, keys) in [(Some("0"), 1), (None, PAGES_FROM_KEYS)] {
        switch.set(Fault::FailsQuickly, only);
        for number in 0..200 {
            let key = if number % 2 == 0 { 0 } else { number };
            drop(node.entity::<application::Order>(key.to_string()).handle().await);
            sleep(SECOND / 20).await;
        }

        let text = reason(&cluster.node(1), "calls_failing");
        assert!(text.contains("such as \"order/"), "{text}");
        assert!(text.contains("401 from the provider"), "{text}");
        let counts = samples(&cluster, "tumen_calls_failing_keys", "kind=\"order\"").await;
        assert_eq!(counts.into_iter().max(), Some(keys));
    }
}

#[tokio::test]
async fn one_bad_key_of_a_worker_or_a_child_is_told_from_an_outage() {
    let (cluster, switch) = start(&[]).await;
    let node = cluster.node(0);
    switch.set(Fault::FailsQuickly, None);
    for _ in 0..200 {
        drop(node.worker::<application::Cache>("ann").handle().await);
        drop(node.shard::<application::Feed>("feeds", "ann").handle().await);
        sleep(SECOND / 20).await;
    }

    for kind in ["cache", "feed"] {
        assert_eq!(samples(&cluster, "tumen_calls_failing_keys", &format!("kind=\"{kind}\"")).await, [1]);
    }
}

#[tokio::test]
async fn pods_that_crash_are_counted_and_those_of_a_deploy_are_not() {
    let cluster = TestCluster::new(3).seed(1).fleet().start(|node| node.partitions(1)).await;
    cluster.rolling_restart().await;
    assert_eq!(samples(&cluster, "tumen_node_lost", "").await, [0; 0]);

    let pods = cluster.numbers();
    cluster.crash(pods[0]).await;
    sleep(15 * SECOND).await;
    let (_, page) = HttpClient::at(&cluster, pods[1]).send("GET /metrics", "").await;
    assert_eq!(page.matches("tumen_node_lost{").count(), 1, "{page}");
}

/// Lets time pass, and the nodes exchange their reports afterwards.
async fn pass(cluster: &TestCluster, time: Duration) {
    cluster.advance(time).await;
    sleep(3 * SECOND).await;
}

/// Returns the texts of the reasons with this code.
fn reason(node: &tumen::Node, code: &str) -> String {
    node.health().reasons.iter().filter(|it| it.code() == code).map(ToString::to_string).collect()
}

fn assert_healthy(cluster: &TestCluster, when: &str) {
    for node in cluster.ready_nodes() {
        assert_eq!(node.health().reasons, [], "{when}");
    }
}

/// Returns the values of a metric with these labels, from all nodes.
async fn samples(cluster: &TestCluster, metric: &str, labels: &str) -> Vec<u64> {
    let mut values = Vec::new();
    for number in cluster.numbers() {
        let (_, page) = HttpClient::at(cluster, number).send("GET /metrics", "").await;
        let lines =
            page.lines().filter(|line| line.starts_with(&format!("{metric}{{")) && line.contains(labels));
        values.extend(lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()));
    }
    values
}

async fn total(cluster: &TestCluster, metric: &str, sort: Sort) -> u64 {
    samples(cluster, metric, &sort.labels()).await.into_iter().sum()
}
