//! A node with one counter for each key: `POST /entities/counter/{key}/add`. The environment has its settings.
//! With arguments it is a [`caller`].

mod caller;

use tumen::config::LogFormat;
use tumen::prelude::*;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::entity("counter")]
impl Counter {
    // With the form of a tuple struct, the body is a bare number, as in the requests to Restate.
    #[was(counter::Add(..))]
    #[http]
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn").map_err(Error::rejected)?;
    let node = Node::builder("bench", "node").env().register::<Counter>().start().await?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.is_empty() {
        return node.run_until_signal().await;
    }

    caller::run(&node, &arguments).await?;
    node.stop().await;
    Ok(())
}
