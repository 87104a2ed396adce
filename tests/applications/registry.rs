//! Workers by `<partition, epoch, id>`, get-or-start of children, and the user's own ractor actors.

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::TopicEvent;
use tumen::cluster::{ClusterEvent, EventKind};
use tumen::names::HostedActor;
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

struct Numbered(u64);

messages! {
    Number -> u64;
    Versions -> Vec<u64>;
}

impl Child for Numbered {
    const KIND: &'static str = "numbered";
    type Args = u64;

    async fn start(number: u64, _: &mut ChildContext<Self>) -> Result<Self> {
        sleep(SECOND / 10).await;
        Ok(Self(number))
    }
}

impl Receive<Number> for Numbered {
    async fn receive(&mut self, _: Number, _: &mut ChildContext<Self>) -> Result<u64> {
        Ok(self.0)
    }
}

enum Own {
    Number(RpcReplyPort<u64>),
    Versions(RpcReplyPort<Vec<u64>>),
    Snapshot(AssignmentsUpdated),
}

impl ractor::Message for Own {}

impl Actor for Numbered {
    type Msg = Own;
    type State = Vec<u64>;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Own>, (): ()) -> Result<Vec<u64>, ActorProcessingErr> {
        Ok(Vec::new())
    }

    async fn handle(
        &self,
        _: ActorRef<Own>,
        message: Own,
        versions: &mut Vec<u64>,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Own::Number(reply) => reply.send(self.0)?,
            Own::Versions(reply) => reply.send(versions.clone())?,
            Own::Snapshot(update) => versions.push(update.snapshot.version.0),
        }
        Ok(())
    }
}

fn setup(node: tumen::Builder) -> tumen::Builder {
    node.kv().child::<Numbered>(|c| c.receives::<Number>())
}

async fn register(node: &Node, number: u64) -> Result<ActorRef<Own>> {
    let (actor, _) = Actor::spawn(None, Numbered(number), ()).await.unwrap();
    let hosted = node.host(&actor, |Number, reply| Own::Number(reply));
    hosted.also(&actor, |Versions, reply| Own::Versions(reply)).register("own", "").await?;
    Ok(actor)
}

#[tokio::test]
async fn a_worker_is_found_from_every_node_under_its_present_epoch_only() {
    let cluster = TestCluster::new(3).seed(8).start(setup).await;
    let before = cluster.node(0).partition_for_key("a").unwrap();
    let lookup = async |node: Node, epoch, id| {
        node.admin().lookup_worker(before.id, epoch, id).await.unwrap().map(|it| it.node.node)
    };
    for number in 0..3 {
        assert_eq!(lookup(cluster.node(number), before.epoch, "kv").await, before.primary_node);
    }
    assert_eq!(lookup(cluster.node(0), before.epoch, "other").await, None);
    cluster.crash(cluster.primary_of("a")).await;
    cluster.settle().await;
    let after = cluster.any_node().partition_for_key("a").unwrap();
    assert_eq!(lookup(cluster.any_node(), before.epoch, "kv").await, None);
    assert_eq!(lookup(cluster.any_node(), after.epoch, "kv").await, after.primary_node);
}

#[tokio::test]
async fn concurrent_get_or_starts_with_different_arguments_get_one_child() {
    let cluster = TestCluster::new(3).seed(9).start(setup).await;
    let get = async |n: u64| {
        let node = cluster.node(n as usize % 3);
        node.get_or_start_child::<Numbered>("one", n).await.unwrap().call(&node, Number).await.unwrap()
    };
    assert_eq!(join_all((0..12).map(get)).await, [get(99).await; 12]);
    register(&cluster.node(0), 1).await.unwrap();
    assert_fails(cluster.node(1).get_or_start_child::<Numbered>("own", 1).await, "already");
}

#[tokio::test]
async fn a_repeated_claim_keeps_its_token_and_replaces_its_value() {
    let cluster = TestCluster::new(1).seed(9).start(setup).await;
    let (actor, _) = Actor::spawn(None, Numbered(1), ()).await.unwrap();
    let hosted = cluster.node(0).host(&actor, |Number, reply| Own::Number(reply));

    let token = hosted.register("own", "first").await.unwrap();
    assert_eq!(hosted.register("own", "second").await.unwrap(), token);
    assert_eq!(cluster.node(0).lookup("own").unwrap().unwrap().value, "second");
}

#[tokio::test]
async fn a_singleton_keeps_its_arguments_through_a_pause_in_an_unfinished_deploy() {
    let version = |number| move |node| setup(node).singleton::<Numbered>("one", number);
    let cluster = TestCluster::new(3).seed(10).start(version(1)).await;
    cluster.deploy(version(2));
    cluster.restart(0).await;
    cluster.settle().await;
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).call_name("one", Number).await.unwrap(), 1);
    cluster.node(0).terminate_child("one").await.unwrap();
    sleep(2 * SECOND).await;
    assert_fails(cluster.node(0).call_name("one", Number).await, "nothing is registered");
    cluster.node(0).admin().resume_singleton("one").await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).call_name("one", Number).await.unwrap(), 1);
}

