//! Children and singletons whose code fails, hangs or is slow.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tumen::names::{ChildSpec, Restart};
use tumen::prelude::*;
use tumen::supervision::{ActorId, Supervision};
use tumen::testing::TestCluster;
use tumen::{Builder, NodeName};

use crate::{SECOND, assert_fails};

/// What the children depend on, and what they did.
#[derive(Default)]
struct Outside {
    is_down: bool,
    unreachable_from: Vec<NodeName>,
    starts: Vec<Instant>,
    /// The fence of each step of a handler.
    steps: Vec<u64>,
    stops: usize,
}

thread_local! {
    static OUTSIDE: RefCell<Outside> = RefCell::default();
}

fn outside<T>(act: impl FnOnce(&mut Outside) -> T) -> T {
    OUTSIDE.with_borrow_mut(act)
}

/// Counts its finished messages, and hands the count over.
struct Job<const IS_TUNED: bool>(u8);
type Plain = Job<false>;
type Tuned = Job<true>;

messages! {
    Work(u32) -> u8;
    UntilStop -> ();
    Crash -> ();
}

impl<const IS_TUNED: bool> Child for Job<IS_TUNED> {
    const KIND: &'static str = if IS_TUNED { "tuned" } else { "plain" };
    const SUPERVISION: Supervision = match IS_TUNED {
        true => Supervision::new()
            .pauses(Duration::from_secs(20), Duration::from_secs(20))
            .stop_within(SECOND)
            .restart_after(Duration::from_secs(3)),
        false => Supervision::new(),
    };
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        outside(|it| it.starts.push(Instant::now()));
        if outside(|it| it.is_down || it.unreachable_from.contains(cx.node())) {
            return Err(Error::rejected("the database is away"));
        }
        Ok(Self(cx.handed().map_or(0, |bytes| bytes[0])))
    }

    async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
        Some(vec![self.0].into())
    }

    async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
        outside(|it| it.stops += 1);
    }
}

impl<const IS_TUNED: bool> Receive<Work> for Job<IS_TUNED> {
    async fn receive(&mut self, Work(seconds): Work, cx: &mut ChildContext<Self>) -> Result<u8> {
        for _ in 0..10 * seconds {
            outside(|it| it.steps.push(cx.fence().0));
            sleep(SECOND / 10).await;
        }
        self.0 += 1;
        Ok(self.0)
    }
}

impl Receive<UntilStop> for Plain {
    async fn receive(&mut self, _: UntilStop, cx: &mut ChildContext<Self>) -> Result<()> {
        outside(|it| it.steps.push(cx.fence().0));
        cx.stopping().await;
        self.0 += u8::from(cx.is_stopping());
        Ok(())
    }
}

impl Receive<Crash> for Plain {
    async fn receive(&mut self, _: Crash, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.fail("the connection broke");
        Ok(())
    }
}

fn setup(node: Builder) -> Builder {
    node.partitions(4)
        .child::<Plain>(|c| c.receives::<Work>().receives::<UntilStop>().receives::<Crash>())
        .child::<Tuned>(|c| c.receives::<Work>())
}

fn health(node: &Node) -> String {
    node.health().reasons.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

async fn until(node: &Node, what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + 60 * SECOND;
    while !holds() {
        assert!(
            Instant::now() < deadline,
            "not seen: {what}\n{}\n{:?}",
            health(node),
            node.which_children("", 3)
        );
        sleep(SECOND / 50).await;
    }
}

async fn until_reported(node: &Node, text: &str) {
    until(node, text, || health(node).contains(text)).await;
}

async fn start_jobs(node: &Node, count: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|nth| format!("job-{nth}")).collect();
    for name in &names {
        node.start_child::<Plain>(name, ()).await.unwrap();
    }
    names
}

fn host_of(cluster: &TestCluster, node: &Node, name: &str) -> usize {
    cluster.number_of(&node.lookup(name).unwrap().node.node)
}

