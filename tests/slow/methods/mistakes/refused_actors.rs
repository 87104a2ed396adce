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

states!(A B C D E F);

#[tumen::child] //~ name the kind of child
impl A {}

#[tumen::worker("b", replicate)] //~ #[tumen::worker("carts", replicated)]
impl B {}

#[tumen::child("c")]
impl C {
    type Args = u64; //~ follow from the parameters
    const SUPERVISON: u8 = 1; //~ did you mean `SUPERVISION`
    const HANDLE_WITHIN: u8 = 1; //~ a child has no `HANDLE_WITHIN`; use `SUPERVISION`

    fn start(_url: &str) -> Self { Self(0) } //~ needs an owned type
    fn on_start(&mut self) {} //~ a child has no `on_start`; use `start`
    fn on_stop(&mut self, _why: String) {} //~ may take `cx: &mut ChildContext<Self>`
    fn cast(&mut self) {} //~ ChildClient has a method `cast`
    fn twice(&mut self, _a: ReplyTo<u8>, _b: ReplyTo<u8>) {} //~ only one reply

    #[returned(C::add)] //~ only to entities
    fn undo(&mut self) {}
}

#[tumen::worker("d")]
impl D {
    fn start() -> Self { Self(0) } //~ a worker has no `start`
    fn on_promote(&mut self) {} //~ a worker without `replicated` has no `on_promote`
    fn replica(&self) {} //~ WorkerRef has a method `replica`
}

#[tumen::worker("e", replicated)]
impl E {} //~ needs `fn apply

#[tumen::worker("f", replicated)]
impl F {
    fn apply(&mut self, n: u64) { self.0 = n }
    fn add(&mut self) { self.0 += 1 } //~ keeps only what it changes with `cx.commit
    fn wait(&self, _reply: ReplyTo<u8>) {} //~ cannot reply later

    #[idempotent] //~ always repeated
    fn get(&self) {}
}
