//! Meters that count and are deleted, and a table that a projection keeps equal to them. Releases add, change and remove it.

use std::cell::Cell;
use std::collections::BTreeMap;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tumen::EffectContext;
use tumen::entity::{Change, Projected};
use tumen::prelude::*;

use super::Life;
use super::application::KEYS;
use super::model::model;
use super::plan::{Loss, Service, Terms};
use super::promises::Verdict;
use super::rest::within;
use crate::SECOND;

thread_local! {
    /// The version of the projection in the release that starts next. `None`: that release doesn't have the projection.
    pub(super) static VERSION: Cell<Option<u32>> = const { Cell::new(None) };
}

/// The read model.
#[derive(Default)]
pub(super) struct Table {
    /// The position and the count of each key.
    rows: BTreeMap<String, (i64, Option<u64>)>,
    /// A loss of data leaves the table ahead of its meters, so the clients then take new keys.
    losses: u32,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Meter {
    count: u64,
}

#[tumen::entity("meter")]
impl Meter {
    type Event = ();
    const EVENTS_KEPT: u32 = 3;

    fn tick(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.count += 1;
        cx.emit(&())
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[projection(enabled = VERSION.get().is_some(), version = VERSION.get().unwrap_or(0))]
    async fn counts(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        for Projected { position, change, .. } in changes {
            sleep(SECOND / 10).await;
            model(|model| model.table.apply(cx.key(), position, &change));
        }
        Ok(())
    }
}

impl Table {
    fn apply(&mut self, key: &str, position: i64, change: &Change<Meter>) {
        let row = self.rows.entry(key.to_owned()).or_default();
        let count = match change {
            Change::Event(()) => Some(row.1.unwrap_or(0) + 1),
            Change::State(meter) => Some(meter.count),
            _ => None,
        };
        if position > row.0 {
            *row = (position, count);
        }
    }

    fn keys(&self) -> [String; KEYS.len()] {
        KEYS.map(|key| format!("{key}{}", self.losses))
    }
}

impl Life {
    pub(super) async fn run_meters(&self, service: Service, is_over: &CancellationToken) {
        while service != Service::Closed && !is_over.is_cancelled() {
            let ready = self.cluster.ready_nodes();
            if !ready.is_empty() {
                let meter = self.pick(&ready).entity::<Meter>(self.pick(&model(|model| model.table.keys())));
                // The table has to follow the meter, whatever has become of this call.
                drop(if self.cluster.random(6) == 0 { meter.erase().await } else { meter.tick().await });
            }
            is_over.run_until_cancelled(self.sleep_up_to(SECOND / 3)).await;
        }
    }

    /// A release with the projection catches up, also with what happened under one without it.
    pub(super) async fn check_meters(&self, terms: Terms) -> Verdict {
        if matches!(terms.loss, Loss::Memory | Loss::LastChanges) {
            model(|model| model.table.losses += 1);
        }
        if self.orders().release.projection.is_none() {
            return Ok(());
        }

        let node = self.cluster.any_node();
        let has_caught_up = async || match node.admin().projections().await.as_deref() {
            Ok([status]) if status.has_caught_up() => Ok(()),
            other => Err(format!("the projection lags: {other:?}")),
        };
        within(30 * SECOND, has_caught_up).await?;

        for key in model(|model| model.table.keys()) {
            let meter = node.entities::<Meter>().get(&key).await.map_err(|err| err.to_string())?;
            let count = meter.map(|meter| meter.count);
            let row = model(|model| model.table.rows.get(&key).copied());
            if row.and_then(|(_, count)| count) != count {
                return Err(format!("the meter {key} has {count:?}, and its row is {row:?}"));
            }
        }
        Ok(())
    }
}
