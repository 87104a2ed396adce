//! Actors whose handler calls an adder `CALLS` times.

use kameo::actor::Spawn;
use serde::{Deserialize, Serialize};
use tumen::prelude::ChildContext;

use crate::CALLS;
use crate::adders::{Adder, InChild, InEntity, InWorker};

/// The kind of tumen's adder that a relay calls.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Target {
    Worker,
    Child,
    Entity,
}

async fn add_ones(adder: &impl Adder) {
    for _ in 0..CALLS {
        adder.call_add(1).await;
    }
}

#[derive(Default)]
pub(crate) struct ChildRelay;

#[tumen::child("relay")]
impl ChildRelay {
    pub(crate) async fn relay(&mut self, target: Target, cx: &mut ChildContext<Self>) {
        let node = cx.node_handle();
        match target {
            Target::Worker => add_ones(&node.worker::<InWorker>("key")).await,
            Target::Child => add_ones(&node.child::<InChild>("name")).await,
            Target::Entity => add_ones(&node.entity::<InEntity>("key")).await,
        }
    }
}

pub(crate) struct RactorRelay<A>(pub(crate) A);

pub(crate) struct Relay(pub(crate) ractor::RpcReplyPort<()>);

impl ractor::Message for Relay {}

impl<A: Adder> ractor::Actor for RactorRelay<A> {
    type Msg = Relay;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ractor::ActorRef<Relay>, (): ()) -> Result<(), ractor::ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Relay>,
        Relay(reply): Relay,
        (): &mut (),
    ) -> Result<(), ractor::ActorProcessingErr> {
        add_ones(&self.0).await;
        Ok(reply.send(())?)
    }
}

pub(crate) struct KameoRelay<A>(A);

impl<A: Adder> KameoRelay<A> {
    pub(crate) fn start(adder: A) -> kameo::actor::ActorRef<Self> {
        Self::spawn_with_mailbox(adder, kameo::mailbox::unbounded())
    }
}

impl<A: Adder> kameo::Actor for KameoRelay<A> {
    type Args = A;
    type Error = kameo::error::Infallible;

    async fn on_start(adder: A, _: kameo::actor::ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(Self(adder))
    }
}

impl<A: Adder> kameo::message::Message<()> for KameoRelay<A> {
    type Reply = ();

    async fn handle(&mut self, (): (), _: &mut kameo::message::Context<Self, ()>) {
        add_ones(&self.0).await;
    }
}
