//! `tumen restore --entity` for an entity that is never idle. It must change that entity, and no other.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::backup_client::Operator;

const CLIENTS: usize = 4;
/// Time after which a transfer leaves. The restore ends earlier.
const TRANSFER_AFTER: Duration = Duration::from_secs(10);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Wallet {
    deposits: u64,
}

#[tumen::entity("wallet")]
impl Wallet {
    async fn deposit(&mut self) {
        sleep(SECOND / 20).await;
        self.deposits += 1;
    }

    fn order_payment(&mut self, cx: &mut EntityContext<Self>, due_in: Duration) -> Result<()> {
        cx.schedule_once("rent", due_in).transfer("landlord".to_owned(), Duration::ZERO)
    }

    fn transfer(&mut self, cx: &mut EntityContext<Self>, to: String, delay: Duration) -> Result<()> {
        cx.send_to_after::<Self>(to, delay).deposit()
    }

    fn deposits(&self) -> u64 {
        self.deposits
    }
}

/// Backs up a wallet and restores it, while clients deposit.
pub(crate) async fn restore_a_busy_wallet(cluster: &TestCluster) -> Result<(), String> {
    let wallet = |key: &str| cluster.any_node().entity::<Wallet>(key);
    let deposit = async |number: u64| wallet("ann").once_for(format!("deposit:{number}"))?.deposit().await;
    let begun = Cell::new(0);
    let is_over = Cell::new(false);
    let client = async || {
        while !is_over.get() {
            // Each deposit is retried at the end.
            if deposit(begun.replace(begun.get() + 1)).await.is_err() {
                sleep(SECOND / 10).await;
            }
        }
    };

    let restoring = async {
        wallet("ann").order_payment(SECOND).await.unwrap();
        wallet("ann").transfer("early".to_owned(), TRANSFER_AFTER).await.unwrap();
        let backup = Operator::of(cluster).back_up().await;
        wallet("ann").transfer("late".to_owned(), TRANSFER_AFTER).await.unwrap();
        sleep(SECOND + SECOND / 100 * cluster.random(50) as u32).await;

        let report = Operator::of(cluster)
            .restore_entity(&backup, "wallet/ann", "drop_messages=true&skip_overdue=true")
            .await;
        sleep(SECOND / 4).await;
        is_over.set(true);
        report
    };
    let (report, _) = tokio::join!(biased; restoring, join_all((0..CLIENTS).map(|_| client())));
    report?;

    for number in 0..begun.get() {
        deposit(number).await.unwrap();
    }
    sleep(TRANSFER_AFTER).await;
    for (key, expected) in [("ann", begun.get()), ("landlord", 1), ("early", 1), ("late", 0)] {
        let deposits = wallet(key).deposits().await.unwrap();
        if deposits != expected {
            return Err(format!(
                "after the restore of one entity, {key} has {deposits} deposits of {expected}"
            ));
        }
    }
    Ok(())
}