/// Sends a message, and waits until its handler runs.
async fn begin(node: &Node, name: &str, message: impl Message) {
    outside(|it| it.steps.clear());
    node.cast_name(name, message).unwrap();
    until(node, "the handler runs", || outside(|it| !it.steps.is_empty())).await;
}

async fn until_replaced(node: &Node, name: &str, cause: impl Future<Output = ()>) {
    let fence = node.lookup(name).unwrap().fence;
    cause.await;
    until(node, "the next instance", || node.lookup(name).is_some_and(|it| it.fence > fence)).await;
}

async fn move_away(node: &Node, name: &str) {
    until_replaced(node, name, async { node.admin().move_child(name).await.unwrap() }).await;
}

async fn count(node: &Node, name: &str) -> u8 {
    node.call_name(name, Work(0)).await.unwrap()
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn children_outlast_an_outage_of_minutes_in_which_a_node_stops() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    let names = start_jobs(&node, 10).await;
    outside(|it| it.is_down = true);
    for name in &names {
        node.call_name(name, Crash).await.unwrap();
    }
    until_reported(&node, "the database is away").await;
    cluster.stop(1).await;
    sleep(20 * SECOND).await;
    outside(|it| it.starts.clear());
    sleep(100 * SECOND).await;
    let starts = outside(|it| it.starts.len());
    assert!((210..400).contains(&starts), "{starts} starts with pauses of 2.5 to 5 s");
    assert!(health(&node).contains("the database is away"), "{}", health(&node));
    node.terminate_child(&names[0]).await.unwrap();
    outside(|it| it.is_down = false);
    until(&node, "all run", || node.count_children().running == 9).await;
    until(&node, "no trouble", || node.admin().troubled_actors().is_empty()).await;
    assert_eq!(node.count_children().children, 9);
}

#[tokio::test]
async fn a_limit_holds_and_a_given_up_child_is_reported_until_someone_acts() {
    let cluster = TestCluster::new(3).seed(2).disks().start(setup).await;
    let node = cluster.node(0);
    let limited = || ChildSpec::new().restarts_max(ChildSpec::RESTARTS_MAX).window(ChildSpec::WINDOW);
    let names = ["dismissed", "restarted", "started"];
    for name in names {
        node.start_child_with::<Plain>(name, (), limited()).await.unwrap();
    }
    outside(|it| it.is_down = true);
    for name in names {
        node.call_name(name, Crash).await.unwrap();
    }
    until(&node, "all are given up", || node.count_children().children == 0).await;
    assert_eq!(outside(|it| it.starts.len()), 3 * 6);
    outside(|it| it.is_down = false);
    cluster.rolling_restart().await;
    let node = cluster.node(0);
    until(&node, "three reports", || node.admin().troubled_actors().len() == 3).await;
    until_reported(&node, "after 5 restarts within 30s").await;

    node.terminate_child("dismissed").await.unwrap();
    node.admin().restart_actor(ActorId::child("restarted")).await.unwrap();
    node.start_child_with::<Plain>("started", (), limited()).await.unwrap();
    until(&node, "two run", || node.count_children().running == 2).await;
    // A record that was left would be reported again once its name is free.
    node.terminate_child("started").await.unwrap();
    sleep(3 * SECOND).await;
    until(&node, "healthy", || health(&node).is_empty()).await;

    // Earlier versions stored this limit like no limit. Their programs repeat the start after an upgrade.
    node.start_child::<Plain>("older", ()).await.unwrap();
    node.start_child_with::<Plain>("older", (), limited()).await.unwrap();
    assert_fails(node.start_child_with::<Plain>("older", (), limited().restarts_max(4)).await, "already");
}

