use tumen::__private::serde;
use tumen::ReplyTo;
use tumen::prelude::*;

macro_rules! states {
    ($($name:ident)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        #[serde(crate = "self::serde")]
        pub struct $name(u64);
    )*};
}

states!(A B C);

struct NoStart;

#[tumen::child("no-start")]
impl NoStart {} //~ has neither `start` nor `Default`

struct NoDefault;

#[tumen::worker("no-default")]
impl NoDefault {}

#[tumen::child("a")]
impl A {
    fn start(_first: u64) -> u64 { 0 } //~ mismatched types
    fn on_handover(&self) -> u64 { 0 } //~ Option
    fn other(&mut self, _cx: &mut Context<Self>) {} //~ ChildContext
    fn both(&mut self, _reply: ReplyTo<u8>) -> u8 { 0 } //~ cannot also return `u8`
    fn add(&mut self, n: u64) { self.0 += n }
}

#[tumen::worker("b")]
impl B {
    fn set(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, 1) //~ Replicated
    }
}

#[tumen::worker("c", replicated)]
impl C {
    fn apply(&mut self, n: u64) { self.0 = n }
    fn set(&mut self, cx: &mut Context<Self>) -> Result<()> { cx.commit(self, 1) }
    fn snapshot(&self) -> u64 { 0 } //~ incompatible type for trait
}

fn calls(node: &Node, builder: tumen::Builder) {
    let _ = node.child::<A>("a").add("one"); //~ expected `u64`
    let _ = node.child::<A>("a").cast().subtract(1); //~ no method named `subtract`
    let _ = node.worker::<A>("key"); //~ `A` is not a worker
    let _ = node.child::<B>("b"); //~ `B` is not a child
    let _ = node.worker::<C>("key").replica(Default::default()).set(); //~ no method named `set`
    let _ = builder.register::<NoDefault>(); //~ Default
}

fn generic_code_still_compiles<E: tumen::entity::EntityMethods>(builder: tumen::Builder) -> tumen::Builder {
    builder.register::<E>()
}
