//! An actor that adds up numbers, once for each way to write it.

use kameo::actor::Spawn;
use serde::{Deserialize, Serialize};

use crate::BYTES_LEN;

/// A reference to such an actor.
pub(crate) trait Adder: Clone + Send + Sync + 'static {
    /// Returns the new sum.
    fn call_add(&self, amount: u64) -> impl Future<Output = u64> + Send;
}

/// An actor that also takes bytes.
pub(crate) trait BytesAdder: Adder {
    /// Adds 1 if all bytes have arrived, and returns the new sum.
    fn call_with_bytes(&self, bytes: Vec<u8>) -> impl Future<Output = u64> + Send;
}

/// An entity takes no casts.
pub(crate) trait CastAdder: Adder {
    fn cast_add(&self, amount: u64);
}

#[derive(Default)]
pub(crate) struct InWorker(u64);

#[tumen::worker("worker")]
impl InWorker {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn add_bytes(&mut self, bytes: Vec<u8>) -> u64 {
        self.add((bytes.len() == BYTES_LEN).into())
    }
}

impl BytesAdder for tumen::WorkerRef<InWorker> {
    async fn call_with_bytes(&self, bytes: Vec<u8>) -> u64 {
        self.add_bytes(bytes).await.expect("the actor runs")
    }
}

impl Adder for tumen::WorkerRef<InWorker> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.add(amount).await.expect("the actor runs")
    }
}

impl CastAdder for tumen::WorkerRef<InWorker> {
    fn cast_add(&self, amount: u64) {
        self.cast().add(amount).expect("the queue has room");
    }
}

#[derive(Default)]
pub(crate) struct InStreamingWorker(u64);

#[tumen::worker("streaming-worker", stream_casts)]
impl InStreamingWorker {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Adder for tumen::WorkerRef<InStreamingWorker> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.add(amount).await.expect("the actor runs")
    }
}

impl CastAdder for tumen::WorkerRef<InStreamingWorker> {
    fn cast_add(&self, amount: u64) {
        self.cast().add(amount).expect("the queue has room");
    }
}

#[derive(Default)]
pub(crate) struct InChild(u64);

#[tumen::child("child")]
impl InChild {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn add_bytes(&mut self, bytes: Vec<u8>) -> u64 {
        self.add((bytes.len() == BYTES_LEN).into())
    }
}

impl BytesAdder for tumen::ChildClient<InChild> {
    async fn call_with_bytes(&self, bytes: Vec<u8>) -> u64 {
        self.add_bytes(bytes).await.expect("the actor runs")
    }
}

impl Adder for tumen::ChildClient<InChild> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.add(amount).await.expect("the actor runs")
    }
}

impl CastAdder for tumen::ChildClient<InChild> {
    fn cast_add(&self, amount: u64) {
        self.cast().add(amount).expect("the queue has room");
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InEntity(u64);

#[tumen::entity("entity")]
impl InEntity {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn add_bytes(&mut self, bytes: Vec<u8>) -> u64 {
        self.add((bytes.len() == BYTES_LEN).into())
    }
}

impl BytesAdder for tumen::EntityRef<InEntity> {
    async fn call_with_bytes(&self, bytes: Vec<u8>) -> u64 {
        self.add_bytes(bytes).await.expect("the actor runs")
    }
}

impl Adder for tumen::EntityRef<InEntity> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.add(amount).await.expect("the actor runs")
    }
}

pub(crate) struct InRactor;

impl InRactor {
    pub(crate) async fn start() -> ractor::ActorRef<Add> {
        ractor::Actor::spawn(None, Self, ()).await.expect("the actor starts").0
    }
}

pub(crate) enum Add {
    Number(u64, Option<ractor::RpcReplyPort<u64>>),
    Bytes(Vec<u8>, ractor::RpcReplyPort<u64>),
}

impl ractor::Message for Add {}

impl ractor::Actor for InRactor {
    type Msg = Add;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ractor::ActorRef<Add>, (): ()) -> Result<u64, ractor::ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Add>,
        message: Add,
        sum: &mut u64,
    ) -> Result<(), ractor::ActorProcessingErr> {
        let (amount, reply) = match message {
            Add::Number(amount, reply) => (amount, reply),
            Add::Bytes(bytes, reply) => ((bytes.len() == BYTES_LEN).into(), Some(reply)),
        };
        *sum += amount;
        if let Some(reply) = reply {
            reply.send(*sum)?;
        }
        Ok(())
    }
}

impl Adder for ractor::ActorRef<Add> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.call(|reply| Add::Number(amount, Some(reply)), None)
            .await
            .expect("the actor runs")
            .expect("it replies")
    }
}

impl BytesAdder for ractor::ActorRef<Add> {
    async fn call_with_bytes(&self, bytes: Vec<u8>) -> u64 {
        self.call(|reply| Add::Bytes(bytes, reply), None).await.expect("the actor runs").expect("it replies")
    }
}

impl CastAdder for ractor::ActorRef<Add> {
    fn cast_add(&self, amount: u64) {
        self.cast(Add::Number(amount, None)).expect("the actor runs");
    }
}

pub(crate) struct InKameo(u64);

impl InKameo {
    pub(crate) fn start() -> kameo::actor::ActorRef<Self> {
        Self::spawn_with_mailbox(0, kameo::mailbox::unbounded())
    }
}

impl kameo::Actor for InKameo {
    type Args = u64;
    type Error = kameo::error::Infallible;

    async fn on_start(sum: u64, _: kameo::actor::ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(Self(sum))
    }
}

impl kameo::message::Message<u64> for InKameo {
    type Reply = u64;

    async fn handle(&mut self, amount: u64, _: &mut kameo::message::Context<Self, u64>) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl kameo::message::Message<Vec<u8>> for InKameo {
    type Reply = u64;

    async fn handle(&mut self, bytes: Vec<u8>, _: &mut kameo::message::Context<Self, u64>) -> u64 {
        self.0 += u64::from(bytes.len() == BYTES_LEN);
        self.0
    }
}

impl BytesAdder for kameo::actor::ActorRef<InKameo> {
    async fn call_with_bytes(&self, bytes: Vec<u8>) -> u64 {
        self.ask(bytes).send().await.expect("the actor runs")
    }
}

impl Adder for kameo::actor::ActorRef<InKameo> {
    async fn call_add(&self, amount: u64) -> u64 {
        self.ask(amount).send().await.expect("the actor runs")
    }
}

impl CastAdder for kameo::actor::ActorRef<InKameo> {
    fn cast_add(&self, amount: u64) {
        self.tell(amount).try_send().expect("the actor runs");
    }
}
