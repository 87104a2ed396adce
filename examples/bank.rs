//! Durable messages between entities: a bank that never creates or loses money, no matter which node fails.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example bank
//! curl --oauth2-bearer "$(tumen token)" -d '{"balance": 100}' http://127.0.0.1:8101/entities/account/ann/open
//! curl --oauth2-bearer "$(tumen token)" -d '{"balance": 0}' http://127.0.0.1:8101/entities/account/ben/open
//! curl --oauth2-bearer "$(tumen token)" -d '{"to": "ben", "amount": 30}' http://127.0.0.1:8101/entities/account/ann/transfer
//! curl --oauth2-bearer "$(tumen token)" -d '{"to": "nobody", "amount": 5}' http://127.0.0.1:8101/entities/account/ann/transfer    # is refunded
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/entities/account/ann/balance    # 70
//! curl --oauth2-bearer "$(tumen token)" http://127.0.0.1:8101/total    # 100
//!
//! curl --oauth2-bearer "$(tumen token)" -d '{"is_blocked": true}' http://127.0.0.1:8101/entities/account/ben/block
//! curl --oauth2-bearer "$(tumen token)" -d '{"to": "ben", "amount": 1}' http://127.0.0.1:8101/entities/account/ann/transfer
//! cargo run -- messages failing --http http://127.0.0.1:8101    # the deposit waits
//! ```
//!
//! docs/guide/tutorial-entities.md shows how to add nodes.

use std::future::ready;

use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tumen::axum::routing::get;
use tumen::axum::{Json, Router};
use tumen::config::LogFormat;
use tumen::http::Role;
use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    is_open: bool,
    is_blocked: bool,
}

#[tumen::entity("account")]
impl Account {
    /// Opens the account with this balance.
    #[http]
    fn open(&mut self, balance: u32) -> Result<()> {
        if self.is_open {
            return Err(Error::rejected("the account is open already"));
        }

        self.balance = balance.into();
        self.is_open = true;
        Ok(())
    }

    /// Pays another account, and returns the new balance.
    #[http]
    fn transfer(&mut self, cx: &mut EntityContext<Self>, to: String, amount: u64) -> Result<u64> {
        self.balance = self.balance.checked_sub(amount).ok_or_else(|| Error::rejected("too little money"))?;

        // The message is stored with the new balance, or not at all.
        cx.send_to::<Account>(to).deposit(amount)?;
        Ok(self.balance)
    }

    /// A rejected deposit returns to its sender. After any other error it is delivered again.
    fn deposit(&mut self, amount: u64) -> Result<()> {
        if !self.is_open {
            return Err(Error::rejected("there is no such account"));
        }
        if self.is_blocked {
            return Err(Error::failed("the account is blocked"));
        }

        self.balance += amount;
        Ok(())
    }

    #[returned(Account::deposit)]
    fn refund(&mut self, amount: u64) {
        self.balance += amount;
        #[cfg(feature = "metrics")]
        tumen::telemetry::metrics::counter!("bank_refunds_total").increment(1);
    }

    /// Makes the deposits for this account wait, or lets them in again.
    #[http]
    fn block(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
    }

    #[http]
    fn balance(&self) -> u64 {
        self.balance
    }
}

/// Adds up the balances. The accounts are read one after the other, so the sum is the bank's money only while nobody
/// transfers and no deposit is in flight. `tumen backup` takes a consistent snapshot of all accounts and messages.
async fn total(node: Node) -> Result<Json<Value>> {
    let backlog = node.admin().message_backlog().await?;
    let accounts = node.entities::<Account>().export("");
    let total = accounts.try_fold(0, |sum, (_, account)| ready(Ok(sum + account.balance))).await?;

    Ok(Json(json!({ "total": total, "deposits_under_way": backlog.waiting + backlog.dead })))
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Account>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;
    #[cfg(feature = "metrics")]
    tumen::telemetry::install_metrics()?;

    let routes = Router::new().route("/total", get(total));
    let node = application(Node::builder("bank", "node-1")).env();
    node.routes_for(Role::Read, routes).start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/bank.rs"]
mod tests;
