//! The copy costs its store little, and stays current and whole when that store loses, rejects or delays writes.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::arbiter::{Answer, Arbiter, CopyStore, Record};
use tumen::testing::{TestArbiter, TestCluster};

use super::keeping::{noise, start_again};
use super::{Job, SECOND, WINDOW, assert_reason, draw, replaced_within, setup, start, trace};
use crate::assert_fails;
use crate::clients::{leader_first, reason};
use crate::http_client::{HttpClient, http};

/// The start of a copy that earlier releases read.
const WHOLE: &str = "tumen-copy=1 ";
const RECORD: usize = 5;

/// An arbiter that notes the writes of its copy. The head is at place 0, and the parts follow.
#[derive(Clone, Default)]
struct Watched {
    places: [TestArbiter; RECORD + 1],
    place: usize,
    writes: Arc<Mutex<Vec<Write>>>,
}

struct Write {
    place: usize,
    len: usize,
    /// All texts after it.
    texts: [Option<String>; RECORD + 1],
}

impl Arbiter for Watched {
    fn read(&self) -> Answer<'_, Option<Record>> {
        self.places[self.place].read()
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let is_swapped = self.places[self.place].compare_and_swap(expected, text).await?;
            if is_swapped && self.place != RECORD {
                let texts = self.places.each_ref().map(TestArbiter::record);
                self.writes.lock().unwrap().push(Write { place: self.place, len: text.len(), texts });
            }
            Ok(is_swapped)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        Some(CopyStore::new(self.at(0), 1 << 20).with_parts(|place| self.at(place)))
    }
}

impl Watched {
    fn at(&self, place: usize) -> Self {
        Self { place, ..self.clone() }
    }

    async fn start(&self) -> TestCluster {
        let record = self.at(RECORD);
        TestCluster::new(1).seed(1).fleet().start(move |node| setup(node).own_arbiter(record.clone())).await
    }

    /// Replaces all pods by one with another cookie, and lets it found a cluster.
    async fn found_again(&self, cluster: &TestCluster) -> usize {
        cluster.kill_all().await;
        let record = self.at(RECORD);
        let cookie = format!("the-next-cookie-is-{}", cluster.random(usize::MAX));
        cluster.deploy(move |node| setup(node).own_arbiter(record.clone()).cookie(&cookie));
        let pod = cluster.add_node().await;
        sleep(WINDOW).await;
        assert!(cluster.node(pod).admin().found_without_missing());
        replaced_within(cluster, trace("job").fence, 2 * WINDOW).await;
        sleep(2 * WINDOW).await;
        pod
    }

    fn take_writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.writes.lock().unwrap())
    }

    fn is_whole(&self) -> bool {
        self.places[0].record().unwrap().starts_with(WHOLE)
    }
}

/// Adds about 1.3 KB to the copy for each key, and returns the values.
async fn fill(cluster: &TestCluster, keys: usize) -> Vec<String> {
    let values: Vec<_> = (0..keys).map(|_| noise(cluster, 1000)).collect();
    for (key, value) in values.iter().enumerate() {
        cluster.any_node().put_meta(format!("key-{key}"), value).await.unwrap();
    }
    sleep(WINDOW).await;
    values
}

fn values(cluster: &TestCluster) -> Vec<String> {
    (0..).map_while(|key| cluster.any_node().get_meta(format!("key-{key}")).unwrap()).collect()
}

