//! The application of the demonstration: accounts that pay each other, and audits that count their money concurrently.
//!
//! An audit is the snapshot of Chandy and Lamport. It needs no pause, because messages between two accounts keep their order.
//!
//! ```text
//!  first marker of an audit ─▶ note the balance ─▶ send a marker to all other accounts
//!  deposit before its sender's marker ─▶ it was under way
//! ```
//!
//! So the audit counts only money that an account really had or received. A lost or doubled deposit changes its total.

use std::collections::BTreeSet;

use tumen::Builder;
use tumen::prelude::*;

use super::actors::{Reader, Reporter};

/// Number of accounts. An audit sends a message for each pair.
pub(super) const ACCOUNTS: usize = 8;
/// The balance with which each account begins.
const OPENING: u64 = 12_500;
/// The money of all accounts at their beginning.
pub(super) const OPENING_TOTAL: u64 = ACCOUNTS as u64 * OPENING;
/// Rejection of a transfer that exceeds the balance.
pub(super) const TOO_LITTLE: &str = "the account has too little money";

/// Adds the bank, a kind of singleton and a worker to a node of the demonstration.
pub fn with_bank<S>(node: Builder<S>) -> Builder<S> {
    node.register::<Account>().register::<Reporter>().register::<Reader>()
}

/// The key of an account.
pub(super) fn name(number: usize) -> String {
    format!("account-{}", number % ACCOUNTS + 1)
}

#[derive(Serialize, Deserialize)]
struct Account {
    balance: u64,
    audit: Share,
}

/// One account's part of an audit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Share {
    /// Number of the audit.
    pub(super) number: u64,
    /// The balance when the audit reached this account.
    pub(super) balance: u64,
    /// Sum of the deposits that were in transit to it.
    pub(super) under_way: u64,
    /// The accounts whose markers have not arrived yet.
    pub(super) awaited: BTreeSet<String>,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: OPENING, audit: Share::default() }
    }
}

#[tumen::entity("account")]
impl Account {
    /// Pays another account, and returns the new balance.
    #[http]
    fn transfer(&mut self, cx: &mut EntityContext<Self>, to: String, amount: u64) -> Result<u64> {
        if !others(cx.key())?.contains(&to) {
            return Err(Error::rejected(format!("pay another one of account-1 to account-{ACCOUNTS}")));
        }
        self.balance = self.balance.checked_sub(amount).ok_or_else(|| Error::rejected(TOO_LITTLE))?;
        let from = cx.key().to_owned();
        cx.send_to::<Account>(to).deposit(from, amount)?;
        Ok(self.balance)
    }

    fn deposit(&mut self, from: String, amount: u64) {
        self.balance += amount;
        if self.audit.awaited.contains(&from) {
            self.audit.under_way += amount;
        }
    }

    /// Begins the audit with this number unless it has begun, and returns this account's part of the newest audit.
    #[http]
    fn audit(&mut self, cx: &mut EntityContext<Self>, number: u32) -> Result<Share> {
        self.join_audit(cx, number.into())?;
        Ok(self.audit.clone())
    }

    fn marker(&mut self, cx: &mut EntityContext<Self>, from: String, number: u64) -> Result<()> {
        self.join_audit(cx, number)?;
        if number == self.audit.number {
            self.audit.awaited.remove(&from);
        }
        Ok(())
    }
}

impl Account {
    fn join_audit(&mut self, cx: &mut EntityContext<Self>, number: u64) -> Result<()> {
        if number > self.audit.number {
            let from = cx.key().to_owned();
            self.audit = Share { number, balance: self.balance, under_way: 0, awaited: others(&from)? };
            for other in &self.audit.awaited {
                cx.send_to::<Account>(other).marker(from.clone(), number)?;
            }
        }
        Ok(())
    }
}

/// Returns the other accounts. Rejects a key that is not an account, which would bring money of its own.
fn others(key: &str) -> Result<BTreeSet<String>> {
    let mut all: BTreeSet<String> = (0..ACCOUNTS).map(name).collect();
    if all.remove(key) {
        Ok(all)
    } else {
        Err(Error::rejected(format!("the accounts are account-1 to account-{ACCOUNTS}")))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::{join, join_all};
    use tumen::testing::TestCluster;

    use super::*;

    /// Returns the sum of the balances and the money in transit.
    async fn audit(node: &Node, number: u32) -> (u64, u64) {
        let mut sums = (0, 0);
        for account in (0..ACCOUNTS).map(|at| node.entity::<Account>(name(at))) {
            let mut share = account.audit(number).await.unwrap();
            while !share.awaited.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
                share = account.audit(number).await.unwrap();
            }
            sums = (sums.0 + share.balance, sums.1 + share.under_way);
        }
        sums
    }

    #[tokio::test]
    async fn an_audit_counts_money_under_way_and_finds_a_doubled_deposit() {
        let cluster = TestCluster::new(3).seed(1).start(with_bank).await;
        let node = cluster.node(0);
        let pay = async |from: usize| {
            for _ in 0..20 {
                node.entity::<Account>(name(from)).transfer(name(from + 3), 7).await.unwrap();
            }
        };
        let ((balances, under_way), _) = join(audit(&node, 1), join_all((0..ACCOUNTS).map(pay))).await;
        assert!(under_way > 0);
        assert_eq!(balances + under_way, OPENING_TOTAL);

        assert!(node.entity::<Account>("stranger").transfer(name(0), 1).await.is_err());
        node.entity::<Account>(name(3)).deposit(name(0), 7).await.unwrap();
        let (balances, under_way) = audit(&node, 2).await;
        assert_eq!(balances + under_way, OPENING_TOTAL + 7);
    }
}
