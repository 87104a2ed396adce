//! Effects: a checkout that charges each order once, or undoes it, whichever node fails.
//!
//! ```text
//!  place ─▶ reserve ─▶ charge ─▶ ship ─▶ Shipped
//!              │          └────────┴─ fails, or `cancel` precedes `ship` ─▶ refund, release the item ─▶ Cancelled
//!              └─ sold out ─▶ Cancelled
//! ```
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example checkout
//! curl -d '{"count": 10}' http://127.0.0.1:8101/entities/stock/tea/supply
//! curl -d '{"item": "tea", "cents": 450}' http://127.0.0.1:8101/entities/order/1/place
//! curl 'http://127.0.0.1:8101/indexes/order/open?from=400'      # the open orders of 400 cents or more
//! curl -X POST http://127.0.0.1:8101/entities/order/1/status    # "Shipped"
//! curl -X POST http://127.0.0.1:8101/entities/order/1/cancel    # false: it is too late
//! ```
//!
//! With `PROVIDER_URL` it posts to `/charge`, `/ship` and `/refund` there. Otherwise it only logs these requests.

use std::time::Duration;

use serde_json::{Value, json};
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::{EffectContext, EffectId};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    item: String,
    cents: u64,
    status: Status,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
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
    /// Places the order. A second call changes nothing.
    #[http]
    fn place(&mut self, cx: &mut EntityContext<Self>, item: String, cents: u64) -> Result<()> {
        if self.status != Status::New {
            return Ok(());
        }

        *self = Self { item, cents, status: Status::Open };

        let order = cx.key().to_owned();
        cx.send_to::<Stock>(&self.item).reserve(order)
    }

    /// Returns whether the order ends without a parcel.
    #[http]
    fn cancel(&mut self, cx: &mut EntityContext<Self>) -> Result<bool> {
        if self.status == Status::Open {
            self.status = Status::Cancelling;
            // `charged` still gets a result, which tells whether a refund is needed.
            cx.cancel_effects().charge()?;
        }
        Ok(matches!(self.status, Status::Cancelling | Status::Cancelled))
    }

    #[returned(Stock::reserve)]
    fn sold_out(&mut self) {
        self.status = Status::Cancelled;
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
                self.status = Status::Shipping;
                cx.effect().ship(self.item.clone(), id)
            }
            Err(declined) if declined.changed() == Some(false) => self.release(cx),
            // The order was cancelled meanwhile, or an attempt without an answer may have taken the money.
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
        self.status = Status::Shipped;
        Ok(())
    }

    #[effect(then = refunded, retry_for = Duration::MAX)]
    async fn refund(cx: &EffectContext, charge: EffectId) -> Result<()> {
        cx.get::<Provider>()?.post("refund", cx.id(), json!({ "order": cx.key(), "charge": charge })).await
    }

    /// A refused refund needs a person: it becomes a dead letter, and the order stays open.
    fn refunded(&mut self, cx: &mut EntityContext<Self>, result: Result<()>) -> Result<()> {
        result.map_err(Error::rejected)?;
        self.release(cx)
    }

    #[http]
    fn status(&self) -> Status {
        self.status
    }

    /// The open orders, by price.
    #[index]
    #[http]
    fn open(&self) -> Option<u64> {
        matches!(self.status, Status::Open | Status::Cancelling | Status::Shipping).then_some(self.cents)
    }
}

impl Order {
    fn release(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.status = Status::Cancelled;
        cx.send_to::<Stock>(&self.item).supply(1)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    left: u64,
}

#[tumen::entity("stock")]
impl Stock {
    #[http]
    fn supply(&mut self, count: u32) {
        self.left += u64::from(count);
    }

    fn reserve(&mut self, cx: &mut EntityContext<Self>, order: String) -> Result<()> {
        self.left = self.left.checked_sub(1).ok_or_else(|| Error::rejected("sold out"))?;
        cx.send_to::<Order>(order).reserved()
    }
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

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let provider = Provider { url: std::env::var("PROVIDER_URL").ok() };
    let node = Node::builder("checkout", "node-1").mode(Mode::Sync).env().provide(provider);
    node.register::<Order>().register::<Stock>().start().await?.run_until_signal().await
}
