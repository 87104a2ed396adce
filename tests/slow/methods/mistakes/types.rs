use tumen::__private::serde;
use tumen::prelude::*;

macro_rules! states {
    ($($name:ident)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        #[serde(crate = "self::serde")]
        pub struct $name(u64);
    )*};
}

states!(A B ByHand Ping);

struct Opaque;

#[tumen::entity("a")]
impl A {
    const IDLE_AFTER: u64 = 5; //~ `IDLE_AFTER` has an incompatible type

    fn take(&mut self, _value: Opaque) {} //~ Serialize
    fn give(&self) -> Opaque { Opaque } //~ Serialize
    fn fail(&mut self) -> Result<(), String> { Ok(()) } //~ `String` cannot be the error of a method

    fn option(&mut self) -> Result<u64> {
        Ok(self.0.checked_sub(1)?) //~ turn an `Option` into a `Result`
    }
}

#[derive(Serialize, Deserialize)]
#[serde(crate = "self::serde")]
struct NoDefault;

#[tumen::entity("no-default")]
impl NoDefault {} //~ `NoDefault: Default` is not satisfied

#[tumen::entity("b")]
impl B {
    fn add(&mut self, n: u64) { self.0 += n }

    fn get(&self) -> u64 { self.0 }

    fn tell(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<B>("key").get() //~ no method named `get`
    }

    #[returned(B::add)]
    fn undo(&mut self, m: u64) { self.0 += m } //~ no field `m`

    #[returned(B::ad)] //~ no method named `ad`
    fn misspelt(&mut self) {}

    async fn local(&mut self) { //~ cannot be sent between threads
        let shared = std::rc::Rc::new(1);
        std::future::ready(()).await;
        self.0 = *shared;
    }
}

impl Entity for ByHand {
    const KIND: &'static str = "by-hand";
}

impl Message for Ping {
    type Reply = ();
}

fn calls(node: &Node, builder: tumen::Builder) {
    let b = node.entity::<B>("key");
    let _ = b.add("one"); //~ expected `u64`
    let _ = b.subtract(1); //~ no method named `subtract`
    let _ = b.replica(Default::default()).add(1); //~ no method named `add`
    let _ = node.entity::<Opaque>("key"); //~ `Opaque` is not an entity
    let _ = node.entity::<ByHand>("key").call(Ping(1)); //~ the entity `ByHand` has no handler for this message
    let _ = node.entity::<ByHand>("key").query(Ping(1)); //~ the entity `ByHand` has no query for this message
    let _ = node.call("key", Opaque); //~ `Opaque` is not a message
    let _ = builder.register::<ByHand>(); //~ `ByHand` is no entity with methods
}