async fn metric(cluster: &TestCluster, name: &str) -> f64 {
    let (_, page) = HttpClient::of(cluster).send("GET /metrics", "").await;
    page.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_survivor_wins_over_the_copy_of_an_earlier_cluster() {
    for restores_record in [true, false] {
        drop(super::TRACES.take());
        let cluster = start(1, setup).await;
        cluster.node(0).start_child::<Job>("ended", ()).await.unwrap();
        cluster.node(0).cluster_config().set("limit", 1).await.unwrap();
        assert_eq!(draw(&cluster, "job").await, 1);
        sleep(WINDOW).await;
        let record = cluster.arbiter().record();
        let copy = cluster.arbiter().copy();

        cluster.stop(0).await;
        let voter = start_again(&cluster).await;
        let survivor = cluster.add_node().await;
        cluster.settle().await;
        cluster.node(voter).terminate_child("ended").await.unwrap();
        cluster.node(voter).cluster_config().set("limit", 2).await.unwrap();
        assert_eq!(draw(&cluster, "job").await, 2);
        sleep(2 * WINDOW).await;

        cluster.kill(voter).await;
        cluster.arbiter().set_copy(copy);
        if restores_record {
            cluster.arbiter().set_record(record);
        }
        replaced_within(&cluster, trace("job").fence, 3 * WINDOW).await;
        cluster.settle().await;
        assert_eq!(draw(&cluster, "job").await, 3);
        assert!(cluster.node(survivor).lookup("ended").unwrap().is_none());
        assert_eq!(cluster.node(survivor).cluster_config().get("limit").unwrap(), Some(2));
        assert_reason(&cluster, survivor, "arbiter_takeover", "copy was from 20");
        cluster.kill_all().await;
    }
}

#[tokio::test]
async fn after_a_restore_a_new_pod_waits_for_a_survivor_that_is_late() {
    let cluster = start(1, setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(WINDOW).await;
    let arbiter = cluster.arbiter();
    let record = arbiter.record();
    let copy = arbiter.copy();

    cluster.stop(0).await;
    let voter = start_again(&cluster).await;
    let survivor = cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 2);
    sleep(2 * WINDOW).await;

    arbiter.stop();
    cluster.kill(voter).await;
    sleep(WINDOW).await;
    arbiter.set_record(record);
    arbiter.set_copy(copy);

    // The new pod's wait for the record begins well before the survivor's.
    arbiter.heal();
    arbiter.cut_off(survivor);
    cluster.add_node().await;
    sleep(WINDOW / 2).await;
    arbiter.heal();

    replaced_within(&cluster, trace("job").fence, 3 * WINDOW).await;
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 3);
}

