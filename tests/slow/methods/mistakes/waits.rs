use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct Order;

#[tumen::entity("order")]
impl Order {
    #[waits] //~ only a query can wait
    fn handler(&mut self) -> Option<u32> { None }

    #[waits]
    fn count(&self) -> u32 { 7 } //~ returns an `Option`, not `u32`

    #[waits] //~ a hook is no message
    fn on_activate(&mut self) {}
}

#[derive(Default)]
struct Build;

#[tumen::child("build")]
impl Build {
    #[waits] //~ to reply later, take a `ReplyTo`
    fn outcome(&self) -> Option<u32> { None }
}
