//! Backups of the cluster, with the requests of `tumen backup` and `tumen restore --overwrite`, and dumps of the arbiter.

use std::collections::BTreeMap;

use serde_json::Value;
use tokio::time::sleep;
use tumen::testing::TestArbiter;

use super::application::PARTITIONS;
use super::model::{Actor, model};
use super::{Life, Orders};
use crate::SECOND;
use crate::http_client::http;

const ENTITIES: &str = "kinds/tumen.entities";

pub(super) struct Backup {
    entities: String,
    meta: String,
    children: String,
    orders: Orders,
    actors: BTreeMap<String, Actor>,
}

/// All that the arbiter's database holds.
pub(super) struct Dump {
    record: Option<String>,
    copy: Option<String>,
}

impl Dump {
    pub(super) fn restore(self, arbiter: &TestArbiter) {
        arbiter.set_record(self.record);
        arbiter.set_copy(self.copy);
    }
}

impl Life {
    pub(super) async fn dump_database(&self) {
        self.wait_for_copy().await;
        let arbiter = self.cluster.arbiter();
        self.dump.replace(Some(Dump { record: arbiter.record(), copy: arbiter.copy() }));
    }

    pub(super) async fn back_up(&self) {
        sleep(SECOND / 4).await;
        let cut = self.request_number("POST /backup/cuts", "", "cut").await;
        let mut entities = String::new();
        for index in 0..PARTITIONS {
            entities += &self.records(&format!("{ENTITIES}/partition-{index}?cut={cut}")).await;
        }
        self.request(&format!("DELETE /backup/cuts/{cut}"), "").await;

        let mut actors = model(|model| model.back_up());
        // As with `--without ledger`.
        actors.remove("ledger");

        let meta = self.records("meta").await;
        let children = self.records("children").await;
        self.backup.replace(Some(Backup { entities, meta, children, orders: self.orders(), actors }));
    }

    pub(super) async fn restore(&self) {
        let backup = self.backup.take().unwrap();
        let id =
            self.request_number("POST /restore", r#"{"backup": "monday", "overwrite": true}"#, "id").await;
        for (id, actor) in backup.actors {
            model(|model| *model.actor(&id) = actor);
        }
        self.request(&format!("DELETE /backup/messages?restore={id}"), "").await;
        self.upload(ENTITIES, id, &backup.entities).await;
        self.upload("meta", id, &backup.meta).await;

        let id = self.request_number(&format!("POST /restore/children?restore={id}"), "", "id").await;
        self.upload("children", id, &backup.children).await;
        self.request(&format!("DELETE /restore?restore={id}"), "").await;

        let mut orders = self.orders.borrow_mut();
        let is_declared_alike = orders.release.shards == backup.orders.release.shards;
        orders.shards = if is_declared_alike { backup.orders.shards } else { orders.release.shards };
        orders.has_job |= backup.orders.has_job;
    }

    async fn records(&self, subject: &str) -> String {
        let text = self.request(&format!("GET /backup/{subject}"), "").await;
        text.split_inclusive('\n').filter(|line| !line.starts_with(r#"{"end""#)).collect()
    }

    async fn request_number(&self, line: &str, body: &str, field: &str) -> u64 {
        let reply: Value = serde_json::from_str(&self.request(line, body).await).unwrap();
        reply[field].as_u64().unwrap()
    }

    async fn upload(&self, subject: &str, id: u64, records: &str) {
        let existing = if subject.starts_with("kinds/") { "" } else { "&existing=replace" };
        self.request(&format!("POST /backup/{subject}?restore={id}{existing}"), records).await;
    }

    async fn request(&self, line: &str, body: &str) -> String {
        let (status, text) = http(&self.cluster, self.cluster.numbers()[0], line, &[], body).await;
        assert!(status < 300, "{line}: {status} {text}");
        text
    }
}
