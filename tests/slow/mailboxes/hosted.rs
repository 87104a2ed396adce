//! The mailboxes and handlers of hosted actors.

use tumen::names::HostedActor;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, ActorStatus, RpcReplyPort};
use tumen::supervision::{ActorId, Supervision};

use super::*;

struct Press;

struct PressMsg(Grind, Option<RpcReplyPort<()>>);

impl ractor::Message for PressMsg {}

impl Actor for Press {
    type Msg = PressMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<PressMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<PressMsg>,
        PressMsg(message, port): PressMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        grind(message).await;
        Ok(port.map_or(Ok(()), |port| port.send(()))?)
    }
}

/// Hosts `press` on node 0. Unless it `replies`, it drops each reply port before the message is in its mailbox.
async fn host(cluster: &TestCluster, replies: bool) -> (ActorRef<PressMsg>, HostedActor<Grind>) {
    let (actor, _) = Actor::spawn(None, Press, ()).await.unwrap();
    let hosted =
        cluster.node(0).host(&actor, move |message, port| PressMsg(message, replies.then_some(port)));
    hosted.register("press", "").await.unwrap();
    cluster.node(0).await_visible("press").await.unwrap();
    (actor, hosted)
}

#[tokio::test]
async fn the_limit_holds_beyond_the_call_deadline_with_and_without_replies() {
    let (cluster, _) = start(11).await;
    for (sender, replies) in [(0, false), (1, true)] {
        let (actor, hosted) = host(&cluster, replies).await;
        let node = cluster.node(sender);
        cluster.node(0).group("presses").unwrap().join(&hosted).unwrap();
        let remote = hosted.remote();
        remote.cast(&node, Grind(0, 8 * SECOND)).unwrap();
        (1..LIMIT).for_each(|number| remote.cast(&node, Grind(number, Duration::ZERO)).unwrap());
        let refused = remote.cast_within(&node, Grind(0, SLOW), 7 * SECOND).await;
        assert!(matches!(refused, Err(Error::Call(CallError::Overloaded))), "{refused:?}");
        assert_eq!(metric(&cluster, 0, &[WAITING, "\"PressMsg\""]).await, LIMIT);
        let group = node.group("presses").unwrap();
        assert_eq!(group.cast(Grind(0, SLOW)).unwrap().not_sent, 1);
        let last = async move { group.cast_within(Grind(LIMIT, SLOW), 60 * SECOND).await };
        assert_eq!(tokio::spawn(last).await.unwrap().unwrap().sent, 1);
        assert_handled_in_order(LIMIT + 1).await;
        assert_eq!(metric(&cluster, 0, &[WAITING]).await + metric(&cluster, sender, &[DROPPED]).await, 0);
        actor.stop_and_wait(None, None).await.unwrap();
    }
}

#[tokio::test]
async fn a_stuck_actor_is_named_and_ended_by_an_operator_or_its_limit() {
    let (cluster, _) = start(12).await;
    let node = cluster.node(1);
    let (actor, _) = host(&cluster, false).await;
    (0..5).for_each(|_| node.cast_name("press", Grind(0, 3600 * SECOND)).unwrap());
    let is_named = async || {
        node.admin().troubled_actors().iter().any(|it| it.name == "press" && it.detail.contains("Grind"))
    };
    until("health names it", is_named).await;
    node.admin().restart_actor(ActorId::child("press")).await.unwrap();
    until("it has ended", async || actor.get_status() == ActorStatus::Stopped).await;
    until("its mailbox counts", async || metric(&cluster, 0, &[DROPPED, "receiver_ended"]).await == 4).await;
    until("its handler counts", async || metric(&cluster, 1, &[DROPPED]).await == 1).await;

    let (actor, hosted) = host(&cluster, true).await;
    hosted.supervise(Supervision::new().restart_after(SECOND));
    (0..30).for_each(|number| node.cast_name("press", Grind(number, SLOW)).unwrap());
    assert_handled_in_order(30).await;
    assert_fails(node.call_name("press", Grind(0, 2 * SECOND)).await, "the actor ended");
    until("it has ended", async || actor.get_status() == ActorStatus::Stopped).await;
}