#[tokio::test]
async fn a_restarted_actor_takes_its_name_at_once_and_follows_the_snapshots() {
    let cluster = TestCluster::new(3).seed(11).start(setup).await;
    let node = cluster.node(0);
    let mut actor = register(&node, 0).await.unwrap();
    assert_fails(register(&node, 1).await, "already");
    for number in 1..20 {
        actor.kill_and_wait(None).await.unwrap();
        actor = register(&node, number).await.unwrap();
        assert_eq!(node.call_name("own", Number).await.unwrap(), number);
    }
    let first = node.admin().current_epoch().0;
    node.subscribe_actor(&actor, Own::Snapshot);
    let added = cluster.add_node().await;
    cluster.settle().await;
    let versions = cluster.node(added).call_name("own", Versions).await.unwrap();
    assert!(
        versions.len() > 1 && versions.iter().copied().eq(first..first + versions.len() as u64),
        "{versions:?}"
    );
}

#[tokio::test]
async fn a_node_without_a_majority_reports_the_others_as_down() {
    let cluster = TestCluster::new(3).seed(12).start(setup).await;
    let mut events = cluster.node(0).subscribe::<ClusterEvent>();
    let mut down = Vec::new();
    cluster.split(&[0]);
    while let Ok(Some(event)) = timeout(4 * SECOND, events.next()).await {
        if let EventKind::NodeDown { node, .. } = event.kind {
            down.push(cluster.number_of(&node.node));
        }
    }
    down.sort_unstable();
    assert_eq!(down, [1, 2]);
}

async fn host(node: &Node, number: u64) -> HostedActor<Number> {
    let (actor, _) = Actor::spawn(None, Numbered(number), ()).await.unwrap();
    node.host(&actor, |Number, reply| Own::Number(reply))
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_returning_node_claims_its_free_names_and_reports_taken_ones() {
    let faults: [fn(&TestCluster, usize); 2] = [TestCluster::freeze, |cluster, away| cluster.split(&[away])];
    for (nodes, away) in [(3, 0), (4, 3)] {
        let cluster = TestCluster::new(nodes).seed(3).start(|node| setup(node).partitions(2)).await;
        let other = cluster.node(1);
        let hosted = host(&cluster.node(away), 7).await;
        let mut lost = hosted.lost_names().unwrap();
        let free: Vec<_> = (0..20).map(|nth| format!("free-{nth}")).collect();
        for name in &free {
            hosted.register(name, "first").await.unwrap();
            hosted.update(name, "second").await.unwrap();
        }

        for fault in faults {
            hosted.register("taken", "").await.unwrap();
            hosted.register("released", "").await.unwrap();
            fault(&cluster, away);
            // The simulated network also holds back the timeouts of a frozen node's requests.
            drop(timeout(SECOND, hosted.unregister("released")).await);
            sleep(8 * SECOND).await;
            assert!(other.lookup("free-0").unwrap().is_none());
            let rival = host(&other, 8).await;
            rival.register("taken", "").await.unwrap();

            cluster.heal();
            cluster.settle().await;
            sleep(SECOND).await;
            for name in &free {
                assert_eq!(other.call_name(name, Number).await.unwrap(), 7);
                assert_eq!(other.lookup(name).unwrap().unwrap().value, "second");
            }
            assert_eq!(lost.try_recv().unwrap().name.to_string(), "taken");
            assert!(lost.is_empty());
            assert_eq!(hosted.names().len(), free.len());
            assert!(other.lookup("released").unwrap().is_none());
            assert_eq!(cluster.node(away).call_name("taken", Number).await.unwrap(), 8);
            rival.unregister("taken").await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_returning_node_keeps_its_groups_topics_and_monitors() {
    let cluster = TestCluster::new(3).seed(3).start(|node| setup(node).partitions(2)).await;
    let other = cluster.node(0);
    let away = cluster.node(2);
    let hosted = host(&away, 7).await;
    away.group::<Number>("room").unwrap().join(&hosted).unwrap();
    away.topic::<u64>("state").unwrap().publish_retained(&1).await.unwrap();
    let _news = away.topic::<u64>("news").unwrap().subscribe();
    let watched = host(&other, 8).await;
    for name in ["ends-meanwhile", "ends-later"] {
        watched.register(name, "").await.unwrap();
    }
    sleep(SECOND).await;
    let mut meanwhile = away.monitor("ends-meanwhile").unwrap();
    let mut later = away.monitor("ends-later").unwrap();

    cluster.freeze(2);
    sleep(30 * SECOND).await;
    let room = other.group::<Number>("room").unwrap();
    assert!(room.members().is_empty());
    watched.unregister("ends-meanwhile").await.unwrap();
    cluster.heal();
    cluster.settle().await;
    sleep(SECOND).await;

    assert_eq!(room.members()[0].call(&other, Number).await.unwrap(), 7);
    assert_eq!(other.topic::<u64>("news").unwrap().publish_confirmed(&2, SECOND).await.unwrap().remote, 1);
    let retained = timeout(SECOND, other.topic::<u64>("state").unwrap().subscribe().next()).await.unwrap();
    assert!(matches!(retained, Some(TopicEvent::Said { value: 1, .. })));
    assert!(timeout(SECOND, meanwhile.next()).await.unwrap().is_some());
    assert!(timeout(SECOND, later.next()).await.is_err());
    watched.unregister("ends-later").await.unwrap();
    assert!(timeout(SECOND, later.next()).await.unwrap().is_some());
}
