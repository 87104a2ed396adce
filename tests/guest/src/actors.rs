//! One actor of each kind, and one that the program had before tumen.

use anyhow::Context as _;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use serde_json::Value;
use tumen::prelude::*;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    pub celsius: f64,
    pub serial: u64,
    pub details: Value,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Sensor {
    last: Reading,
    count: u32,
}

#[tumen::entity("sensor")]
impl Sensor {
    #[http]
    pub fn record(&mut self, reading: Reading) -> u32 {
        self.last = reading;
        self.count += 1;
        self.count
    }

    #[http]
    pub fn last(&self) -> Reading {
        self.last.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Notes(Vec<Value>);

#[tumen::worker("notes", replicated)]
impl Notes {
    fn apply(&mut self, note: Value) {
        self.0.push(note);
    }

    pub fn add(&mut self, cx: &mut Context<Self>, note: Value) -> Result<()> {
        cx.commit(self, note)
    }

    pub fn all(&self) -> Vec<Value> {
        self.0.clone()
    }
}

/// A singleton that passes its work to a linked ractor actor.
pub struct Calculator(ActorRef<Double>);

#[tumen::child("calculator")]
impl Calculator {
    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self(cx.spawn_actor("doubler", Doubler, ()).await?))
    }

    pub async fn double(&mut self, text: String) -> Result<u32> {
        double_text(&self.0, &text).await
    }
}

#[tumen::fallible]
pub async fn double_text(doubler: &ActorRef<Double>, text: &str) -> Result<u32> {
    let number = text.parse::<u32>().context("no number")?;

    let (reply, doubled) = tokio::sync::oneshot::channel::<u32>();
    doubler.cast(Double(number, reply.into()))?;
    Ok(doubled.await?)
}

pub struct Doubler;

pub struct Double(u32, RpcReplyPort<u32>);

impl ractor::Message for Double {}

#[ractor::async_trait]
impl Actor for Doubler {
    type Msg = Double;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Double>, _: ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Double>,
        message: Double,
        _: &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let Double(number, reply) = message;
        Ok(reply.send(2 * number)?)
    }
}
