use std::sync::mpsc;

use tumen::prelude::*;
use tumen::{EffectContext, EffectContextOf};

macro_rules! states {
    ($($name:ident)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        #[serde(crate = "tumen::__private::serde")]
        pub struct $name;
    )*};
}

states!(A B C Own);

pub struct Opaque;
pub struct Bare;

#[tumen::entity("bare")]
impl Bare {} //~ write `#[derive(Default, Serialize, Deserialize)]` on `Bare`

#[tumen::entity("a")]
impl A {
    fn channel(&mut self, _to: mpsc::Sender<u8>) {} //~ take `out: StreamTo<T>`
    fn later(&mut self, _to: tumen::ReplyTo<u8>) {} //~ an entity cannot reply later
    fn take(&mut self, _all: Vec<Opaque>) {} //~ write `#[derive(Serialize, Deserialize)]`
    fn give(&self) -> Result<Opaque> { Ok(Opaque) } //~ write `#[derive(Serialize, Deserialize)]`
    fn lines(&self) -> mpsc::Receiver<u8> { mpsc::channel().1 } //~ cannot return a stream
    fn items(&self) -> impl Stream<Item = u8> {} //~ cannot return a stream
}

#[tumen::entity("b")]
impl B {
    fn add(&mut self, cx: &mut EntityContext<Self>) -> Result<()> { cx.emit(&1) } //~ write `type Event = ..;`

    #[effect]
    async fn untyped(cx: &EffectContext) -> Result<()> { cx.emit(1).await } //~ takes `cx: &tumen::EffectContextOf<Self>`

    #[effect]
    async fn typed(cx: &EffectContextOf<Self>) -> Result<()> { cx.emit(&1).await } //~ write `type Event = ..;`
}

#[tumen::entity("c")]
impl C {
    type Event = Opaque; //~ write `#[derive(Serialize, Deserialize)]`
}

async fn casts(b: EntityRef<B>) -> Result<()> {
    b.cast_within(Default::default()).add().await?; //~ an entity takes no casts
    b.cast().add() //~ write `.sender().method(..).await?`
}

trait Stream { type Item; }
impl Stream for () { type Item = u8; }

// A program's own names are no mistake.
type Sender<T> = Vec<T>;
type ReplyTo<T> = Option<T>;

#[tumen::entity("own")]
impl Own {
    fn cast(&mut self, _from: Sender<u8>, _to: ReplyTo<u8>, #[serde(skip)] _local: Option<Opaque>) {}
    fn tell(&mut self, cx: &mut EntityContext<Self>) -> Result<()> { cx.emit(&1) }
}

impl tumen::entity::EntityEvents for Own { type Event = u8; }
