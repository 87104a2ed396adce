//! Nothing runs on half-restored data. The tests send the requests of `tumen backup` and `tumen restore`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::sleep;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::Backup;
use tumen::{Builder, Mode};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const PAYERS: u64 = 40;
const ENTITIES: &str = "kinds/tumen.entities";

thread_local! {
    /// The application's code that has run on the nodes of this test.
    static RAN: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

fn ran(what: &'static str) {
    RAN.with_borrow_mut(|all| all.push(what));
}

messages! {
    Promise -> ();
    Credit -> ();
    Balance -> u64;
    Book(String) -> ();
    BookedAtStart -> usize;
    Tick -> ();
    Audited -> u64;
}

#[derive(Default, Serialize, Deserialize)]
struct Account(u64);

impl Entity for Account {
    const KIND: &'static str = "account";

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        ran("on_activate");
        cx.every("tick", SECOND, Tick)
    }

    async fn on_deactivate(&mut self, _: &mut EntityContext<Self>) {
        ran("on_deactivate");
    }

    async fn on_reminder(&mut self, _: &str, cx: &mut EntityContext<Self>) -> Result<()> {
        ran("on_reminder");
        cx.entity::<Self>(cx.key().replace("payer", "payee")).call(Credit).await
    }
}

impl EntityHandler<Promise> for Account {
    async fn handle(&mut self, _: Promise, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("pay", 2 * SECOND)
    }
}

impl EntityHandler<Credit> for Account {
    async fn handle(&mut self, _: Credit, _: &mut EntityContext<Self>) -> Result<()> {
        ran("credit");
        self.0 += 1;
        Ok(())
    }
}

impl EntityHandler<Tick> for Account {
    async fn handle(&mut self, _: Tick, _: &mut EntityContext<Self>) -> Result<()> {
        ran("timer of an entity");
        Ok(())
    }
}

impl EntityQuery<Balance> for Account {
    fn query(&self, _: Balance) -> Result<u64> {
        Ok(self.0)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Ledger {
    booked: BTreeMap<String, ()>,
    #[serde(skip)]
    booked_at_start: usize,
}

impl Worker for Ledger {
    const KIND: &'static str = "ledger";

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        ran("on_start");
        self.booked_at_start = self.booked.len();
        cx.every("tick", SECOND, Tick)
    }

    async fn on_stop(&mut self, _: &mut Context<Self>) {
        ran("on_stop");
    }
}

impl Replicated for Ledger {
    type Change = String;

    fn apply(&mut self, key: String) {
        self.booked.insert(key, ());
    }

    async fn on_handover(&mut self, _: &mut Context<Self>) {
        ran("on_handover");
    }
}

impl Backup for Ledger {
    fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, String)> {
        self.booked.keys().map(|key| (key.clone().into_bytes(), key.clone()))
    }
}

impl Handle<Book> for Ledger {
    async fn handle(&mut self, Book(key): Book, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, key)
    }
}

impl Handle<BookedAtStart> for Ledger {
    async fn handle(&mut self, _: BookedAtStart, _: &mut Context<Self>) -> Result<usize> {
        Ok(self.booked_at_start)
    }
}

impl Handle<Tick> for Ledger {
    async fn handle(&mut self, _: Tick, _: &mut Context<Self>) -> Result<()> {
        ran("timer of a worker");
        Ok(())
    }
}

/// A worker without a log.
#[derive(Default)]
struct Cache;

impl Worker for Cache {
    const KIND: &'static str = "cache";

    async fn on_start(&mut self, _: &mut Context<Self>) -> Result<()> {
        ran("start of a worker without a log");
        Ok(())
    }
}

/// Counts the accounts when it starts.
struct Auditor(u64);

impl Child for Auditor {
    const KIND: &'static str = "auditor";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        ran("start of a child");
        cx.every("tick", SECOND, Tick)?;
        Ok(Self(cx.node_handle().entities::<Account>().count("paye").await?))
    }
}

impl Receive<Audited> for Auditor {
    async fn receive(&mut self, _: Audited, _: &mut ChildContext<Self>) -> Result<u64> {
        Ok(self.0)
    }
}

impl Receive<Tick> for Auditor {
    async fn receive(&mut self, _: Tick, _: &mut ChildContext<Self>) -> Result<()> {
        ran("timer of a child");
        Ok(())
    }
}

