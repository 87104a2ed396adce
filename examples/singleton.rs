//! A custom singleton: one ticket machine in the whole cluster. No ticket is ever issued twice.
//!
//! ```sh
//! cargo run --example singleton -- node-1 127.0.0.1:7101
//! cargo run --example singleton -- node-2 127.0.0.1:7102 127.0.0.1:7101
//! cargo run --example singleton -- node-3 127.0.0.1:7103 127.0.0.1:7101
//! ```
//!
//! Stop the node that runs the machine with Ctrl-C or `kill -9`. Another node continues with the next number, and has a higher
//! fencing token.
#![expect(clippy::print_stdout, reason = "an example speaks to whoever runs it")]

use tumen::prelude::*;

/// The number of the last ticket.
struct Tickets(u64);

#[tumen::child("tickets")]
impl Tickets {
    fn start(cx: &ChildContext<Self>) -> Result<Self> {
        Ok(Self(cx.saved()?.unwrap_or(0)))
    }

    #[http]
    async fn draw(&mut self, cx: &ChildContext<Self>) -> Result<String> {
        let next = self.0 + 1;
        cx.save(&next).await?; // a majority has the number before anyone sees it
        self.0 = next;
        Ok(format!("ticket {next}, given out on {} under the fence {}", cx.node(), cx.fencing_token()))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let builder = Node::builder("tickets", args.next().unwrap_or("node-1".into()));
    let builder = builder.listen(args.next().unwrap_or("127.0.0.1:7101".into())).join(args).env();
    let node = builder.register::<Tickets>().singleton::<Tickets>("tickets", ()).start().await?;
    node.ready().await?;

    let tickets = node.child::<Tickets>("tickets"); // finds the machine on any node, even while it moves
    tokio::spawn(async move {
        loop {
            println!("{}", tickets.draw().await.unwrap_or_else(|error| format!("no ticket: {error}")));
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    });

    node.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/singleton.rs"]
mod tests;
