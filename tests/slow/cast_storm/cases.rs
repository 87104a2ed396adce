//! Promises about casts that chance would rarely test: limits, leases, deadlines, round trips and fairness.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::application::{
    self, Act, CHILD, FUEL, MILLI, Metrics, Note, RUN_LEN_MAX, TICKS, Target, count_begun, take_begun, until,
};
use crate::SECOND;
use crate::http_client::HttpClient;

/// Number of one node's casts that may wait for one actor.
const LIMIT: usize = 16_384;
const HOUR: Duration = Duration::from_secs(3600);

/// The way from one node to one receiver.
struct Way {
    target: Target,
    host: usize,
    sender: usize,
    node: Node,
    key: String,
}

impl Way {
    async fn local(cluster: &TestCluster, target: Target) -> Self {
        Self::new(cluster, target, 0).await
    }

    async fn remote(cluster: &TestCluster, target: Target) -> Self {
        Self::new(cluster, target, 1).await
    }

    async fn new(cluster: &TestCluster, target: Target, distance: usize) -> Self {
        let key = application::key_of(&cluster.any_node(), 0);
        let host = match target {
            Target::Child => application::host_of_child(cluster).await,
            _ => cluster.primary_of(&key),
        };
        let sender = (host + distance) % 3;
        Self { target, host, sender, node: cluster.node(sender), key }
    }

    fn note(&self, number: usize, act: Act) -> Note {
        let is_idempotent = self.target == Target::Mixed;
        Note { sender: self.sender, number, act, is_idempotent, ..Note::default() }
    }

    fn cast(&self, number: usize, act: Act) -> Result<()> {
        self.target.cast(&self.node, &self.key, self.note(number, act))
    }

    async fn call(&self, number: usize, act: Act, within: Duration) -> Result<()> {
        self.target.call(&self.node, &self.key, self.note(number, act), within).await
    }

    /// Casts the note until it is rejected, and returns the number of accepted casts.
    fn fill(&self, note: &Note) -> usize {
        for accepted in 0..2 * LIMIT {
            if let Err(err) = self.target.cast(&self.node, &self.key, note.clone()) {
                assert_eq!(err.code(), "overloaded", "{:?}: {err}", self.target);
                return accepted;
            }
        }
        panic!("{:?} has no limit", self.target);
    }

    fn begun(&self) -> usize {
        count_begun(self.target, self.sender)
    }

    fn take_numbers(&self) -> Vec<usize> {
        take_begun(self.target, self.sender).iter().map(|it| it.number).collect()
    }
}