fn bank(node: Builder) -> Builder {
    node.kv()
        .entity::<Account>(|e| e.handles::<Promise>().handles::<Credit>().queries::<Balance>())
        .replicated::<Ledger>(|w| w.handles::<Book>().handles::<BookedAtStart>().backs_up())
        .worker::<Cache>(|w| w)
        .child::<Auditor>(|c| c.receives::<Audited>())
}

/// Records by the path that they belong to.
struct Records(BTreeMap<&'static str, Vec<String>>);

/// Backs up a bank whose payers are about to credit their payees.
async fn back_up() -> Records {
    let cluster = TestCluster::new(1).seed(1).start(bank).await;
    let node = cluster.node(0);
    for number in 0..PAYERS {
        node.entity::<Account>(format!("payee-{number}")).call(Credit).await.unwrap();
        node.call(number.to_string(), Book(number.to_string())).await.unwrap();
    }
    node.start_singleton::<Auditor>("restored", ()).await.unwrap();
    join_all((0..PAYERS).map(async |number| {
        node.entity::<Account>(format!("payer-{number}")).call(Promise).await.unwrap();
    }))
    .await;
    let mut records = BTreeMap::<_, Vec<String>>::new();
    let kinds =
        (0..8).flat_map(|index| [ENTITIES, "kinds/ledger"].map(|kind| (kind, format!("/partition-{index}"))));
    for (subject, partition) in kinds.chain([("children", String::new())]) {
        let (status, lines) = http(&cluster, 0, &format!("GET /backup/{subject}{partition}"), &[], "").await;
        assert_eq!(status, 200, "{lines}");
        records
            .entry(subject)
            .or_default()
            .extend(lines.lines().filter(|line| !line.starts_with(r#"{"end""#)).map(str::to_owned));
    }
    cluster.crash(0).await;
    Records(records)
}

/// A restore that has begun, through one node.
struct Restore<'a> {
    cluster: &'a TestCluster,
    node: usize,
    id: u64,
}

impl<'a> Restore<'a> {
    async fn begin(cluster: &'a TestCluster, node: usize) -> Self {
        Self::post(cluster, node, "/restore", r#"{"backup": "monday"}"#).await
    }

    async fn post(cluster: &'a TestCluster, node: usize, path: &str, body: &str) -> Self {
        let (status, json) = http(cluster, node, &format!("POST {path}"), &[], body).await;
        assert_eq!(status, 200, "{json}");
        Self { cluster, node, id: serde_json::from_str::<Value>(&json).unwrap()["id"].as_u64().unwrap() }
    }

    /// Writes the records that contain this text.
    async fn try_write(&self, records: &Records, subject: &str, text: &str) -> (u16, String) {
        let lines: Vec<&str> =
            records.0[subject].iter().map(String::as_str).filter(|line| line.contains(text)).collect();
        assert!(!lines.is_empty());
        http(
            self.cluster,
            self.node,
            &format!("POST /backup/{subject}?restore={}", self.id),
            &[],
            &lines.join("\n"),
        )
        .await
    }

    async fn write(&self, records: &Records, subject: &str, text: &str) {
        let (status, reason) = self.try_write(records, subject, text).await;
        assert_eq!(status, 200, "{reason}");
    }

    async fn finish(self, records: &Records) {
        let restore =
            Self::post(self.cluster, self.node, &format!("/restore/children?restore={}", self.id), "").await;
        assert_eq!(restore.try_write(records, ENTITIES, "").await.0, 409, "the data is in use");
        restore.write(records, "children", "").await;
        sleep(3 * SECOND).await;
        let ran = RAN.take();
        assert!(!ran.iter().any(|what| what.contains("timer") || what.contains("reminder")), "{ran:?}");
        assert_eq!(
            http(self.cluster, self.node, &format!("DELETE /restore?restore={}", restore.id), &[], "")
                .await
                .0,
            204
        );
    }
}

/// Starts a cluster in which all reminders of the backup are overdue.
async fn later_cluster(seed: u64, mode: Mode) -> TestCluster {
    let cluster = TestCluster::new(3).seed(seed).start(move |node| bank(node).partitions(5).mode(mode)).await;
    sleep(10 * SECOND).await;
    cluster
}

async fn assert_whole(cluster: &TestCluster) {
    sleep(3 * SECOND).await;
    let node = cluster.any_node();
    for number in 0..PAYERS {
        assert_eq!(
            node.entity::<Account>(format!("payee-{number}")).query(Balance).await.unwrap(),
            2,
            "payee {number}"
        );
    }
    let booked = node
        .admin()
        .list_partitions()
        .into_iter()
        .map(async |it| node.call_partition(it.id, BookedAtStart).await.unwrap());
    assert_eq!(join_all(booked).await.iter().sum::<usize>() as u64, PAYERS, "on_start saw the whole state");
    assert_eq!(
        node.singleton::<Auditor>("restored").unwrap().call(&node, Audited).await.unwrap(),
        2 * PAYERS
    );
    assert!(node.health().reasons.iter().all(|reason| reason.code() != "restore_unfinished"));
    cluster.assert_invariants();
}

#[tokio::test]
async fn nothing_runs_until_a_restore_has_ended_although_nodes_fail_and_it_is_continued() {
    let records = back_up().await;
    let cluster = later_cluster(2, Mode::Sync).await;
    cluster.node(0).start_singleton::<Auditor>("present", ()).await.unwrap();
    cluster.node(0).entity::<Account>("present").call(Credit).await.unwrap();
    let interrupted = Restore::begin(&cluster, 0).await;
    sleep(SECOND / 10).await;
    RAN.take();
    interrupted.write(&records, ENTITIES, "payer").await;
    interrupted.write(&records, "kinds/ledger", "1").await;
    sleep(5 * SECOND).await;
    assert_eq!(RAN.take(), [""; 0]);
    for number in 0..3 {
        if number != 1 {
            cluster.crash(number).await;
        }
        cluster.restart(number).await;
        cluster.settle().await;
    }
    assert_eq!(RAN.take(), [""; 0]);

    for number in 0..3 {
        let node = cluster.node(number);
        let payee = node.entity::<Account>("payee-1");
        assert_fails(payee.call(Credit).await, "tumen restore --abandon");
        assert_fails(payee.query(Balance).await, "restore is unfinished");
        assert_fails(payee.query_replica(Balance, Duration::MAX).await, "restore is unfinished");
        assert_fails(node.call("1", BookedAtStart).await, "restore is unfinished");
        assert_fails(
            node.singleton::<Auditor>("present").unwrap().call(&node, Audited).await,
            "restore is unfinished",
        );
        for request in
            ["PUT /kv/a", "GET /kv/a", "GET /entities/account", "GET /backup/kinds/ledger/partition-0"]
        {
            let (status, reason) = http(&cluster, number, request, &[], "").await;
            assert!(status == 503 && reason.contains(r#""restoring""#), "{request}: {status} {reason}");
        }
        assert_eq!(node.health().status, Status::Critical);
        for request in ["GET /health/cluster", "GET /restore"] {
            let (_, text) = http(&cluster, number, request, &[], "").await;
            assert!(text.contains("restore of monday is unfinished") && text.contains("--abandon"), "{text}");
        }
    }
    assert_eq!(http(&cluster, 1, "POST /restore", &[], r#"{"backup": "sunday"}"#).await.0, 409);

    let restore = Restore::begin(&cluster, 1).await;
    assert_eq!(interrupted.try_write(&records, ENTITIES, "").await.0, 409);
    restore.write(&records, ENTITIES, "").await;
    restore.write(&records, "kinds/ledger", "").await;
    assert_eq!(RAN.take(), [""; 0]);
    restore.finish(&records).await;
    assert_whole(&cluster).await;
    let node = cluster.node(2);
    assert_eq!(node.singleton::<Auditor>("present").unwrap().call(&node, Audited).await.unwrap(), 2 * PAYERS);
    assert_eq!(node.entity::<Account>("present").query(Balance).await.unwrap(), 1);
}

#[tokio::test]
async fn a_failover_loses_no_record_of_a_restore_in_the_mode_async() {
    let records = back_up().await;
    let cluster = later_cluster(3, Mode::Async).await;
    let restore = Restore::begin(&cluster, 0).await;
    sleep(SECOND / 10).await;
    RAN.take();
    restore.write(&records, ENTITIES, "payer").await;
    restore.write(&records, "kinds/ledger", "").await;
    // Node 0 still acknowledges writes to its partitions, and no replica receives them.
    let own =
        (0..PAYERS).map(|number| format!("payee-{number}")).find(|key| cluster.primary_of(key) == 0).unwrap();
    let own = format!("{own}\"");
    cluster.split(&[0]);
    let heal = async {
        sleep(6 * SECOND).await;
        cluster.heal();
    };
    tokio::join!(restore.write(&records, ENTITIES, &own), heal);
    cluster.settle().await;
    let mut others = Records(records.0.clone());
    others.0.get_mut(ENTITIES).unwrap().retain(|line| !line.contains(&own));
    restore.write(&others, ENTITIES, "payee").await;
    assert_eq!(RAN.take(), [""; 0]);
    restore.finish(&records).await;
    assert_whole(&cluster).await;
}

#[tokio::test]
async fn an_abandoned_restore_lets_the_application_run_on_what_was_written() {
    let records = back_up().await;
    let cluster = later_cluster(4, Mode::Sync).await;
    assert_eq!(http(&cluster, 1, "DELETE /restore", &[], "").await.0, 404);
    let restore = Restore::begin(&cluster, 0).await;
    restore.write(&records, ENTITIES, "payer").await;
    assert_eq!(http(&cluster, 1, "DELETE /restore", &[], "").await.0, 204);
    assert_eq!(restore.try_write(&records, ENTITIES, "payee").await.0, 409);
    sleep(SECOND).await;
    assert_eq!(cluster.node(2).entity::<Account>("payee-7").query(Balance).await.unwrap(), 1);
    let health = cluster.node(2).health();
    assert_eq!(health.reasons.iter().map(|it| it.code()).collect::<Vec<_>>(), ["restore_abandoned"]);
}

#[tokio::test]
async fn the_deletions_of_a_rollback_survive_a_failover_and_end_with_their_id() {
    let cluster = TestCluster::new(3).seed(5).start(|node| bank(node).partitions(1).mode(Mode::Async)).await;
    let primary = cluster.primary_of("a");
    let asked = (primary + 1) % 3;
    let node = cluster.node(asked);
    node.entity::<Account>("payee-1").call(Credit).await.unwrap();
    node.call("1", Book("1".into())).await.unwrap();
    // One request cannot delete all of these.
    for key in 0..3 {
        assert_eq!(http(&cluster, asked, &format!("PUT /kv/{key}"), &[], &"x".repeat(1 << 20)).await.0, 201);
    }
    let first = Restore::begin(&cluster, asked).await;
    let clear = async |kind: &str, cursor: &str| {
        let request = format!("POST /backup/{kind}/partition-0/clear?restore={}", first.id);
        http(&cluster, asked, &request, &[], cursor).await
    };
    let kinds = [(ENTITIES, 2), ("kinds/kv", 3), ("kinds/ledger", 1)];
    for (kind, requests) in kinds {
        let mut cursor = "{}".to_owned();
        for left in (0..requests).rev() {
            let (status, next) = clear(kind, &cursor).await;
            assert_eq!((status, next.contains("null")), (200, left == 0), "{kind}: {next}");
            cursor = next;
        }
    }
    cluster.crash(primary).await;
    cluster.settle().await;
    Restore::begin(&cluster, asked).await;
    assert_eq!(clear("kinds/kv", "{}").await.0, 409);
    assert_eq!(http(&cluster, asked, "DELETE /restore", &[], "").await.0, 204);
    for (kind, _) in kinds {
        let (_, records) = http(&cluster, asked, &format!("GET /backup/{kind}/partition-0"), &[], "").await;
        assert_eq!(records.trim(), r#"{"end":0}"#, "{kind}");
    }
}

#[tokio::test]
async fn a_backup_reads_all_partitions_during_a_deploy_that_implements_backup() {
    let previous = |node: Builder| node.replicated::<Ledger>(|w| w.handles::<Book>());
    let cluster = TestCluster::new(3).seed(1).start(previous).await;
    cluster.deploy(|node| node.replicated::<Ledger>(|w| w.handles::<Book>().backs_up()));
    cluster.restart(0).await;
    cluster.settle().await;
    for index in 0..8 {
        let request = format!("GET /backup/kinds/ledger/partition-{index}");
        let (status, body) = http(&cluster, 0, &request, &[], "").await;
        assert_eq!((status, body.trim()), (200, r#"{"end":0}"#), "partition {index}");
    }
}
