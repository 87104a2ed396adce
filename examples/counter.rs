//! An entity that all nodes call: a counter with a single writer in the whole cluster.
//!
//! ```sh
//! cargo run --example counter -- node-1 127.0.0.1:7101
//! cargo run --example counter -- node-2 127.0.0.1:7102 127.0.0.1:7101
//! ```
#![expect(clippy::print_stdout, reason = "an example speaks to whoever runs it")]

use std::time::Duration;

use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
}

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self, n: u64) -> Result<u64> {
        self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
        Ok(self.total)
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Counter>()
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_else(|| "node-1".into());
    let listen = args.next().unwrap_or_else(|| "127.0.0.1:7101".into());

    let node = application(Node::builder("counters", name)).listen(listen).join(args).env().start().await?;
    node.ready().await?;

    let counting = async {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        loop {
            ticks.tick().await;
            // The call finds the node that serves the key. All nodes increment the same counter.
            match node.entity::<Counter>("visits").add(1).await {
                Ok(total) => println!("{} counted {total}", node.name()),
                Err(error) => println!("{} did not count: {error}", node.name()),
            }
        }
    };

    tokio::select! {
        biased;
        stopped = node.run_until_signal() => stopped,
        () = counting => Ok(()),
    }
}

#[cfg(test)]
#[path = "tests/counter.rs"]
mod tests;
