//! All messages that wait on a node count against one budget.

use std::cell::{Cell, RefCell};

use futures_util::future::join_all;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::time::sleep;
use tumen::Builder;
use tumen::names::HostedActor;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const BUDGET: usize = 32 << 20;
const LOAD_LEN: usize = 256 << 10;
/// Number of loads in three eighths of the budget.
const SHARE: usize = 48;

thread_local! {
    static IS_STALLED: Cell<bool> = const { Cell::new(true) };
    static TAKEN: RefCell<Vec<usize>> = RefCell::default();
}

/// The handler of a load with a number waits until [`release`].
#[derive(Serialize, Deserialize)]
struct Load(Option<usize>, String);

impl Message for Load {
    type Reply = ();
}

messages! {
    FillInbox -> usize;
}

fn load(number: usize) -> Load {
    Load(Some(number), "x".repeat(LOAD_LEN))
}

async fn take(Load(number, _): Load) -> Result<()> {
    while number.is_some() && IS_STALLED.get() {
        sleep(SECOND / 10).await;
    }
    TAKEN.with_borrow_mut(|taken| taken.extend(number));
    Ok(())
}

struct Sink;

impl Child for Sink {
    const KIND: &'static str = "sink";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<Load> for Sink {
    async fn receive(&mut self, load: Load, _: &mut ChildContext<Self>) -> Result<()> {
        take(load).await
    }
}

impl Receive<FillInbox> for Sink {
    async fn receive(&mut self, _: FillInbox, cx: &mut ChildContext<Self>) -> Result<usize> {
        let myself = cx.myself();
        Ok(fill(|load| myself.cast_message(load)))
    }
}

#[derive(Default)]
struct Drain;

impl Worker for Drain {
    const KIND: &'static str = "drain";
}

