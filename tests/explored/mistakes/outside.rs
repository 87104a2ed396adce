//! A stand-in for the systems outside the cluster. Each request and each response takes a millisecond.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

#[derive(Default)]
pub(super) struct Outside(Mutex<Data>);

#[derive(Clone, Default)]
pub(super) struct Data {
    /// What a provider has carried out, in order.
    pub(super) done: Vec<String>,
    idempotency_keys: BTreeSet<String>,
    pub(super) rows: BTreeMap<String, Row>,
}

#[derive(Clone, Default)]
pub(super) struct Row {
    version: u128,
    /// Each value that the row has had.
    pub(super) values: Vec<u64>,
}

impl Outside {
    /// Carries out an order, unless its key is known.
    pub(super) async fn order(&self, what: &str, idempotency_key: Option<String>) {
        self.request(|data| {
            if idempotency_key.is_none_or(|key| data.idempotency_keys.insert(key)) {
                data.done.push(what.to_owned());
            }
        })
        .await;
    }

    /// Changes the value of a row, unless `version` is smaller than one that the row has seen.
    pub(super) async fn update(&self, key: &str, version: Option<u128>, change: impl FnOnce(u64) -> u64) {
        self.request(|data| {
            let row = data.rows.entry(key.to_owned()).or_default();
            if version.is_none_or(|version| version >= row.version) {
                row.version = version.unwrap_or(0);
                row.values.push(change(row.value()));
            }
        })
        .await;
    }

    /// As [`Self::update`], but each version counts only once.
    pub(super) async fn update_once(
        &self,
        key: &str,
        version: Option<u128>,
        change: impl FnOnce(u64) -> u64,
    ) {
        self.request(|data| {
            let row = data.rows.entry(key.to_owned()).or_default();
            if version.is_none_or(|version| version > row.version) {
                row.version = version.unwrap_or(0);
                row.values.push(change(row.value()));
            }
        })
        .await;
    }

    pub(super) fn data(&self) -> Data {
        self.0.lock().clone()
    }

    async fn request(&self, serve: impl FnOnce(&mut Data)) {
        sleep(Duration::from_millis(1)).await;
        serve(&mut self.0.lock());
        sleep(Duration::from_millis(1)).await;
    }
}

impl Data {
    pub(super) fn sorted_orders(mut self) -> Vec<String> {
        self.done.sort();
        self.done
    }
}

impl Row {
    pub(super) fn value(&self) -> u64 {
        self.values.last().copied().unwrap_or(0)
    }
}
