//! Carts for browsers: a web page on another origin can change and watch its own user's cart, but no other cart.
//!
//! ```sh
//! export TUMEN_HTTP_TOKEN=a-token-for-the-login
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example web_shop
//! # Your login sets a random cookie, and stores a session under its hash.
//! KEY=$(printf s3cret | openssl sha256 -r | cut -c-64)
//! curl --oauth2-bearer $TUMEN_HTTP_TOKEN -d '{"user": "ann"}' http://127.0.0.1:8101/entities/session/$KEY/open
//! curl -b session=s3cret -d '{"item": "tea"}' http://127.0.0.1:8101/entities/cart/ann/add    # 1
//! curl -b session=s3cret -d '{"item": "tea"}' http://127.0.0.1:8101/entities/cart/bob/add    # forbidden
//! ```

use std::time::Duration;

use sha2::{Digest, Sha256};
use tumen::StreamTo;
use tumen::http::Access;
use tumen::prelude::*;

const ITEMS_MAX: usize = 5;

#[tumen::typed_error]
enum CartError {
    #[error("a cart holds {limit} items", status = 409)]
    Full { limit: usize },
}

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: Vec<String>,
    #[serde(default)]
    orders: u64,
}

#[derive(Serialize, Deserialize)]
struct OrderLine {
    order: u64,
    item: String,
}

#[tumen::entity("cart")]
impl Cart {
    #[http]
    type Event = String;

    /// Adds an item, and returns the number of items.
    #[http]
    fn add(&mut self, cx: &mut EntityContext<Self>, item: String) -> Result<usize, CartError> {
        if self.items.len() >= ITEMS_MAX {
            return Err(CartError::Full { limit: ITEMS_MAX });
        }

        cx.emit(&item)?;
        self.items.push(item);
        Ok(self.items.len())
    }

    /// Orders the items, and streams the lines of the order.
    #[http]
    fn order(&mut self, out: StreamTo<OrderLine>) -> Result<()> {
        self.orders += 1;
        for item in self.items.drain(..) {
            out.send_now(OrderLine { order: self.orders, item })?;
        }
        out.finish()
    }

    #[http]
    fn items(&self) -> Vec<String> {
        self.items.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Session {
    user: Option<String>,
}

#[tumen::entity("session")]
impl Session {
    #[http]
    fn open(&mut self, user: String) {
        self.user = Some(user);
    }

    #[http]
    fn close(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    fn user(&self) -> Option<String> {
        self.user.clone()
    }
}

/// Keys appear in `tumen top`, logs and backups, so the cookie itself must not be one.
fn session_key(cookie: &str) -> String {
    Sha256::digest(cookie).iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn owns_cart(access: Access) -> Result<bool> {
    let Some(session) = access.cookie("session") else { return Ok(false) };
    let user = access.node().entity::<Session>(session_key(session)).user().await?;
    Ok(access.kind() == "cart" && user.as_deref() == Some(access.key()))
}

fn shop(node: tumen::Builder) -> tumen::Builder {
    node.register::<Cart>()
        .register::<Session>()
        .allow_origins(["http://localhost:5173"])
        .authorize(owns_cart)
        .allow_sending(Duration::from_secs(1))
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(tumen::config::LogFormat::Text, "info")?;

    shop(Node::builder("web-shop", "node-1").env()).start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/web_shop.rs"]
mod tests;
