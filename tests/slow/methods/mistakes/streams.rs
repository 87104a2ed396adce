use tumen::StreamTo;
use tumen::prelude::*;

#[derive(Default)]
struct Build;

#[tumen::child("build")]
impl Build {
    fn two(&mut self, _a: StreamTo<u32>, _b: StreamTo<u32>) {} //~ only one reply or stream
    fn both(&mut self, _a: StreamTo<u32>, _b: tumen::ReplyTo<u32>) {} //~ only one reply or stream
    fn borrowed(&mut self, _out: StreamTo<&str>) {} //~ an item travels between nodes
    fn value(&mut self, _out: StreamTo<u32>) -> u32 { 7 } //~ cannot also return `u32`
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct Room;

#[tumen::entity("room")]
impl Room {
    fn follow(&self, _out: StreamTo<u32>) {} //~ take `&mut self`
}
