//! The storm's application. It has no effects, and keeps no record of its messages.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tumen::collections::List;
use tumen::prelude::*;

thread_local! {
    /// The amounts whose credit or refund fails, and so keeps waiting.
    pub(super) static STUCK: RefCell<BTreeSet<i64>> = const { RefCell::new(BTreeSet::new()) };
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Account {
    balance: i64,
    lines: List<String>,
}

#[tumen::entity("account")]
impl Account {
    pub(super) fn pay(
        &mut self,
        cx: &mut EntityContext<Self>,
        to: String,
        amount: i64,
        delay: Duration,
    ) -> Result<()> {
        self.balance -= amount;
        cx.send_to_after::<Self>(to, delay).credit(amount)
    }

    pub(super) fn credit(&mut self, cx: &mut EntityContext<Self>, amount: i64) -> Result<()> {
        if !cx.key().starts_with("closed") {
            return self.refund(amount);
        }
        // Half of the stuck bounces wait before they are rejected, and the others afterwards.
        if amount % 2 == 0 {
            check_stuck(amount)?;
        }
        Err(Error::rejected("the account is closed"))
    }

    #[returned(Account::credit)]
    fn refund(&mut self, amount: i64) -> Result<()> {
        check_stuck(amount)?;
        self.balance += amount;
        Ok(())
    }

    pub(super) async fn deposit_slowly(&mut self, amount: i64) {
        tokio::time::sleep(Duration::from_millis(200)).await;
        self.balance += amount;
    }

    /// Adds lines of 1 kB.
    pub(super) fn note(&mut self, count: u64) -> Result<()> {
        for _ in 0..count {
            self.lines.push(&"x".repeat(1000))?;
        }
        Ok(())
    }

    pub(super) fn balance(&self) -> i64 {
        self.balance
    }

    pub(super) fn lines(&self) -> u64 {
        self.lines.len() as u64
    }
}

fn check_stuck(amount: i64) -> Result<()> {
    if STUCK.with_borrow(|stuck| stuck.contains(&amount)) { Err(Error::failed("stuck")) } else { Ok(()) }
}