impl Handle<Load> for Drain {
    async fn handle(&mut self, load: Load, _: &mut Context<Self>) -> Result<()> {
        take(load).await
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bin;

#[tumen::entity("bin")]
impl Bin {
    async fn put(&mut self, load: Load) -> Result<()> {
        take(load).await
    }
}

struct Press;

impl ractor::Message for Load {}

impl Actor for Press {
    type Msg = Load;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Load>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Load>, load: Load, (): &mut ()) -> Result<(), ActorProcessingErr> {
        Ok(take(load).await?)
    }
}

async fn host(node: &Node) -> HostedActor<Load> {
    let (actor, _) = Actor::spawn(None, Press, ()).await.unwrap();
    node.host(&actor, |load, _| load)
}

async fn start() -> TestCluster {
    let setup = |node: Builder| {
        node.partitions(1)
            .memory_limit(8 * BUDGET as u64)
            .child::<Sink>(|child| child.receives::<Load>().receives::<FillInbox>())
            .worker::<Drain>(|worker| worker.handles::<Load>())
            .register::<Bin>()
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    cluster.node(0).start_child::<Sink>("sink", ()).await.unwrap();
    sleep(SECOND).await;
    cluster
}

fn place_of_sink(cluster: &TestCluster) -> usize {
    let child = cluster.node(0).which_children("sink", 1).unwrap().pop().unwrap();
    cluster.number_of(&child.stage.holder().unwrap().node.node)
}

/// Returns the number of casts before the first rejection.
fn fill(cast: impl Fn(Load) -> Result<()>) -> usize {
    let accepted = (0..4 * SHARE).take_while(|number| cast(load(*number)).is_ok()).count();
    assert_fails(cast(load(accepted)), "overloaded");
    accepted
}

async fn queued(cluster: &TestCluster, number: usize) -> usize {
    let (_, page) = http(cluster, number, "GET /metrics", &[], "").await;
    page.lines().find_map(|line| line.strip_prefix("tumen_queued_bytes ")).unwrap().parse().unwrap()
}

/// Lets the handlers run, checks that the whole budget is free again, and returns the numbers of the handled loads.
async fn release(cluster: &TestCluster) -> Vec<usize> {
    IS_STALLED.set(false);
    sleep(3 * SECOND).await;
    for number in 0..3 {
        assert_eq!(queued(cluster, number).await, 0);
    }
    IS_STALLED.set(true);
    TAKEN.take()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn each_receiver_of_casts_gets_a_share_on_each_way() {
    let cluster = start().await;
    let press = host(&cluster.node(0)).await;

    for node in (0..3).map(|number| cluster.node(number)) {
        let ways: [&dyn Fn(Load) -> Result<()>; 3] =
            [&|load| node.cast_name("sink", load), &|load| node.cast("key", load), &|load| {
                press.remote().cast(&node, load)
            }];
        for cast in ways {
            assert_eq!(fill(cast), SHARE);
            assert_eq!(release(&cluster).await, Vec::from_iter(0..SHARE));
        }
    }

    assert_eq!(cluster.node(0).call_name("sink", FillInbox).await.unwrap(), SHARE);
    assert_eq!(release(&cluster).await, Vec::from_iter(0..SHARE));
}

#[tokio::test]
async fn calls_are_rejected_and_the_neighbour_of_a_slow_entity_is_served() {
    let cluster = start().await;
    let nodes = [0, 1, 2].map(|number| cluster.node(number));

    for receiver in ["child", "worker", "entity"] {
        let call = async |number: usize| {
            sleep(number as u32 * SECOND / 100).await;
            let node = &nodes[number % 3];
            match receiver {
                "child" => node.call_name("sink", load(number)).await,
                "worker" => node.call("key", load(number)).await,
                _ => node.entity::<Bin>("slow").put(load(number)).await,
            }
        };
        let meanwhile = async {
            sleep(SECOND).await;
            nodes[0].entity::<Bin>("quick").put(Load(None, "x".repeat(LOAD_LEN))).await.unwrap();
            release(&cluster).await
        };
        let (mut replies, taken) = tokio::join!(join_all((0..SHARE + 10).map(call)), meanwhile);

        // The first call has left the queue for its handler. Every third comes from the receiver's node, and counts as
        // outgoing too.
        assert_eq!(taken.len(), SHARE * 6 / 7 + 1, "{receiver}");
        replies.drain(taken.len()..).for_each(|reply| assert_fails(reply, "overloaded"));
        assert!(replies.iter().all(Result::is_ok), "{receiver}");
    }
}

#[tokio::test]
async fn a_full_mailbox_leaves_capacity_for_others_and_its_casts_follow_a_move() {
    let cluster = start().await;
    let node = cluster.node(place_of_sink(&cluster));
    assert_eq!(fill(|load| node.cast_name("sink", load)), SHARE);
    node.cast_name("sink", Load(Some(SHARE), String::new())).unwrap();
    node.cast("key", Load(None, "x".repeat((8 << 20) - 64))).unwrap();

    let send_more = async {
        for number in SHARE + 1..3 * SHARE {
            node.cast_name_within("sink", load(number), 10 * SECOND).await.unwrap();
        }
    };
    let release_later = async {
        sleep(SECOND / 2).await;
        release(&cluster).await
    };
    let (moved, (), taken) = tokio::join!(node.admin().move_child("sink"), send_more, release_later);
    moved.unwrap();
    assert_eq!(taken, Vec::from_iter(0..3 * SHARE));
}

#[tokio::test]
async fn a_receiver_limits_all_its_senders_together_and_loses_nothing() {
    let cluster = start().await;
    for sender in 0..3 {
        for nth in 0..SHARE {
            cluster.node(sender).cast_name("sink", load(sender * SHARE + nth)).unwrap();
        }
    }
    sleep(SECOND).await;
    assert!(queued(&cluster, place_of_sink(&cluster)).await < BUDGET / 2);

    let mut taken = release(&cluster).await;
    taken.sort_by_key(|number| number / SHARE);
    assert_eq!(taken, Vec::from_iter(0..3 * SHARE));
}

#[tokio::test]
async fn two_nodes_that_are_full_of_casts_for_each_other_continue() {
    let cluster = start().await;
    let mut ways = Vec::new();
    for nth in 0..100 {
        ways.push((cluster.node(nth % 2), host(&cluster.node(1 - nth % 2)).await));
    }
    let accepted: usize = ways.iter().map(|(node, to)| fill(|load| to.remote().cast(node, load))).sum();
    assert_eq!(accepted, 2 * BUDGET / LOAD_LEN);

    // Small calls and the name directories don't count against the budget.
    cluster.node(0).entity::<Bin>("quick").put(Load(None, String::new())).await.unwrap();
    ways[0].1.register("press", "x".repeat(10_000)).await.unwrap();
    assert_eq!(release(&cluster).await.len(), accepted);
}

#[tokio::test]
async fn many_slow_receivers_leave_capacity_for_an_idle_one() {
    let cluster = start().await;
    let node = cluster.node(0);
    let mut slow = Vec::new();
    for _ in 0..700 {
        slow.push(host(&cluster.node(1)).await);
    }

    let mut refused = 0;
    for press in &slow {
        let cast = |number| press.remote().cast(&node, Load(Some(number), "x".repeat(16_000)));
        refused += (0..4).filter(|number| cast(*number).is_err()).count();
    }
    assert!(refused > 0);
    assert!(queued(&cluster, 0).await >= BUDGET);

    let idle = host(&cluster.node(2)).await;
    let light = || Load(None, "x".repeat(6000));
    idle.remote().cast(&node, light()).unwrap();
    node.cast_name("sink", light()).unwrap();
    node.cast("key", light()).unwrap();
    node.entity::<Bin>("quick").put(light()).await.unwrap();
    release(&cluster).await;
}

#[tokio::test]
async fn the_loss_of_a_receiver_frees_its_room() {
    let cluster = start().await;
    let press = host(&cluster.node(1)).await;
    fill(|load| press.remote().cast(&cluster.node(0), load));
    assert!(queued(&cluster, 0).await >= SHARE * LOAD_LEN);

    cluster.crash(1).await;
    cluster.advance(20 * SECOND).await;
    assert_eq!(queued(&cluster, 0).await, 0);
}
