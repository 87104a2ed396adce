//! Mistakes of handlers that are retried after they have called another entity.

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::{Exploration, ExploredCluster};

use super::{Twin, explore, retry};
use crate::{SECOND, failure_of};

const ROUNDS: i64 = 10;

#[derive(Default, Serialize, Deserialize)]
struct Counter(i64);

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self, count: i64) {
        self.0 += count;
    }

    fn release(&mut self, count: i64) {
        self.0 -= count;
    }

    fn total(&self) -> i64 {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    unbilled: i64,
    /// The units of the bill that is in progress.
    billing: i64,
}

#[tumen::entity("customer")]
impl Customer {
    /// The correct version undoes nothing, so its retry continues.
    async fn buy(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let stock = cx.entity::<Counter>("charged");
        stock.add(1).await?;
        let shipped = cx.entity::<Counter>("shipped").add(1).await;
        if shipped.is_err() && *cx.get::<Twin>()? == Twin::Mistaken {
            stock.release(1).await?;
        }
        shipped
    }

    fn subscribe(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule("bill", SECOND).bill()
    }

    fn record(&mut self) {
        self.unbilled += 1;
    }

    /// The correct version fixes the units in one run, and charges them in the next.
    async fn bill(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let is_correct = *cx.get::<Twin>()? == Twin::Correct;
        let units = if is_correct { self.billing } else { self.unbilled };
        if units > 0 {
            cx.entity::<Counter>("charged").add(units).await?;
        }
        self.unbilled -= units;
        self.billing = self.unbilled;
        Ok(())
    }
}

fn application(node: Builder) -> Builder {
    node.register::<Customer>().register::<Counter>()
}

async fn assert_charged(cluster: &ExploredCluster) {
    cluster.end_faults().await;
    cluster.advance(120 * SECOND).await;
    let charged = cluster.client().entity::<Counter>("charged").total().await.unwrap();
    // The kit reports a dead letter with its calls.
    let dead = cluster.any_node().admin().dead_letters("", 1).await.unwrap();
    assert!(charged == ROUNDS || !dead.is_empty(), "{charged} units are charged");
}

/// Most seeds end with a dead letter. If a handler is interrupted after its undo, only the test's own count notices.
pub(super) fn undo_without_declaration(twin: Twin) -> Exploration {
    explore(twin, application, async |cluster| {
        for round in 0..ROUNDS {
            let customer = cluster.client().entity::<Customer>(round.to_string());
            retry(async || customer.sender_once_for("buy")?.buy().await).await;
            sleep(SECOND / 10).await;
        }
        assert_charged(cluster).await;
    })
}

pub(super) fn call_from_changing_state(twin: Twin) -> Exploration {
    explore(twin, application, async |cluster| {
        let customer = cluster.client().entity::<Customer>("ann");
        retry(async || customer.subscribe().await).await;
        for round in 0..ROUNDS {
            retry(async || customer.once_for(round.to_string())?.record().await).await;
            sleep(SECOND / 3).await;
        }
        assert_charged(cluster).await;
    })
}

#[tokio::test]
async fn the_report_of_an_undeclared_undo_names_the_calls() {
    let report = failure_of(undo_without_declaration(Twin::Mistaken), 1).await.unwrap();
    assert!(
        report.contains(r#"taken effect: counter.add to "charged", counter.release to "charged""#),
        "{report}"
    );
}
