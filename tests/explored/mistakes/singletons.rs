//! Mistakes of children that do background work.

use tokio::time::sleep;
use tumen::Builder;
use tumen::names::SavedState;
use tumen::prelude::*;
use tumen::testing::Exploration;

use super::{Outside, Twin, explore, retry};
use crate::SECOND;

/// Counts in its saved state, and copies each reading to a database.
struct Meter;

#[tumen::child("meter")]
impl Meter {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let token = (*cx.get::<Twin>()? == Twin::Correct).then_some(cx.fencing_token().0.into());
        let database = cx.get::<Outside>()?;
        let saved = cx.saved_state();

        cx.spawn("count", async move {
            let mut reading: u64 = saved.get()?.unwrap_or(0);
            loop {
                reading += 1;
                saved.save(&reading).await?;
                database.update("meter", token, |_| reading).await;
                sleep(SECOND / 5).await;
            }
        })?;
        Ok(Self)
    }
}

pub(super) fn write_without_fencing_token(twin: Twin) -> Exploration {
    let application = |node: Builder| node.register::<Meter>().singleton::<Meter>("meter", ());
    explore(twin, application, async |cluster| {
        sleep(5 * SECOND).await;
        cluster.end_faults().await;
        sleep(SECOND).await;

        let readings = &cluster.get::<Outside>().data().rows["meter"].values;
        assert!(readings.is_sorted(), "the meter went back: {readings:?}");
    })
}

struct Office;

#[tumen::child("office")]
impl Office {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.schedule("invoices", SECOND).invoice()?;
        Ok(Self)
    }

    async fn invoice(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        let run = cx.scheduled_run().ok_or_else(|| Error::rejected("only the schedule sends invoices"))?;
        let key = (*cx.get::<Twin>()? == Twin::Correct).then(|| run.id().to_owned());
        let invoice = format!("up to {:?}", run.due());
        cx.get::<Outside>()?.order(&invoice, key).await;
        Ok(())
    }
}

pub(super) fn scheduled_run_without_id(twin: Twin) -> Exploration {
    let application = |node: Builder| node.register::<Office>().singleton::<Office>("office", ());
    explore(twin, application, async |cluster| {
        sleep(4 * SECOND).await;
        cluster.end_faults().await;
        sleep(2 * SECOND).await;

        let invoices = cluster.get::<Outside>().data().sorted_orders();
        assert!(!invoices.is_empty());
        assert!(
            invoices.windows(2).all(|pair| pair[0] != pair[1]),
            "an invoice was sent twice: {invoices:?}"
        );
    })
}

const RECORDS: u64 = 10;

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[tumen::entity("tally")]
impl Tally {
    fn count(&mut self) {
        self.0 += 1;
    }

    fn total(&self) -> u64 {
        self.0
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Reading {
    Correct,
    SavesFirst,
    WithoutKey,
}

struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    fn start(cx: &mut ChildContext<Self>, reading: Reading) -> Result<Self> {
        let following = follow(reading, cx.saved_state(), cx.node_handle().entity("records"));
        cx.spawn("follow", following)?;
        Ok(Self)
    }

    fn cursor(&self, cx: &ChildContext<Self>) -> Result<u64> {
        Ok(cx.saved()?.unwrap_or(0))
    }
}

async fn follow(reading: Reading, saved: SavedState, tally: EntityRef<Tally>) -> Result<()> {
    for record in saved.get()?.unwrap_or(0)..RECORDS {
        let next = record + 1;
        if reading == Reading::SavesFirst {
            saved.save(&next).await?;
        }

        if reading == Reading::WithoutKey {
            tally.count().await?;
        } else {
            tally.once_for(record.to_string())?.count().await?;
        }

        saved.save(&next).await?;
        sleep(SECOND / 5).await;
    }
    Ok(())
}

pub(super) fn cursor_saved_before_work(twin: Twin) -> Exploration {
    consume(twin, Reading::SavesFirst)
}

pub(super) fn record_without_key(twin: Twin) -> Exploration {
    consume(twin, Reading::WithoutKey)
}

fn consume(twin: Twin, mistake: Reading) -> Exploration {
    let reading = if twin == Twin::Mistaken { mistake } else { Reading::Correct };
    let application = move |node: Builder| {
        node.register::<Tally>().register::<Consumer>().singleton::<Consumer>("consumer", reading)
    };
    explore(twin, application, async |cluster| {
        sleep(2 * SECOND).await;
        cluster.end_faults().await;

        let client = cluster.client();
        while retry(async || client.child::<Consumer>("consumer").cursor().await).await < RECORDS {
            sleep(SECOND).await;
        }
        sleep(SECOND).await;
        assert_eq!(
            client.entity::<Tally>("records").total().await.unwrap(),
            RECORDS,
            "each record counts once"
        );
    })
}
