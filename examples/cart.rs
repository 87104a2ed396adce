//! Messages and schedules: items move from the stock into carts, and back when a cart is abandoned.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example cart
//! curl --oauth2-bearer "$(tumen token)" -d '{"count": 10}' http://127.0.0.1:8101/entities/stock/tea/supply
//! curl --oauth2-bearer "$(tumen token)" -d '{"item": "tea", "count": 2, "hold_seconds": 20}' http://127.0.0.1:8101/entities/cart/ann/add
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/entities/stock/tea/available    # 8, and 10 after 20 seconds
//! ```

use std::{collections::BTreeMap, time::Duration};
use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cart {
    items: BTreeMap<String, u64>,
}

#[tumen::entity("cart")]
impl Cart {
    #[http]
    async fn add(
        &mut self,
        cx: &mut EntityContext<Self>,
        item: String,
        count: u64,
        #[default(900)] hold_seconds: u32,
    ) -> Result<()> {
        // After a failover, this handler may run again. The call is then made again, but the message is sent only once.
        let left = cx.entity::<Stock>(&item).available().await?;
        if left < count {
            return Err(Error::rejected(format!("only {left} of {item} are left")));
        }

        let user = cx.key().to_owned();
        cx.send_to::<Stock>(item).take(user, count, hold_seconds)
    }

    fn put(&mut self, cx: &mut EntityContext<Self>, item: String, count: u64, hold: u32) -> Result<()> {
        self.items.entry(item).and_modify(|held| *held = held.saturating_add(count)).or_insert(count);
        cx.schedule_once("abandoned", Duration::from_secs(hold.into())).expire()
    }

    fn expire(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();

        for (item, count) in &self.items {
            cx.send_to::<Stock>(item).supply(*count)?;
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Stock {
    left: u64,
}

#[tumen::entity("stock")]
impl Stock {
    #[http]
    fn supply(&mut self, count: u64) -> u64 {
        self.left = self.left.saturating_add(count);
        self.left
    }

    #[http]
    fn available(&self) -> u64 {
        self.left
    }

    fn take(&mut self, cx: &mut EntityContext<Self>, user: String, count: u64, hold: u32) -> Result<()> {
        let item = cx.key().to_owned();
        let count = count.min(self.left); // Another cart may have been faster.
        self.left -= count;

        cx.send_to::<Cart>(user).put(item, count, hold)
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Cart>().register::<Stock>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(tumen::config::LogFormat::Text, "info")?;

    application(Node::builder("cart", "node-1")).env().start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/cart.rs"]
mod tests;
