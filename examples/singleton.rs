//! A custom singleton: one ticket machine in the whole cluster. No ticket is ever issued twice.
//!
//! ```sh
//! cargo run --example singleton -- node-1 127.0.0.1:7101
//! cargo run --example singleton -- node-2 127.0.0.1:7102 127.0.0.1:7101
//! cargo run --example singleton -- node-3 127.0.0.1:7103 127.0.0.1:7101
//! ```
//!
//! Stop the node that runs the machine with Ctrl-C, and another node continues with the next number. Kill it with `kill -9`,
//! and the numbers begin at 1 again, but under a higher fence.
#![expect(clippy::print_stdout, reason = "an example speaks to whoever runs it")]

use tumen::prelude::*;

/// The number of the last ticket. It is not replicated.
struct Tickets(u64);

#[tumen::child("tickets")]
impl Tickets {
    fn start(cx: &ChildContext<Self>) -> Result<Self> {
        let Some(number) = cx.handed() else { return Ok(Self(0)) };
        Ok(Self(serde_json::from_slice(number)?))
    }

    fn on_handover(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    #[http]
    fn draw(&mut self, cx: &ChildContext<Self>) -> String {
        self.0 += 1;
        format!("ticket {}.{}, given out on {}", cx.fence().0, self.0, cx.node())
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
