//! A saga of effects: a checkout that either charges each order once or undoes the order, no matter which node fails.
//!
//! ```text
//!  place ─▶ reserve ─▶ charge ─▶ ship ─▶ Shipped
//!              │          └────────┴─ fails, or `cancel` precedes `ship` ─▶ refund, release the item ─▶ Cancelled
//!              └─ sold out ─▶ Cancelled
//! ```
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example checkout
//! curl --oauth2-bearer "$(tumen token)" -d '{"count": 10}' http://127.0.0.1:8101/entities/stock/tea/supply
//! curl --oauth2-bearer "$(tumen token)" -d '{"item": "tea", "cents": 450}' http://127.0.0.1:8101/entities/order/1/place
//! curl --oauth2-bearer "$(tumen token)" 'http://127.0.0.1:8101/indexes/order/open?from=400'      # the open orders of 400 cents or more
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/entities/order/1/outcome   # waits, and returns "Shipped"
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/entities/order/1/cancel    # false: it is too late
//! ```
//!
//! If you set `PROVIDER_URL`, the example posts to `/charge`, `/ship` and `/refund` at that URL. Otherwise it only logs these
//! requests.
//!
//! If you set `DATABASE_URL`, such as `postgres://shop@localhost/shop`, the example projects its orders and its stock into the
//! following tables. The row of a deleted entity remains, but contains only the key and the position.
//!
//! ```sql
//! CREATE TABLE orders (key TEXT PRIMARY KEY, position BIGINT NOT NULL, item TEXT, cents BIGINT, status TEXT);
//! CREATE TABLE stock (item TEXT PRIMARY KEY, position BIGINT NOT NULL, count BIGINT);
//! ```

use std::time::Duration;

use serde_json::{Value, json};
use tokio_postgres::{Client, NoTls};
use tumen::config::LogFormat;
use tumen::entity::{Change, Projected};
use tumen::prelude::*;
use tumen::{EffectContext, EffectId};

// The comparisons of positions ignore a change that arrives twice or late.
const SET_ORDER: &str = "INSERT INTO orders VALUES ($1, $2, $3, $4, $5) ON CONFLICT (key)
    DO UPDATE SET position = $2, item = $3, cents = $4, status = $5 WHERE orders.position < $2";
const ADD_STOCK: &str = "INSERT INTO stock VALUES ($1, $2, $3) ON CONFLICT (item)
    DO UPDATE SET position = $2, count = coalesce(stock.count, 0) + $3 WHERE stock.position < $2";
const SET_STOCK: &str = "INSERT INTO stock VALUES ($1, $2, $3) ON CONFLICT (item)
    DO UPDATE SET position = $2, count = $3 WHERE stock.position < $2";

#[derive(Default, Serialize, Deserialize)]
struct Order {
    item: String,
    cents: u64,
    status: Status,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Open,
    Cancelling,
    Shipping,
    Shipped,
    Cancelled,
}

#[tumen::entity("order")]
impl Order {
    /// The order after each change of its status.
    type Event = Self;

    /// Places the order. A second call changes nothing.
    #[http]
    fn place(&mut self, cx: &mut EntityContext<Self>, item: String, cents: u64) -> Result<()> {
        if self.status != Status::New {
            return Ok(());
        }

        self.item = item;
        self.cents = cents;
        self.move_to(cx, Status::Open)?;

        let order = cx.key().to_owned();
        cx.send_to::<Stock>(&self.item).reserve(order)
    }

    /// Returns whether the order is closed without a parcel.
    #[http]
    fn cancel(&mut self, cx: &mut EntityContext<Self>) -> Result<bool> {
        if self.status == Status::Open {
            self.move_to(cx, Status::Cancelling)?;
            // `charged` still gets a result, which tells whether a refund is needed.
            cx.cancel_effects().charge()?;
        }
        Ok(matches!(self.status, Status::Cancelling | Status::Cancelled))
    }

    #[returned(Stock::reserve)]
    fn sold_out(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.move_to(cx, Status::Cancelled)
    }

    fn reserved(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if self.status == Status::Cancelling {
            return self.release(cx);
        }
        cx.effect().charge(self.cents)
    }

    #[effect(then = charged, attempts = 5)]
    async fn charge(cx: &EffectContext, cents: u64) -> Result<()> {
        cx.get::<Provider>()?.post("charge", cx.id(), json!({ "order": cx.key(), "cents": cents })).await
    }

    fn charged(&mut self, cx: &mut EntityContext<Self>, id: EffectId, result: Result<()>) -> Result<()> {
        match result {
            Ok(()) if self.status == Status::Open => {
                self.move_to(cx, Status::Shipping)?;
                cx.effect().ship(self.item.clone(), id)
            }
            Err(declined) if declined.changed() == Some(false) => self.release(cx),
            // The order was cancelled in the meantime, or an attempt that got no response may have taken the money.
            _ => cx.effect().refund(id),
        }
    }

    /// A parcel can't be called back, so this goes on until the provider has said yes or no.
    #[effect(then = shipped, retry_for = Duration::MAX)]
    async fn ship(cx: &EffectContext, item: String, charge: EffectId) -> Result<()> {
        let parcel = json!({ "order": cx.key(), "item": item, "charge": charge });
        cx.get::<Provider>()?.post("ship", cx.id(), parcel).await
    }

