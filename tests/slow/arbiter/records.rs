//! Copies of the record, other cookies, slow stores and wrong clocks.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};
use tumen::arbiter::{Answer, Arbiter, Record};
use tumen::testing::{TestArbiter, TestCluster};

use super::{
    SECOND, WINDOW, assert_reason, draw, is_running, replaced_within, runs_within, setup, start, trace,
};
use crate::clients::leader_first;

const FIRST_COOKIE: &str = "the-cookie-of-the-first-cluster";
const OTHER_COOKIE: &str = "the-cookie-of-the-other-cluster";

/// The way to a store. A test can slow it down, or lead it to another store.
#[derive(Clone, Default)]
struct Route(Arc<Mutex<(TestArbiter, Duration)>>);

impl Route {
    fn to(store: &TestArbiter) -> Self {
        Self(Arc::new(Mutex::new((store.clone(), Duration::ZERO))))
    }

    fn change(&self, store: &TestArbiter, round_trip: Duration) {
        *self.0.lock().unwrap() = (store.clone(), round_trip);
    }

    async fn travel(&self) -> TestArbiter {
        let (store, round_trip) = self.0.lock().unwrap().clone();
        sleep(round_trip / 2).await;
        store
    }
}

impl Arbiter for Route {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async {
            let record = self.travel().await.read().await;
            self.travel().await;
            record
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let is_swapped = self.travel().await.compare_and_swap(expected, text).await;
            self.travel().await;
            is_swapped
        })
    }
}

fn store_with(text: Option<String>) -> TestArbiter {
    let store = TestArbiter::default();
    store.set_record(text);
    store
}

async fn start_with(route: &Route) -> TestCluster {
    let route = route.clone();
    let cluster =
        TestCluster::new(2).seed(1).fleet().start(move |node| setup(node).own_arbiter(route.clone())).await;
    runs_within(&cluster, 2 * SECOND).await;
    cluster
}

async fn add_pod(cluster: &TestCluster, route: &Route) -> usize {
    let route = route.clone();
    cluster.deploy(move |node| setup(node).own_arbiter(route.clone()));
    cluster.add_node().await
}

fn members(cluster: &TestCluster) -> usize {
    let snapshot = cluster.node(0).runtime().snapshots().newest().unwrap();
    snapshot.members.iter().filter(|member| member.status.may_serve()).count()
}

#[tokio::test]
async fn a_pod_with_a_copy_of_the_store_or_an_empty_one_is_rejected() {
    let store = TestArbiter::default();
    let cluster = start_with(&Route::to(&store)).await;
    let fence = trace("job").fence;

    for text in [store.record(), None] {
        let other = store_with(text.clone());
        let pod = cluster.node(add_pod(&cluster, &Route::to(&other)).await);
        sleep(WINDOW / 3).await;
        assert!(pod.runtime().snapshots().newest().is_none());

        let refusal = timeout(WINDOW, pod.ready()).await.unwrap().unwrap_err().to_string();
        assert!(refusal.contains("renews another record"), "{refusal}");
        assert_eq!(other.record(), text);
        assert_eq!(members(&cluster), 2);
    }

    let pod = cluster.node(add_pod(&cluster, &Route::to(&store)).await);
    timeout(WINDOW, pod.ready()).await.unwrap().unwrap();
    assert_eq!(trace("job").fence, fence);
}

#[tokio::test]
async fn a_member_whose_store_turns_into_a_copy_serves_again_once_it_has_the_original() {
    let store = TestArbiter::default();
    let cluster = start_with(&Route::to(&store)).await;
    let route = Route::to(&store);
    let pod = add_pod(&cluster, &route).await;
    cluster.settle().await;

    route.change(&store_with(store.record()), Duration::ZERO);
    sleep(3 * WINDOW).await;
    assert_reason(&cluster, pod, "arbiter_waiting", "renews another record");
    assert_eq!(members(&cluster), 2);
    assert_eq!(cluster.node(0).not_ready(), None);

    route.change(&store, Duration::ZERO);
    cluster.settle().await;
    assert_eq!(members(&cluster), 3);
    assert_eq!(draw(&cluster, "job").await, 1);
}

#[tokio::test]
async fn the_record_of_a_cluster_with_another_cookie_is_taken_only_on_an_order() {
    let cluster = start(1, |node| setup(node).cookie(FIRST_COOKIE)).await;
    cluster.kill(0).await;
    let record = cluster.arbiter().record();
    assert!(!record.as_ref().unwrap().contains(FIRST_COOKIE));

    cluster.deploy(|node| setup(node).cookie(OTHER_COOKIE));
    let pod = cluster.add_node().await;
    sleep(3 * WINDOW).await;
    assert_reason(&cluster, pod, "arbiter_waiting", "another cookie");
    assert_eq!(cluster.arbiter().record(), record);

    assert!(cluster.node(pod).admin().found_without_missing());
    replaced_within(&cluster, trace("job").fence, WINDOW).await;

    // The advice for a cookie that has changed.
    cluster.kill(pod).await;
    let cookies = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&cookies, format!("{FIRST_COOKIE}\n{OTHER_COOKIE}\n")).unwrap();
    let path = cookies.path().to_owned();
    cluster.deploy(move |node| setup(node).cookie_file(&path));
    cluster.add_node().await;
    replaced_within(&cluster, trace("job").fence, 2 * WINDOW).await;
}

#[tokio::test]
async fn a_store_that_takes_two_fifths_of_the_window_pauses_nothing() {
    let store = TestArbiter::default();
    let route = Route::to(&store);
    let cluster = start_with(&route).await;
    sleep(WINDOW).await;

    route.change(&store, WINDOW * 2 / 5);
    let pod = add_pod(&cluster, &route).await;
    for step in 0..150 {
        sleep(WINDOW / 30).await;
        assert!(is_running(), "step {step}");
        assert!((0..2).all(|old| cluster.node(old).runtime().lease_guard().is_open()), "step {step}");
    }
    assert_eq!(cluster.node(pod).not_ready(), None);
}

#[tokio::test]
async fn the_clock_of_a_follower_does_not_enter_the_record() {
    let cluster = start(2, setup).await;
    let time = || {
        let record = cluster.arbiter().record().unwrap();
        let field = record.split(' ').find_map(|it| it.strip_prefix("time=")).unwrap();
        Duration::from_millis(field.parse().unwrap())
    };
    let before = time();

    // Only the follower can renew.
    let nodes = leader_first(&cluster, 2);
    cluster.set_clock(nodes[1], SystemTime::UNIX_EPOCH + before + 365 * 86_400 * SECOND);
    cluster.arbiter().cut_off(nodes[0]);
    sleep(3 * WINDOW).await;

    let passed = time() - before;
    assert!((2 * WINDOW..4 * WINDOW).contains(&passed), "{passed:?}");
    assert!(is_running());
}