async fn metrics(cluster: &TestCluster, node: usize) -> Metrics {
    Metrics::read(&HttpClient::at(cluster, node)).await
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_local_sender_that_never_stops_is_rejected_at_the_limit() {
    send_without_end(0).await;
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_remote_sender_that_never_stops_is_rejected_at_the_limit() {
    send_without_end(1).await;
}

async fn send_without_end(distance: usize) {
    let cluster = &application::start(1).await;
    let send = async |target| {
        let way = Way::new(cluster, target, distance).await;
        let note = way.note(0, Act::Wait(MILLI));
        let mut accepted = way.fill(&note);
        assert_eq!(accepted, LIMIT, "{target:?}");

        // Capacity may be released only at the end of a run.
        for _ in 0..4 {
            sleep(SECOND * 3 / 4).await;
            accepted += way.fill(&note);
            let waiting = accepted - way.begun();
            assert!((LIMIT - 2 * RUN_LEN_MAX..=LIMIT).contains(&waiting), "{target:?}: {waiting}");

            // Casts to a worker wait on their sender's node, except for one run.
            let in_mailbox = metrics(cluster, way.host).await.waiting(target);
            let least = if target == Target::Child { waiting - 2 * RUN_LEN_MAX } else { 0 };
            assert!((least..=waiting).contains(&in_mailbox), "{target:?}: {in_mailbox} of {waiting}");
        }
        assert!(accepted > LIMIT, "{target:?} makes no room");
        assert_eq!(metrics(cluster, way.sender).await.dropped(target, ""), 0, "{target:?}");
    };
    join_all([Target::Plain, Target::Streaming, Target::Child].map(send)).await;
}

#[tokio::test]
async fn large_casts_are_rejected_at_32_mib() {
    let cluster = application::start(1).await;
    for (target, distance) in [(Target::Plain, 0), (Target::Streaming, 1), (Target::Child, 1)] {
        let way = Way::new(&cluster, target, distance).await;
        let note = Note { padding: "x".repeat(1 << 20), ..way.note(0, Act::Return) };
        let accepted = way.fill(&note);
        assert!((31..=32).contains(&accepted), "{target:?}: {accepted}");

        // They exceed the size of one request.
        until("all are handled", || way.begun() == accepted).await;
    }
}

#[tokio::test]
async fn no_handler_of_a_local_burst_begins_after_the_lease_has_ended() {
    let cluster = application::start(2).await;
    for target in [Target::Plain, Target::Child] {
        let way = Way::local(&cluster, target).await;
        let lease = way.node.admin().lease().unwrap().length;
        // No handler yields, so only a reading of the clock between two of them shows the end of the lease.
        (0..100).for_each(|number| way.cast(number, Act::Block(lease / 50)).unwrap());
        cluster.split(&[way.host]);
        let lease_end = Instant::now() + lease;

        sleep(3 * lease).await;
        let begun = take_begun(target, way.sender);
        assert!(!begun.is_empty(), "{target:?}");
        assert!(begun.iter().all(|it| it.at < lease_end), "{target:?}: {} have begun", begun.len());

        cluster.heal();
        cluster.settle().await;
        way.call(100, Act::Return, 30 * SECOND).await.unwrap();
        assert_eq!(way.take_numbers(), Vec::from_iter(begun.len()..=100), "{target:?}");
    }
}

#[tokio::test]
async fn local_calls_to_a_hanging_actor_end_at_their_own_deadlines() {
    let cluster = &application::start(3).await;
    let call = async |way: &Way, millis: u32| {
        let within = millis * MILLI;
        let begun = Instant::now();
        let reason = way.call(0, Act::Wait(HOUR), within).await.unwrap_err();
        let took = begun.elapsed();
        assert_eq!(reason.code(), "timeout", "{:?}: {reason}", way.target);
        assert!((within..within + 25 * MILLI).contains(&took), "{:?}: {took:?} for {within:?}", way.target);
    };
    let hang = async |target| {
        let way = Way::local(cluster, target).await;
        // A later call may have the earlier deadline, and one may begin while no other waits.
        join_all([8000, 3, 1000, 50, 1000, 5000].map(|millis| call(&way, millis))).await;
        sleep(SECOND / 2).await;
        call(&way, 20).await;
        assert_eq!(way.begun(), 1);
    };
    join_all([Target::Plain, Target::Child].map(hang)).await;
}

#[tokio::test]
async fn streamed_and_idempotent_casts_share_round_trips_and_others_do_not() {
    let cluster = application::start(4).await;
    let round_trip = 20 * MILLI;
    cluster.set_latency(round_trip / 2);
    let send = async |target, count| {
        let way = Way::remote(&cluster, target).await;
        let begun = Instant::now();
        (0..count).for_each(|number| way.cast(number, Act::Return).unwrap());
        way.call(count, Act::Return, 30 * SECOND).await.unwrap();
        assert_eq!(way.take_numbers(), Vec::from_iter(0..=count), "{target:?}");
        begun.elapsed()
    };

    for target in [Target::Streaming, Target::Mixed, Target::Child] {
        let took = send(target, 1000).await;
        assert!(took < 10 * round_trip, "{target:?}: {took:?}");
    }
    let took = send(Target::Plain, 20).await;
    assert!(took >= 20 * round_trip, "{took:?}");
}

#[derive(Default)]
struct Sum(u64);

#[tumen::worker("sum", stream_casts)]
impl Sum {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[derive(Default)]
struct Peak(u64);

#[tumen::worker("peak")]
impl Peak {
    #[idempotent]
    fn raise(&mut self, to: u64) -> u64 {
        self.0 = self.0.max(to);
        self.0
    }
}

#[tokio::test]
async fn the_attributes_make_casts_stream() {
    let cluster = TestCluster::new(2).seed(1).start(|node| node.register::<Sum>().register::<Peak>()).await;
    let node = cluster.node(1 - cluster.primary_of("k"));
    let sum = node.worker::<Sum>("k");
    let peak = node.worker::<Peak>("k");

    let begun = Instant::now();
    for number in 1..=200 {
        sum.cast().add(1).unwrap();
        peak.cast().raise(number).unwrap();
    }
    assert_eq!(sum.add(0).await.unwrap(), 200);
    assert_eq!(peak.raise(0).await.unwrap(), 200);
    // A round trip takes 2 ms.
    assert!(begun.elapsed() < 40 * MILLI, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_node_that_is_killed_within_a_run_costs_a_streaming_kind_that_run_and_an_idempotent_one_nothing() {
    const COUNT: usize = 2 * RUN_LEN_MAX;
    let cluster = application::start(5).await;
    let streaming = Way::remote(&cluster, Target::Streaming).await;
    let idempotent = Way::remote(&cluster, Target::Mixed).await;
    for number in 0..COUNT {
        let act = if number == 50 { Act::Wait(SECOND) } else { Act::Return };
        streaming.cast(number, act).unwrap();
        idempotent.cast(number, act).unwrap();
    }
    until("the runs have begun", || streaming.begun() > 50 && idempotent.begun() > 50).await;
    cluster.kill(streaming.host).await;

    streaming.call(COUNT, Act::Return, 30 * SECOND).await.unwrap();
    idempotent.call(COUNT, Act::Return, 30 * SECOND).await.unwrap();
    let metrics = metrics(&cluster, streaming.sender).await;

    let numbers = streaming.take_numbers();
    let missing = COUNT + 1 - numbers.len();
    let lost = metrics.lost(Target::Streaming);
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
    assert!(1 < missing && missing <= lost && lost <= RUN_LEN_MAX, "{missing} are missing, {lost} counted");

    let numbers = idempotent.take_numbers();
    assert!(numbers.ends_with(&Vec::from_iter(50..=COUNT)), "{numbers:?}");
    assert!(numbers.starts_with(&Vec::from_iter(0..50)), "{numbers:?}");
    assert_eq!(metrics.dropped(Target::Mixed, ""), 0);
}

#[tokio::test]
async fn timers_and_calls_of_other_nodes_get_their_turn_in_a_flood_of_local_casts() {
    let cluster = application::start(6).await;
    for target in [Target::Plain, Target::Child] {
        let local = Way::local(&cluster, target).await;
        let remote = Way::remote(&cluster, target).await;
        local.call(0, Act::SetTimer, SECOND).await.unwrap();

        // The mailbox is never empty, and no handler yields. The fuel would last for 1.5 s.
        FUEL.set(30_000);
        (0..100).for_each(|number| local.cast(number, Act::Feed).unwrap());
        until("the flood has begun", || local.begun() > 200).await;
        TICKS.set(0);
        remote.call(0, Act::Return, 5 * SECOND).await.unwrap();
        until("the timer fires", || TICKS.get() >= 3).await;
        assert!(FUEL.replace(0) > 0, "{target:?} has served others only after the flood");

        // The panic stops the timer, whose ticks would count for the next receiver.
        local.call(0, Act::Panic, 5 * SECOND).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_child_that_ends_within_a_burst_leaves_the_rest_to_its_next_instance() {
    let cluster = application::start(7).await;
    for distance in [0, 1] {
        for end in [Some(Act::Stop), Some(Act::Fail), Some(Act::Panic), None] {
            let way = Way::new(&cluster, Target::Child, distance).await;
            for number in 0..100 {
                // Without an end of its own, the child is moved during this handler.
                let act = if number == 40 { end.unwrap_or(Act::Wait(SECOND / 4)) } else { Act::Return };
                way.cast(number, act).unwrap();
            }
            if end.is_none() {
                way.node.admin().move_child(CHILD).await.unwrap();
            }
            way.call(100, Act::Return, 30 * SECOND).await.unwrap();

            let begun = take_begun(Target::Child, way.sender);
            let by_instance = begun.chunk_by(|one, next| one.instance == next.instance);
            let by_instance: Vec<Vec<_>> =
                by_instance.map(|it| it.iter().map(|it| it.number).collect()).collect();
            let expected = [Vec::from_iter(0..=40), Vec::from_iter(41..=100)];
            assert_eq!(by_instance, expected, "{end:?} at distance {distance}");
        }
    }

    let all = join_all((0..3).map(|node| metrics(&cluster, node))).await;
    assert_eq!(all.iter().map(|it| it.dropped(Target::Child, "")).sum::<usize>(), 2, "only the panics count");
}