    fn shipped(&mut self, cx: &mut EntityContext<Self>, charge: EffectId, result: Result<()>) -> Result<()> {
        if result.is_err() {
            return cx.effect().refund(charge);
        }
        self.move_to(cx, Status::Shipped)
    }

    #[effect(then = refunded, retry_for = Duration::MAX)]
    async fn refund(cx: &EffectContext, charge: EffectId) -> Result<()> {
        cx.get::<Provider>()?.post("refund", cx.id(), json!({ "order": cx.key(), "charge": charge })).await
    }

    /// A rejected refund needs a person: it becomes a dead letter, and the order stays open.
    fn refunded(&mut self, cx: &mut EntityContext<Self>, result: Result<()>) -> Result<()> {
        result.map_err(Error::rejected)?;
        self.release(cx)
    }

    #[http]
    fn status(&self) -> Status {
        self.status
    }

    /// Waits until the order is shipped or cancelled.
    #[http]
    #[waits]
    fn outcome(&self) -> Option<Status> {
        matches!(self.status, Status::Shipped | Status::Cancelled).then_some(self.status)
    }

    /// Deletes an order that has its outcome.
    #[http]
    fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.outcome().ok_or_else(|| Error::rejected("the order is not closed"))?;
        cx.delete();
        Ok(())
    }

    /// Each change has the whole row, so only the last one of a batch matters.
    #[projection(enabled = database_url().is_ok(), concurrency = 8, longest_pause = Duration::from_secs(5))]
    async fn rows(cx: &EffectContext, mut changes: Vec<Projected<Self>>) -> Result<()> {
        let Some(Projected { position, change, .. }) = changes.pop() else { return Ok(()) };
        let order = match change {
            Change::Event(order) | Change::State(order) => Some(order),
            _ => None,
        };

        let item = order.as_ref().map(|order| &order.item);
        let cents = order.as_ref().map(|order| i64::try_from(order.cents)).transpose()?;
        let status = order.as_ref().map(|order| format!("{:?}", order.status));
        connect().await?.execute(SET_ORDER, &[&cx.key(), &position, &item, &cents, &status]).await?;
        Ok(())
    }

    /// The open orders, by price.
    #[index]
    #[http]
    fn open(&self) -> Option<u64> {
        matches!(self.status, Status::Open | Status::Cancelling | Status::Shipping).then_some(self.cents)
    }
}

impl Order {
    fn move_to(&mut self, cx: &mut EntityContext<Self>, status: Status) -> Result<()> {
        self.status = status;
        cx.emit(self)
    }

    fn release(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.move_to(cx, Status::Cancelled)?;
        cx.send_to::<Stock>(&self.item).supply(1)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    left: u64,
}

#[tumen::entity("stock")]
impl Stock {
    /// The number of items that have come or gone.
    type Event = i64;

    #[http]
    fn supply(&mut self, cx: &mut EntityContext<Self>, count: u32) -> Result<()> {
        self.left += u64::from(count);
        cx.emit(&count.into())
    }

    fn reserve(&mut self, cx: &mut EntityContext<Self>, order: String) -> Result<()> {
        self.left = self.left.checked_sub(1).ok_or_else(|| Error::rejected("sold out"))?;
        cx.emit(&-1)?;
        cx.send_to::<Order>(order).reserved()
    }

    #[projection(enabled = database_url().is_ok(), concurrency = 8, longest_pause = Duration::from_secs(5))]
    async fn counts(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        let mut database = connect().await?;
        let transaction = database.transaction().await?;
        for Projected { position, change, .. } in changes {
            let (statement, count) = match change {
                Change::Event(count) => (ADD_STOCK, Some(count)),
                Change::State(stock) => (SET_STOCK, Some(i64::try_from(stock.left)?)),
                _ => (SET_STOCK, None),
            };
            transaction.execute(statement, &[&cx.key(), &position, &count]).await?;
        }
        Ok(transaction.commit().await?)
    }
}

fn database_url() -> Result<String> {
    std::env::var("DATABASE_URL").map_err(Error::failed)
}

/// A larger program would provide a pool.
async fn connect() -> Result<Client> {
    let (client, connection) =
        tokio_postgres::connect(&database_url()?, NoTls).await.map_err(Error::failed)?;
    // The task exits with its client, which also reports its errors.
    tokio::spawn(connection);
    Ok(client)
}

/// The service for payments and parcels. It carries out each idempotency key once.
struct Provider {
    url: Option<String>,
}

impl Provider {
    async fn post(&self, action: &str, id: EffectId, body: Value) -> Result<()> {
        let Some(url) = &self.url else {
            tracing::info!(action, %id, %body, "request to the provider");
            return Ok(());
        };

        let request = ureq::post(format!("{url}/{action}")).header("Idempotency-Key", id.to_string());
        let request = request.config().timeout_global(Some(Duration::from_secs(7))).build();

        // This client blocks its thread.
        match tokio::task::spawn_blocking(move || request.send_json(body)).await.map_err(Error::failed)? {
            Ok(_) => Ok(()),
            Err(ureq::Error::StatusCode(402 | 422)) => Err(Error::rejected("the provider has refused")),
            Err(why) => Err(Error::failed(why)),
        }
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Order>().register::<Stock>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let provider = Provider { url: std::env::var("PROVIDER_URL").ok() };
    let node = application(Node::builder("checkout", "node-1")).env().provide(provider);
    node.start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/checkout.rs"]
mod tests;
