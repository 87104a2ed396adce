//! Effects: results, failures, limits, deletions and stops.

mod application;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;
use crate::http_client::http;

#[tokio::test]
async fn a_slow_service_fills_only_the_places_and_the_backlog_of_its_own_effect() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).seed(1).start(bank.shop()).await;
    for key in 0..20 {
        order(&cluster, key).place(vec![Card::Hangs]).await.unwrap();
    }
    let order = order(&cluster, 0);
    for _ in 0..4 {
        order.place(vec![Card::Hangs; 4090]).await.unwrap();
    }
    sleep(SECOND / 2).await;
    assert_eq!(bank.attempts(), 8);
    let refusal = order.place(vec![Card::Hangs; 24]).await.unwrap_err();
    assert!(matches!(&refusal, Error::BacklogFull(reason) if reason.contains("order.charge")), "{refusal}");
    order.sender().write(0).await.unwrap();
    sleep(SECOND / 10).await;
    assert_eq!(bank.attempts(), 9);
}

#[tokio::test]
async fn a_handler_at_its_limit_of_messages_can_still_emit_or_delete() {
    let cluster = TestCluster::new(1).seed(1).start(Bank::default().shop()).await;
    for deletes in [false, true] {
        order(&cluster, deletes).crowd(deletes).await.unwrap();
    }
}

#[tokio::test]
async fn health_reports_an_effect_that_fails_and_none_within_its_limit() {
    let cluster = TestCluster::new(1).seed(1).start(Bank::default().shop()).await;
    order(&cluster, 1).place(vec![Card::Hangs]).await.unwrap();
    for (seconds, is_stuck) in [(45, false), (15, true)] {
        sleep(seconds * SECOND).await;
        let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
        assert_eq!(health.contains("stuck"), is_stuck, "{health}");
    }
    let node = cluster.node(0);
    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    node.admin().skip_message(&failing.id).await.unwrap_err();
}

#[tokio::test]
async fn a_failure_that_no_method_takes_is_a_dead_letter_and_is_retried_under_its_id() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).seed(1).start(bank.shop()).await;
    let node = cluster.node(0);
    order(&cluster, 1).write(4).await.unwrap();
    drain(&cluster).await;
    let dead = node.admin().dead_letters("", 9).await.unwrap().remove(0);
    assert_eq!([&*dead.name, dead.from.as_deref().unwrap()], ["order.mail", "order/1"]);
    assert_eq!(dead.message["parameters"]["failures"], 4);
    assert_eq!(bank.attempts(), 3);
    node.admin().retry_message(&dead.id).await.unwrap();
    sleep(SECOND).await;
    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    assert!(failing.error.contains("no server"), "{failing:?}");
    node.admin().retry_message(&failing.id).await.unwrap();
    sleep(SECOND).await;
    assert_eq!([bank.attempts(), bank.ids().len()], [5, 1]);
}

#[tokio::test]
async fn a_result_neither_revives_a_deleted_entity_nor_reaches_its_successor() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).seed(1).start(bank.shop()).await;
    for key in ["gone", "again"] {
        let order = order(&cluster, key);
        order.place(vec![Card::Takes(2)]).await.unwrap();
        let refusal = order.erase(vec![Card::Takes(0)]).await.unwrap_err();
        assert!(refusal.to_string().contains("deletes its entity"), "{refusal}");
        order.erase(Vec::new()).await.unwrap();
    }
    order(&cluster, "again").place(vec![Card::Takes(1)]).await.unwrap();
    drain(&cluster).await;
    assert_eq!(http(&cluster, 0, "GET /entities/order/gone", &[], "").await.0, 404);
    assert_eq!(order(&cluster, "again").results().await.unwrap(), ["Takes(1) paid in attempt 1"]);
    assert_eq!(bank.ids().len(), 5);
    let dead = cluster.node(0).admin().dead_letters("", 9).await.unwrap();
    assert!(dead.len() == 2 && dead.iter().all(|it| it.error.contains("was deleted")), "{dead:?}");
}

#[tokio::test]
async fn in_async_no_effect_runs_for_a_change_that_a_failover_loses() {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).seed(1).start(move |node| shop(node).mode(Mode::Async)).await;
    let primary = cluster.primary_of("1");
    let local = cluster.node(primary).entity::<Order>("1");
    local.place(Vec::new()).await.unwrap();
    sleep(SECOND).await;
    cluster.split(&[primary]);
    local.place(vec![Card::Takes(0)]).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(bank.attempts(), 0);
}

