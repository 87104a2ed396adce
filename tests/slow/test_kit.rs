//! The test kit itself: long waits, disks, and runs that repeat.

mod advance;
mod disks;
mod injection;
mod replay;

use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

messages! {
    Add(u64) -> u64;
    Pass(String) -> u64;
}

impl Entity for Counter {
    const KIND: &'static str = "counter";
}

impl EntityHandler<Add> for Counter {
    async fn handle(&mut self, Add(amount): Add, _: &mut EntityContext<Self>) -> Result<u64> {
        self.0 += amount;
        Ok(self.0)
    }
}

impl EntityHandler<Pass> for Counter {
    async fn handle(&mut self, Pass(to): Pass, cx: &mut EntityContext<Self>) -> Result<u64> {
        self.0 += 1;
        cx.send::<Self>("total", Add(1))?;
        cx.entity::<Self>(to).call(Add(1)).await
    }
}

fn counters(node: tumen::Builder) -> tumen::Builder {
    node.entity::<Counter>(|e| e.handles::<Add>().handles::<Pass>())
}