#[tokio::test]
async fn a_singleton_whose_first_start_fails_is_reported_and_runs_later() {
    outside(|it| it.is_down = true);
    let cluster = TestCluster::new(2).seed(3).start(setup).await;
    cluster.deploy(|node| setup(node).singleton::<Plain>("billing", ()));
    cluster.add_node().await;
    let node = cluster.node(0);
    until_reported(&node, "billing").await;
    sleep(10 * SECOND).await;
    assert!(health(&node).contains("the database is away"), "{}", health(&node));
    assert_fails(node.start_child::<Plain>("awaited", ()).await, "the database is away");
    assert_eq!(node.count_children().children, 1);
    outside(|it| it.is_down = false);
    until(&node, "it runs", || node.lookup("billing").is_some() && health(&node).is_empty()).await;
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_drain_during_an_outage_waits_for_the_children_and_says_why() {
    let cluster = TestCluster::new(3).seed(4).start(setup).await;
    let node = cluster.node(0);
    let names = start_jobs(&node, 12).await;
    for name in &names {
        assert_eq!(count(&node, name).await, 1);
    }
    let drained = cluster.node(1).name().clone();
    let own = names.iter().filter(|name| host_of(&cluster, &node, name) == 1).count();
    outside(|it| it.is_down = true);
    assert!(
        tokio::time::timeout(20 * SECOND, node.admin().drain_node(drained.clone(), false)).await.is_err()
    );
    let progress = node.admin().drain_progress(&drained).await.unwrap();
    assert!(!progress.is_done() && progress.children as usize == own, "{progress:?}");
    assert!(progress.waits_for[0].contains("the database is away"), "{progress:?}");
    outside(|it| it.is_down = false);
    node.admin().drain_node(drained, false).await.unwrap();
    for name in &names {
        assert_ne!(host_of(&cluster, &node, name), 1);
        assert_eq!(count(&node, name).await, 2, "failed starts keep the handed bytes");
    }
}

#[tokio::test]
async fn children_find_the_only_node_on_which_they_start() {
    let cluster = TestCluster::new(4).seed(5).start(setup).await;
    let node = cluster.node(0);
    let allow_only = |good: usize| {
        let others = (0..4).filter(|it| *it != good).map(|it| cluster.node(it).name().clone());
        outside(|it| it.unreachable_from = others.collect());
    };
    allow_only(2);
    let names = start_jobs(&node, 8).await;
    allow_only(3);
    for name in &names {
        assert_eq!(host_of(&cluster, &node, name), 2);
        until_replaced(&node, name, async { node.call_name(name, Crash).await.unwrap() }).await;
        assert_eq!(host_of(&cluster, &node, name), 3);
    }
}

#[tokio::test]
async fn a_stuck_handler_is_reported_and_an_operator_restarts_its_child_whatever_the_limit() {
    let cluster = TestCluster::new(3).seed(6).start(setup).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Temporary).restarts_max(0);
    node.start_child_with::<Plain>("job", (), spec).await.unwrap();
    begin(&node, "job", UntilStop).await;
    until_reported(&node, "UntilStop").await;
    // The second restart finds an idle child, whose hook runs.
    for stops in [0, 1] {
        let restart = async { assert!(node.admin().restart_actor(ActorId::child("job")).await.is_ok()) };
        until_replaced(&node, "job", restart).await;
        assert_eq!(count(&node, "job").await, 1);
        assert_eq!(outside(|it| it.stops), stops);
    }
    until(&node, "healthy", || health(&node).is_empty()).await;
}

