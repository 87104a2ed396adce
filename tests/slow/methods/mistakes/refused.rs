use tumen::__private::serde;
use tumen::prelude::*;

macro_rules! states {
    ($($name:ident)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        #[serde(crate = "self::serde")]
        struct $name(String);
    )*};
}

states!(A B C D);

#[tumen::entity] //~ name the kind of entity
impl A {}

#[tumen::entity("my cart")] //~ 1 to 128 letters
impl B {}

#[tumen::entity("e")] //~ belongs on a block of methods
struct E;

struct F<T>(T);

#[tumen::entity("f")]
impl<T> F<T> {} //~ cannot be generic

#[tumen::entity("c")]
impl C {
    const KIND: &'static str = "c"; //~ remove this constant
    const STATE_VERSON: u32 = 1; //~ did you mean `STATE_VERSION`

    fn send(&mut self) {} //~ EntityRef has a method `send`
    fn borrowed(&mut self, _name: &str) {} //~ needs an owned type
    fn nested(&mut self, _names: Vec<(u8, &str)>) {} //~ needs an owned type
    fn name(&self) -> &str { &self.0 } //~ a reply travels between nodes
    fn generic<T>(&mut self, _value: T) {} //~ a message cannot be generic
    fn consume(self) {} //~ a handler takes `&mut self`
    fn read(&self, _cx: &mut EntityContext<Self>) {} //~ a query, which has no context
    fn pair(&mut self, (_a, _b): (u8, u8)) {} //~ give it one
    fn on_remindr(&mut self) {} //~ did you mean `on_reminder`
    fn on_activate(&mut self, _name: String) {} //~ the hook `on_activate` takes

    #[http] //~ a hook is no message
    fn on_reminder(&mut self) {}

    #[http] //~ only a method with
    fn helper() {}

    #[http("a/b")] //~ the name of a route
    fn route(&mut self) {}

    #[projection]
    fn blocking(_changes: Vec<u8>) {} //~ a projection is an `async fn

    #[projection(attempts = 1)] //~ the options of a projection are
    async fn limited(_changes: Vec<u8>) {}
}

#[tumen::entity("d")]
impl D {
    #[was(Add)] //~ with its crate and its form
    fn short(&mut self) {}

    #[was(crate::Add)] //~ with its crate and its form
    fn relative(&mut self) {}

    #[was(shop::Add)] //~ add `{ .. }` for named fields
    fn formless(&mut self, _n: u8) {}

    type Reply = u8; //~ the only type in this block
    const EVENTS_KEPT: u32 = 1; //~ the entity has no events

    #[returned(add)] //~ name the method that was sent
    fn bare(&mut self) {}

    #[returned(D::add)]
    #[returned(Self::add)] //~ names this method too
    fn twice(&mut self) {}

    fn add(&mut self) {}

    #[was(add)]
    fn raise(&mut self) {} //~ has the name "d.add" on the wire too
}

#[tumen::typed_error]
struct Plain; //~ belongs on an enum

#[tumen::typed_error]
#[derive(PartialEq)] //~ compare with `matches!`
enum Refusal {
    #[error(status = 200)] //~ between 400 and 599
    Fine,
    #[error(transparent)] //~ write #[error("text")]
    Other,
    Tumen, //~ the macro adds the variant
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct WithEffects;

#[tumen::entity("effects")]
impl WithEffects {
    #[effect]
    async fn borrows(&mut self) {} //~ an effect runs beside its entity
    #[effect]
    fn blocks() {} //~ an effect is an `async fn`
    #[effect(timeout = 5)] //~ the options of an effect are
    async fn misspelt() {}
    #[effect(then = nobody)] //~ has no method `nobody`
    async fn unheard() {}
    #[http] //~ only its entity starts an effect
    #[effect]
    async fn public() {}
    #[effect(then = ignores)]
    async fn charge(_cents: u64) {}
    fn ignores(&mut self, _cents: u64) {} //~ takes the result of `charge` in one parameter
}