#[tokio::test]
async fn a_stop_lets_a_handler_finish_beside_an_effect() {
    let bank = Bank::default();
    let cluster = TestCluster::new(3).seed(1).start(bank.shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(0), Card::Takes(4)]).await.unwrap();
    sleep(SECOND).await;
    order(&cluster, 1).wake().await.unwrap();
    sleep(SECOND / 10).await;
    cluster.stop(cluster.primary_of("1")).await;
    sleep(2 * SECOND).await;
    assert_eq!([bank.attempts(), order(&cluster, 1).ids().await.unwrap().len()], [3, 2]);
}

#[tokio::test]
async fn a_stop_delays_nobody_while_effects_wait() {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).seed(1).start(move |node| shop(node).partitions(1)).await;
    // Eight run, and the others wait for their permits.
    for key in 0..12 {
        order(&cluster, key).place(vec![Card::Takes(6)]).await.unwrap();
    }
    sleep(SECOND / 2).await;

    let primary = cluster.primary_of("1");
    let other = cluster.node((primary + 1) % 3).entity::<Order>("other");
    let meanwhile = async {
        sleep(SECOND / 2).await;
        other.sender().place(vec![Card::Takes(0)]).await.unwrap();
        sleep(SECOND / 2).await;
        assert_eq!(other.results().await.unwrap(), ["Takes(0) paid in attempt 1"]);
        assert_eq!(bank.attempts(), 13);
    };
    tokio::join!(cluster.stop(primary), meanwhile);
    drain(&cluster).await;
    assert_eq!(bank.attempts(), 13);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn nodes_that_stop_one_shortly_after_the_other_keep_the_result_of_an_effect() {
    for gap in [0, 100, 1000] {
        let bank = Bank::default();
        let cluster = TestCluster::new(2).seed(1).disks().start(bank.shop()).await;
        order(&cluster, 1).place(vec![Card::Takes(4)]).await.unwrap();
        sleep(SECOND / 2).await;

        let primary = cluster.primary_of("1");
        let second = async {
            sleep(gap * SECOND / 1000).await;
            cluster.stop(1 - primary).await;
        };
        tokio::join!(cluster.stop(primary), second);
        tokio::join!(cluster.restart(0), cluster.restart(1));
        cluster.settle().await;
        drain(&cluster).await;
        assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Takes(4) paid in attempt 1"], "{gap} ms");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_interrupted_effect_that_waits_for_the_clock_is_reported() {
    let cluster = TestCluster::new(3).seed(1).start(Bank::default().shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(2)]).await.unwrap();
    sleep(SECOND).await;
    let primary = cluster.primary_of("1");
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    let day = 86_400 * SECOND;
    others.iter().for_each(|node| cluster.set_clock(*node, cluster.node(*node).now() - day));
    cluster.crash(primary).await;
    sleep(15 * SECOND).await;

    let health = || format!("{:?}", cluster.node(others[0]).health().reasons);
    assert!(health().contains("an effect waits, because this node's clock is behind"), "{}", health());
    others.iter().for_each(|node| cluster.set_clock(*node, cluster.node(*node).now() + day));
    sleep(70 * SECOND).await;
    assert!(!health().contains("clock"), "{}", health());
    assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Takes(2) paid in attempt 2"]);
}

#[tokio::test]
async fn an_effect_that_outlasts_the_stop_time_is_repeated_under_its_id() {
    let cluster = TestCluster::new(3).seed(1).start(Bank::default().shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(12)]).await.unwrap();
    sleep(SECOND).await;
    let begun = Instant::now();
    cluster.stop(cluster.primary_of("1")).await;
    assert_eq!(begun.elapsed().as_secs(), 7);
    drain(&cluster).await;
    assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Takes(12) paid in attempt 2"]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn through_random_faults_each_effect_that_ran_has_one_result() {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).seed(1).start(move |node| shop(node).mode(Mode::Async)).await;
    for _ in 0..3 {
        for key in 0..8 {
            drop(order(&cluster, key).place(vec![Card::Takes(2), Card::FailsTwice]).await);
        }
        cluster.random_fault().await;
    }
    cluster.settle().await;
    drain(&cluster).await;
    let mut ids = Vec::new();
    for key in 0..8 {
        ids.extend(order(&cluster, key).ids().await.unwrap());
    }
    ids.sort_unstable();
    assert!(ids.len() > 16);
    assert_eq!(ids, Vec::from_iter(bank.ids()));
}