#[tokio::test]
async fn a_handler_never_runs_beside_its_successor() {
    for is_frozen in [true, false] {
        let cluster = TestCluster::new(3).seed(7).start(setup).await;
        cluster.node(0).start_singleton::<Plain>("job", ()).await.unwrap();
        let host = host_of(&cluster, &cluster.node(0), "job");
        let node = cluster.node((host + 1) % 3);
        until(&node, "it is known", || node.lookup("job").is_some()).await;
        begin(&node, "job", Work(600)).await;
        let fault = async { if is_frozen { cluster.freeze(host) } else { cluster.split(&[host]) } };
        until_replaced(&node, "job", fault).await;
        outside(|it| it.steps.clear());
        sleep(SECOND).await;
        cluster.heal();
        cluster.settle().await;
        sleep(3 * SECOND).await;
        assert_eq!(outside(|it| it.steps.len()), 0, "frozen: {is_frozen}");
        assert_eq!(count(&node, "job").await, 1);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_slow_handler_finishes_and_its_state_is_handed_over() {
    for how in ["stop", "drain", "leave"] {
        let cluster = TestCluster::new(4).seed(8).start(setup).await;
        let first = cluster.node(0);
        first.start_child::<Plain>("job", ()).await.unwrap();
        count(&first, "job").await;
        move_away(&first, "job").await;
        first.await_visible("job").await.unwrap();
        let host = host_of(&cluster, &first, "job");
        let node = cluster.node((host + 1) % 4);
        begin(&node, "job", Work(6)).await;
        if how == "stop" {
            cluster.stop(host).await;
        } else {
            node.admin().drain_node(cluster.node(host).name().clone(), how == "leave").await.unwrap();
        }
        assert_eq!(count(&node, "job").await, 3, "{how}");
        assert_eq!(outside(|it| std::mem::take(&mut it.stops)), 2, "{how}");
    }
}

#[tokio::test]
async fn the_bytes_of_an_earlier_move_are_never_handed_on() {
    let cluster = TestCluster::new(3).seed(9).start(setup).await;
    let node = cluster.node(0);
    node.start_child::<Plain>("job", ()).await.unwrap();
    begin(&node, "job", UntilStop).await;
    move_away(&node, "job").await;
    assert_eq!(count(&node, "job").await, 2, "the handler saw the signal");
    until_replaced(&node, "job", async { node.call_name("job", Crash).await.unwrap() }).await;
    assert_eq!(count(&node, "job").await, 1, "after a failure");

    move_away(&node, "job").await;
    begin(&node, "job", Work(600)).await;
    move_away(&node, "job").await;
    assert_eq!(count(&node, "job").await, 1, "after a kill");

    move_away(&node, "job").await;
    node.await_visible("job").await.unwrap();
    let host = host_of(&cluster, &node, "job");
    let node = cluster.node((host + 1) % 3);
    until_replaced(&node, "job", cluster.crash(host)).await;
    assert_eq!(count(&node, "job").await, 1, "after a crash of its node");
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_kind_that_only_a_node_of_weight_0_has_runs_there_under_its_own_policy() {
    let cluster = TestCluster::new(3).seed(10).start(|node| node.partitions(4).child::<Plain>(|c| c)).await;
    cluster.deploy(|node| setup(node).set("weight", "0").singleton::<Tuned>("pinned", ()));
    let special = cluster.add_node().await;
    let node = cluster.node(0);
    until(&node, "it runs", || node.lookup("pinned").is_some()).await;
    assert_eq!(host_of(&cluster, &node, "pinned"), special);
    for name in start_jobs(&node, 12).await {
        assert_ne!(host_of(&cluster, &node, &name), special);
    }

    let begun = Instant::now();
    let overrun = async { assert_fails(node.call_name("pinned", Work(600)).await, "within 3s") };
    until_replaced(&node, "pinned", overrun).await;
    assert!((13..24).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());

    let drained = cluster.node(special).name().clone();
    node.admin().drain_node(drained.clone(), false).await.unwrap();
    assert_eq!(node.admin().drain_progress(&drained).await.unwrap().children_staying, 1);

    begin(&node, "pinned", Work(600)).await;
    cluster.stop(special).await;
    assert!(outside(|it| it.steps.len()) < 25, "its stop time is 1 s");
    until_reported(&node, "no member with a factory for tuned").await;
    cluster.restart(special).await;
    until(&node, "it runs again", || node.lookup("pinned").is_some() && health(&node).is_empty()).await;
}
