//! Entities and reminders: carts that reserve stock, and return it when they are abandoned.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example cart
//! curl -d '{"count": 10}' http://127.0.0.1:8101/entities/stock/tea/supply
//! curl -d '{"item": "tea", "count": 2, "hold_seconds": 20}' http://127.0.0.1:8101/entities/cart/ann/add
//! curl -X POST http://127.0.0.1:8101/entities/stock/tea/available    # 8, and 10 after 20 seconds
//! ```
//!
//! docs/guide/tutorial.md shows how to add nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen::config::LogFormat;
use tumen::prelude::*;

/// The cart of one user: counts by item.
#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: BTreeMap<String, u32>,
}

/// The stock of one item.
#[derive(Default, Serialize, Deserialize)]
struct Stock {
    supplied: u32,
    /// Counts by user.
    reserved: BTreeMap<String, u32>,
}

/// Adds to a cart. The reply is the new count of the item.
#[derive(Serialize, Deserialize)]
struct Add {
    item: String,
    count: u32,
    /// Time after which the cart counts as abandoned. Default: 15 minutes.
    hold_seconds: Option<u64>,
}

/// Sets a user's reservation. It names the total and not a difference, because a cart's handler runs again if its node fails
/// before the cart is stored.
#[derive(Serialize, Deserialize)]
struct Reserve {
    user: String,
    total: u32,
}

#[derive(Serialize, Deserialize)]
struct Supply {
    count: u32,
}

#[derive(Serialize, Deserialize)]
struct Available;

impl Message for Add {
    type Reply = u32;
}

impl Message for Reserve {
    type Reply = ();
}

impl Message for Supply {
    type Reply = u32;
}

impl Message for Available {
    type Reply = u32;
}

impl Entity for Cart {
    const KIND: &'static str = "cart";

    /// The cart is abandoned. After an error the reminder fires again.
    async fn on_reminder(&mut self, _: &str, cx: &mut EntityContext<Self>) -> Result<()> {
        for item in self.items.keys() {
            cx.entity::<Stock>(item).call(Reserve { user: cx.key().into(), total: 0 }).await?;
        }
        cx.delete();
        Ok(())
    }
}

impl EntityHandler<Add> for Cart {
    async fn handle(&mut self, add: Add, cx: &mut EntityContext<Self>) -> Result<u32> {
        let total = self.items.entry(add.item.clone()).or_default();
        *total = total.saturating_add(add.count);
        // If the stock refuses, the change above is rolled back.
        cx.entity::<Stock>(add.item).call(Reserve { user: cx.key().into(), total: *total }).await?;
        cx.remind("abandoned", Duration::from_secs(add.hold_seconds.unwrap_or(900)))?;
        #[cfg(feature = "metrics")]
        tumen::telemetry::metrics::counter!("cart_additions_total").increment(1);
        Ok(*total)
    }
}

impl Entity for Stock {
    const KIND: &'static str = "stock";
}

impl Stock {
    fn available(&self) -> u32 {
        self.supplied - self.reserved.values().sum::<u32>()
    }
}

impl EntityHandler<Reserve> for Stock {
    async fn handle(&mut self, Reserve { user, total }: Reserve, cx: &mut EntityContext<Self>) -> Result<()> {
        self.reserved.remove(&user);
        if total > self.available() {
            return Err(Error::rejected(format!("only {} of {} are available", self.available(), cx.key())));
        }
        if total > 0 {
            self.reserved.insert(user, total);
        }
        Ok(())
    }
}

impl EntityHandler<Supply> for Stock {
    async fn handle(&mut self, Supply { count }: Supply, _: &mut EntityContext<Self>) -> Result<u32> {
        self.supplied = self.supplied.saturating_add(count);
        Ok(self.available())
    }
}

impl EntityQuery<Available> for Stock {
    fn query(&self, _: Available) -> Result<u32> {
        Ok(self.available())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info").map_err(Error::rejected)?;
    #[cfg(feature = "metrics")]
    tumen::telemetry::install_metrics()?;
    let node = Node::builder("shop", "node-1")
        .mode(Mode::Sync)
        .env()
        .entity::<Cart>(|e| e.handles_http::<Add>("add"))
        .entity::<Stock>(|e| {
            e.handles::<Reserve>().handles_http::<Supply>("supply").queries_http::<Available>("available")
        })
        .start()
        .await?;
    node.run_until_signal().await
}