#[tokio::test]
async fn the_copy_of_a_later_cluster_wins_over_a_survivor() {
    let cluster = start(2, setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(WINDOW).await;
    let nodes = leader_first(&cluster, 2);
    cluster.arbiter().cut_off(nodes[1]);
    cluster.kill(nodes[0]).await;
    let bootstrapper = cluster.add_node().await;
    cluster.split(&nodes[1..]);

    replaced_within(&cluster, trace("job").fence, 4 * WINDOW).await;
    assert_eq!(cluster.node(bootstrapper).child::<Job>("job").draw().await.unwrap(), 2);
    sleep(WINDOW).await;
    cluster.kill(bootstrapper).await;
    cluster.heal();
    cluster.arbiter().heal();
    replaced_within(&cluster, trace("job").fence, 4 * WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 3);
}

#[tokio::test]
async fn the_last_copy_of_an_earlier_cluster_is_named_as_a_loss() {
    let cluster = start(1, setup).await;
    cluster.stop(0).await;
    let copy = cluster.arbiter().copy();
    cluster.stop(start_again(&cluster).await).await;

    cluster.arbiter().set_copy(copy);
    let pod = start_again(&cluster).await;
    assert_reason(&cluster, pod, "arbiter_takeover", "copy was from 20");
}

#[tokio::test]
async fn a_deleted_text_is_written_again_within_a_window() {
    for place in [0, 1] {
        drop(super::TRACES.take());
        let arbiter = Watched::default();
        let cluster = arbiter.start().await;
        let expected = fill(&cluster, 4).await;
        assert!(arbiter.places[place].record().is_some());

        arbiter.places[place].set_record(None);
        sleep(WINDOW).await;
        cluster.kill_all().await;
        start_again(&cluster).await;
        assert_eq!(values(&cluster), expected);
        cluster.kill_all().await;
    }
}

#[tokio::test]
async fn a_last_copy_that_fails_makes_the_stop_fail() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    sleep(WINDOW).await;
    assert!(metric(&cluster, "tumen_arbiter_copy_age_seconds").await < 2.0);

    arbiter.places[0].stop();
    sleep(2 * WINDOW).await;
    assert!(metric(&cluster, "tumen_arbiter_copy_age_seconds").await > 4.0);
    let node = cluster.node(0);
    cluster.stop(0).await;
    assert_fails(node.ended().await, "without storing the last copy");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn written_bytes_follow_the_changes() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    let mut expected = fill(&cluster, 50).await;
    let whole = metric(&cluster, "tumen_arbiter_copy_bytes").await;
    assert!((50_000.0..80_000.0).contains(&whole), "{whole}");
    arbiter.take_writes();

    for step in 0..50 {
        let key = step % expected.len();
        let at = cluster.random(900) as usize;
        expected[key].replace_range(at..at + step % 7, &noise(&cluster, 20));
        cluster.node(0).put_meta(format!("key-{key}"), &expected[key]).await.unwrap();
        sleep(SECOND).await;
    }
    let written: usize = arbiter.take_writes().iter().map(|write| write.len).sum();
    assert!(written < 50 * 1500, "{written}");

    sleep(SECOND).await;
    cluster.kill_all().await;
    start_again(&cluster).await;
    assert_eq!(values(&cluster), expected);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_crash_after_any_write_leaves_the_former_copy_or_the_next() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    let mut states = vec![fill(&cluster, 20).await];
    arbiter.take_writes();

    // Each change writes a part into a free place, between two writes of the head.
    let mut writes = Vec::new();
    for len in [1000, 1000, 15_000] {
        let mut next = states.last().unwrap().clone();
        next[0] = noise(&cluster, len);
        cluster.node(0).put_meta("key-0", &next[0]).await.unwrap();
        states.push(next);
        sleep(2 * SECOND).await;
        writes.extend(arbiter.take_writes());
    }
    assert_eq!(writes.iter().map(|write| write.place).collect::<Vec<_>>(), [0, 3, 0, 0, 2, 0, 0, 3, 0]);

    for (count, write) in (1..).zip(writes) {
        cluster.kill_all().await;
        for (place, text) in arbiter.places.iter().zip(write.texts) {
            place.set_record(text);
        }
        start_again(&cluster).await;
        assert!(values(&cluster) == states[count / 3], "after {count} writes");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn no_head_names_an_overwritten_part_while_two_pods_write() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    fill(&cluster, 4).await;

    // A new pod writes the copy for a window, alongside the leader.
    for _ in 0..3 {
        let pod = cluster.add_node().await;
        for _ in 0..25 {
            cluster.node(0).put_meta("key-0", &noise(&cluster, 1500)).await.unwrap();
            sleep(SECOND / 5).await;
        }
        cluster.stop(pod).await;
    }

    let mut links = 0;
    for Write { texts, .. } in arbiter.take_writes() {
        let header = texts[0].as_ref().unwrap().split(' ').nth(1).unwrap();
        for (place, id) in header.split(',').filter_map(|field| field.split_once(':')) {
            assert!(texts[place.parse::<usize>().unwrap()].as_ref().unwrap().contains(id), "{header}");
            links += 1;
        }
    }
    assert!(links > 20, "{links}");
}

#[tokio::test]
async fn a_store_that_rejects_parts_gets_the_whole_copy() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    let http = HttpClient::of(&cluster);
    fill(&cluster, 4).await;
    assert!(!arbiter.is_whole());

    arbiter.places[1..RECORD].iter().for_each(TestArbiter::stop);
    for _ in 0..4 {
        fill(&cluster, 4).await;
        assert!(arbiter.is_whole());
        assert_eq!(reason(&cluster, 0, "arbiter_copy_behind"), None);
    }
    assert_eq!(http.send("GET /cluster/arbiter", "").await.1, r#"{"parts_refused":"it is stopped"}"#);

    arbiter.places.iter().for_each(TestArbiter::heal);
    sleep(4 * WINDOW).await;
    assert!(!arbiter.is_whole());
    assert_eq!(http.send("GET /cluster/arbiter", "").await.1, r#"{"parts_refused":null}"#);
}

#[tokio::test]
async fn the_copy_is_whole_after_a_stop_and_soon_after_a_takeover() {
    let cluster = start(2, setup).await;
    let is_whole = || cluster.arbiter().copy().unwrap().starts_with(WHOLE);
    let expected = fill(&cluster, 4).await;
    assert!(!is_whole());

    let nodes = [cluster.node(0), cluster.node(1)];
    join_all((0..2).map(|pod| cluster.stop(pod))).await;
    assert!(is_whole());
    for node in nodes {
        node.ended().await.unwrap();
    }

    start_again(&cluster).await;
    assert_eq!(values(&cluster), expected);
    sleep(SECOND).await;
    assert!(is_whole());
    sleep(3 * WINDOW).await;
    assert!(!is_whole());
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_copy_is_erased_once_all_members_have_it_turned_off() {
    let cluster = start(1, setup).await;
    let expected = fill(&cluster, 4).await;
    cluster.deploy(|node| setup(node).arbiter_copy(false));
    cluster.add_node().await;
    sleep(3 * WINDOW).await;
    assert!(cluster.arbiter().copy().is_some());

    cluster.stop(0).await;
    sleep(2 * WINDOW).await;
    assert_eq!(cluster.arbiter().copy(), None);
    assert_eq!(values(&cluster), expected);

    cluster.stop(1).await;
    let pod = start_again(&cluster).await;
    assert_reason(&cluster, pod, "arbiter_takeover", "empty cluster");
}

#[tokio::test]
async fn a_part_that_fails_is_erased_later() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    fill(&cluster, 4).await;
    cluster.kill_all().await;

    let record = arbiter.at(RECORD);
    cluster.deploy(move |node| setup(node).own_arbiter(record.clone()).arbiter_copy(false));
    arbiter.places[1].stop();
    start_again(&cluster).await;
    sleep(2 * WINDOW).await;
    assert_eq!(arbiter.places[0].record().unwrap(), "");
    assert_ne!(arbiter.places[1].record().unwrap(), "");

    arbiter.places[1].heal();
    sleep(4 * WINDOW).await;
    assert_eq!(arbiter.places[1].record().unwrap(), "");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_former_copy_outlasts_the_next_cluster_and_can_be_restored() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    assert_eq!(draw(&cluster, "job").await, 1);
    let previous = fill(&cluster, 4).await;
    assert!(!arbiter.is_whole());
    arbiter.found_again(&cluster).await;
    assert!(values(&cluster).is_empty());

    // These changes would use all four places.
    let mut present = fill(&cluster, 20).await;
    for len in [1000, 1000, 15_000, 1000] {
        present[0] = noise(&cluster, len);
        cluster.any_node().put_meta("key-0", &present[0]).await.unwrap();
        sleep(2 * SECOND).await;
    }
    cluster.kill_all().await;
    let pod = start_again(&cluster).await;
    assert_eq!(values(&cluster), present);

    cluster.stop(pod).await;
    arbiter.places[0].set_record(arbiter.places[4].record());
    start_again(&cluster).await;
    assert_eq!(values(&cluster), previous);
    assert_eq!(draw(&cluster, "job").await, 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_former_copy_without_a_place_waits_for_the_operator() {
    let arbiter = Watched::default();
    let cluster = arbiter.start().await;
    sleep(WINDOW).await;
    cluster.kill_all().await;
    arbiter.places[0].set_record(Some("damaged".into()));
    for _ in 0..3 {
        arbiter.found_again(&cluster).await;
    }
    assert_eq!(arbiter.places[4].record().unwrap(), "tumen-copy=?|damaged");

    cluster.kill_all().await;
    let fourth = arbiter.places[0].record();
    let pod = arbiter.found_again(&cluster).await;
    assert_eq!(arbiter.places[0].record(), fourth);
    assert_reason(&cluster, pod, "arbiter_copy_behind", "not stored");

    for (place, status) in [("x", 400), ("0", 404), ("1", 404), ("5", 404), ("4", 204)] {
        let request = format!("DELETE /cluster/arbiter/former-copies/{place}");
        assert_eq!(http(&cluster, pod, &request, &[], "").await.0, status, "{place}");
    }
    sleep(2 * WINDOW).await;
    assert!(arbiter.places[4].record().unwrap().ends_with(&fourth.unwrap()));
    assert_eq!(reason(&cluster, pod, "arbiter_copy_behind"), None);
}

#[tokio::test(start_paused = true)]
async fn a_sealed_copy_survives_the_rotation_of_the_cookie_and_no_other_cookie_touches_it() {
    let store = Watched::default();
    let file = tempfile::NamedTempFile::new().unwrap();
    let use_cookies = |cookies: &str| std::fs::write(file.path(), cookies).unwrap();
    use_cookies("the-previous-cookie");
    let (record, path) = (store.at(RECORD), file.path().to_owned());
    let with_cookies = move |node| setup(node).own_arbiter(record.clone()).cookie_file(&path);
    let cluster = TestCluster::new(1).seed(1).fleet().start(with_cookies).await;
    let values = fill(&cluster, 8).await;
    sleep(3 * WINDOW).await;
    let texts = || store.places[..RECORD].iter().filter_map(TestArbiter::record).collect::<Vec<_>>();
    assert!(!store.is_whole() && texts().iter().all(|text| text.contains(" sealed:")));

    // Even a rotation without an overlap, and without a later change, leaves the copy readable.
    use_cookies("the-cookie-of-today");
    cluster.node(0).admin().reload_secrets().await.unwrap();
    sleep(2 * SECOND).await;
    cluster.kill_all().await;

    let sealed = texts();
    use_cookies("the-previous-cookie");
    let stranger = cluster.add_node().await;
    sleep(3 * WINDOW).await;
    assert!(format!("{:?}", cluster.node(stranger).health().reasons).to_lowercase().contains("cookie"));
    assert_eq!(texts(), sealed);
    cluster.kill_all().await;

    use_cookies("the-cookie-of-tomorrow\nthe-cookie-of-today");
    let pod = cluster.add_node().await;
    sleep(3 * WINDOW).await;
    assert_eq!(cluster.node(pod).get_meta::<String>("key-7").unwrap().as_ref(), values.last());
}
