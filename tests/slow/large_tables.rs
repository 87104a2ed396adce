//! Tables that have moved into files. `TUMEN_TABLE_SEEDS=a..b` runs other seeds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tumen::collections::{List, Map};
use tumen::entity::{EntityEvents, EventId};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey, Watched};
use tumen_actors::store::TableWork;
use tumen_core::partitions::transfers::messages::Shown;

use crate::SECOND;
use crate::http_client::http;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Book {
    pages: Map<u64, String>,
    /// The page of each edit.
    edits: List<u64>,
    notes: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Model {
    /// The checksum of each page.
    pages: BTreeMap<u64, u64>,
    edits: Vec<u64>,
    notes: Vec<String>,
}

messages! {
    Edit(u64, Option<String>) -> usize;
    Remind(Duration) -> ();
    Note -> ();
    Contents -> Model;
}

impl Entity for Book {
    const KIND: &'static str = "book";
    const IDLE_AFTER: Duration = Duration::from_millis(300);

    async fn on_reminder(&mut self, name: &str, _: &mut EntityContext<Self>) -> Result<()> {
        self.notes.push(name.into());
        Ok(())
    }
}

impl EntityEvents for Book {
    type Event = u64;
    const EVENTS_KEPT: u32 = 20;
}

/// Writes or removes a page. Returns the number of pages.
impl EntityHandler<Edit> for Book {
    async fn handle(&mut self, Edit(page, text): Edit, cx: &mut EntityContext<Self>) -> Result<usize> {
        match text {
            Some(text) => self.pages.insert(&page, &text).await?,
            None => self.pages.remove(&page).await?,
        };
        self.edits.push(&page)?;
        cx.emit(&page)?;
        Ok(self.pages.len())
    }
}

impl EntityHandler<Remind> for Book {
    async fn handle(&mut self, Remind(delay): Remind, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("reminder", delay)
    }
}

impl EntityHandler<Note> for Book {
    async fn handle(&mut self, _: Note, _: &mut EntityContext<Self>) -> Result<()> {
        self.notes.push("message".into());
        Ok(())
    }
}

impl EntityAsyncQuery<Contents> for Book {
    async fn answer(&self, _: Contents) -> Result<Model> {
        let pages = self.pages.range(.., usize::MAX).await?;
        Ok(Model {
            pages: pages.iter().map(|(page, text)| (*page, checksum(text))).collect(),
            edits: self.edits.range(..).await?,
            notes: self.notes.clone(),
        })
    }
}

impl Model {
    fn edit(&mut self, page: u64, text: Option<&str>) -> usize {
        match text {
            Some(text) => self.pages.insert(page, checksum(text)),
            None => self.pages.remove(&page),
        };
        self.edits.push(page);
        self.pages.len()
    }
}

fn application(node: Builder) -> Builder {
    node.partitions(2).memory_budget(1_500_000).kv().entity::<Book>(|e| {
        e.handles::<Edit>().handles::<Remind>().handles::<Note>().queries::<Contents>().events_http()
    })
}

fn checksum(text: &str) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    std::hash::Hasher::write(&mut hasher, text.as_bytes());
    std::hash::Hasher::finish(&hasher)
}

/// 1 to 20 KB that hardly compress.
fn text(cluster: &TestCluster) -> String {
    let mut state = cluster.random(1 << 30) as u64;
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'0' + (state >> 58) as u8)
    };
    (0..1000 + cluster.random(19_000)).map(letter).collect()
}

async fn request(cluster: &TestCluster, request: &str, body: &str) -> String {
    let (status, body) = http(cluster, 0, request, &[], body).await;
    assert!(status < 300, "{request}: {status} {body}");
    body
}

/// A field of `/cluster/storage`, added up over all nodes.
async fn storage(cluster: &TestCluster, field: &str) -> u64 {
    let json: Value = serde_json::from_str(&request(cluster, "GET /cluster/storage", "").await).unwrap();
    json["nodes"].as_object().unwrap().values().map(|node| node[field].as_u64().unwrap()).sum()
}

async fn assert_in_files(cluster: &TestCluster) {
    let begun = Instant::now();
    while storage(cluster, "file_bytes").await < 500_000 {
        assert!(begun.elapsed() < 20 * SECOND, "{}", request(cluster, "GET /cluster/storage", "").await);
        sleep(SECOND / 2).await;
    }
}

async fn assert_replicas_equal(cluster: &TestCluster) {
    assert!(storage(cluster, "cache_misses").await > 0, "no file was read");
    let comparison = cluster.any_node().admin().full_sync_everywhere().await.unwrap();
    assert!(comparison.is_equal(), "{comparison:?}");
    cluster.assert_invariants();
}

const WRITERS: usize = 2;
const KEYS: usize = 80;

/// The checksums of the values of one writer.
type Values = BTreeMap<usize, u64>;

/// Retries a request through random nodes until it gets a response.
async fn repeat(cluster: &TestCluster, request: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
    let begun = Instant::now();
    loop {
        let (status, body) = http(cluster, cluster.random(3), request, headers, body).await;
        if status < 300 || status == 404 {
            return (status, body);
        }
        assert!(begun.elapsed() < 2 * MINUTE, "{request}: {status} {body}");
        sleep(SECOND / 5).await;
    }
}

async fn assert_value(cluster: &TestCluster, writer: usize, key: usize, values: &Values) {
    let (status, body) = repeat(cluster, &format!("GET /kv/{writer}-{key}"), &[], "").await;
    let found = (status == 200).then(|| checksum(&body));
    assert_eq!(found.as_ref(), values.get(&key), "seed {}, key {writer}-{key}", cluster.seed());
}

/// Changes its own values and book. Each write is repeated until it is acknowledged, so the model is exact.
async fn write(cluster: &TestCluster, writer: usize, is_done: &Cell<bool>) -> (Values, Model) {
    let mut values = Values::new();
    let mut model = Model::default();
    let mut step = 0;
    while !is_done.get() {
        // The first steps fill the tables.
        let is_filling = step < KEYS;
        let key = if is_filling { step } else { cluster.random(KEYS) };
        let value = (is_filling || cluster.random(5) > 0).then(|| text(cluster));
        let once = format!("{writer}-{step}");
        if is_filling || cluster.random(2) == 0 {
            assert_value(cluster, writer, key, &values).await;
            let request = format!("{} /kv/{writer}-{key}", if value.is_some() { "PUT" } else { "DELETE" });
            repeat(cluster, &request, &[("idempotency-key", &once)], value.as_deref().unwrap_or("")).await;
            match value {
                Some(value) => values.insert(key, checksum(&value)),
                None => values.remove(&key),
            };
        } else {
            let page = key as u64 % 30;
            let begun = Instant::now();
            let idempotency_key = Some(IdempotencyKey::new(once).unwrap());
            let pages = loop {
                let node = cluster.node(cluster.random(3));
                let options = CallOptions { idempotency_key, ..node.call_options() };
                let book = node.entity::<Book>(writer.to_string());
                match book.call_with(Edit(page, value.clone()), options).await {
                    Ok(pages) => break pages,
                    Err(err) => assert!(begun.elapsed() < 2 * MINUTE, "{err}"),
                }
                sleep(SECOND / 5).await;
            };
            assert_eq!(pages, model.edit(page, value.as_deref()), "seed {}", cluster.seed());
        }
        step += 1;
        if !is_filling {
            sleep(SECOND / 12).await;
        }
    }
    assert!(step > KEYS + 20, "{step} steps");
    (values, model)
}

/// Kills the victim or cuts its power, or in `strong` perhaps that of all nodes, and starts them again.
async fn fault(cluster: &TestCluster, victim: usize, is_strong: bool) {
    match cluster.random(if is_strong { 3 } else { 2 }) {
        0 => cluster.kill(victim).await,
        1 => cluster.crash(victim).await,
        _ => cluster.crash_all().await,
    }
    sleep(SECOND / 10 * cluster.random(40) as u32).await;
    cluster.restart_all().await;
}

async fn interrupt(cluster: &TestCluster, victim: usize, work: TableWork) {
    let interrupted = timeout(2 * MINUTE, cluster.interrupt(victim, work)).await;
    assert!(interrupted.is_ok(), "seed {}: no {work:?} on node {victim}", cluster.seed());
}

/// Waits until a copy has sent this many bytes, and returns its sender and receiver.
async fn running_copy(cluster: &TestCluster, len: u64) -> [usize; 2] {
    let begun = Instant::now();
    loop {
        let (moves, _) = cluster.node(0).admin().moves().await;
        let is_running =
            |shown: &&Shown| shown.bytes_done >= len && shown.bytes_total > Some(shown.bytes_done);
        if let Some(Shown { handover, .. }) = moves.iter().find(is_running) {
            return [&handover.from, &handover.to].map(|name| cluster.number_of(name));
        }
        assert!(begun.elapsed() < MINUTE, "seed {}: no copy runs", cluster.seed());
        sleep(SECOND / 50).await;
    }
}

async fn run(seed: u64) {
    let is_strong = seed % 2 == 1;
    eprintln!("seed {seed}: strong {is_strong}");
    let builder = TestCluster::new(3).seed(seed).disks();
    let mode = if is_strong { Mode::Strong } else { Mode::Sync };
    let cluster = builder.start(move |node| application(node).mode(mode)).await;
    let is_done = Cell::new(false);
    let faults = async {
        let victim = cluster.random(3);
        interrupt(&cluster, victim, TableWork::Migration).await;
        fault(&cluster, victim, is_strong).await;
        assert_in_files(&cluster).await;
        for work in [TableWork::Checkpoint, TableWork::Merge] {
            let victim = cluster.random(3);
            interrupt(&cluster, victim, work).await;
            fault(&cluster, victim, is_strong).await;
        }
        cluster.set_bandwidth(Some(2_000_000));
        let receiver = cluster.add_node().await;
        interrupt(&cluster, receiver, TableWork::Copy).await;
        fault(&cluster, receiver, is_strong).await;
        cluster.add_node().await;
        let [sender, _] = running_copy(&cluster, 1).await;
        fault(&cluster, sender, is_strong).await;
        is_done.set(true);
    };
    let writers = join_all((0..WRITERS).map(|writer| write(&cluster, writer, &is_done)));
    let (models, ()) = tokio::join!(biased; writers, faults);
    cluster.settle().await;
    for (writer, (values, model)) in models.iter().enumerate() {
        for key in 0..KEYS {
            assert_value(&cluster, writer, key, values).await;
        }
        let contents = cluster.node(3).entity::<Book>(writer.to_string()).query(Contents).await.unwrap();
        assert_eq!(contents, *model, "seed {seed}");
    }
    assert_in_files(&cluster).await;
    assert_replicas_equal(&cluster).await;
}

fn seeds() -> Range<u64> {
    let seeds = std::env::var("TUMEN_TABLE_SEEDS").unwrap_or_else(|_| "1..4".into());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn nothing_acknowledged_is_lost_by_faults_in_migrations_checkpoints_merges_and_copies() {
    for seed in seeds() {
        // A runtime for each seed, so that the nodes of the previous seed stop.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(run(seed)));
    }
}

#[tokio::test]
async fn a_copy_continues_after_its_connection_broke() {
    let setup = |node| application(node).partitions(1).mode(Mode::Sync);
    let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
    let mut values = Values::new();
    let mut len = 0;
    for key in 0..400 {
        let value = text(&cluster);
        request(&cluster, &format!("PUT /kv/0-{key}"), &value).await;
        len += value.len() as u64;
        values.insert(key, checksum(&value));
    }
    let receiver = (1..3).find(|node| *node != cluster.primary_of("0-0")).unwrap();
    cluster.set_bandwidth(Some(1_000_000));
    cluster.lose_disk(receiver).await;
    cluster.restart(receiver).await;
    running_copy(&cluster, len / 3 * 2).await;
    cluster.split(&[receiver]);
    sleep(10 * SECOND).await;
    let before = cluster.received_bytes(receiver);
    cluster.heal();
    cluster.settle().await;
    let rest = cluster.received_bytes(receiver) - before;
    assert!((len / 20..len / 3 * 2).contains(&rest), "{rest} of {len} bytes arrived after the break");
    for key in values.keys() {
        assert_value(&cluster, 0, *key, &values).await;
    }
    assert_replicas_equal(&cluster).await;
}

async fn assert_books(cluster: &TestCluster, models: &BTreeMap<String, Model>) {
    let node = cluster.any_node();
    let names = Vec::from_iter(models.keys().cloned());
    let books = node.entities::<Book>();
    assert_eq!((books.count("").await.unwrap(), books.count("b1").await.unwrap()), (names.len() as u64, 10));
    assert_eq!(books.keys("", "", usize::MAX).await.unwrap(), names);
    assert_eq!(books.keys("b", &names[4], 7).await.unwrap(), names[5..12]);
    for (name, model) in models {
        assert_eq!(node.entity::<Book>(name).query(Contents).await.unwrap(), *model, "{name}");
    }
}

async fn back_up(cluster: &TestCluster) -> Vec<String> {
    let cut: Value = serde_json::from_str(&request(cluster, "POST /backup/cuts", "").await).unwrap();
    let cut = &cut["cut"];
    let mut lines = Vec::new();
    for partition in 0..2 {
        let path = format!("GET /backup/kinds/tumen.entities/partition-{partition}?cut={cut}");
        lines.extend(request(cluster, &path, "").await.lines().map(String::from));
        let last = lines.pop().unwrap();
        assert!(last.starts_with(r#"{"end""#), "{last:.300}");
    }
    lines
}

async fn restore(cluster: &TestCluster, lines: &[String]) {
    let id_in = |json: String| serde_json::from_str::<Value>(&json).unwrap()["id"].as_u64().unwrap();
    let id = id_in(request(cluster, "POST /restore", r#"{"backup": "monday"}"#).await);
    request(cluster, &format!("DELETE /backup/messages?restore={id}"), "").await;
    for line in lines {
        request(cluster, &format!("POST /backup/kinds/tumen.entities?restore={id}"), line).await;
    }
    let id = id_in(request(cluster, &format!("POST /restore/children?restore={id}"), "").await);
    request(cluster, &format!("DELETE /restore?restore={id}"), "").await;
}

#[tokio::test]
async fn entities_in_files_keep_all_their_features_after_a_failover() {
    let cluster = TestCluster::new(3).seed(1).disks().start(application).await;
    let mut models: BTreeMap<_, _> = (0..24).map(|nth| (format!("b{nth:02}"), Model::default())).collect();
    // These come first, so that the pages push them into files.
    for name in models.keys() {
        let book = cluster.node(0).entity::<Book>(name);
        book.call(Remind(10 * MINUTE)).await.unwrap();
        book.send_after(20 * MINUTE, Note).await.unwrap();
    }
    for page in 0..10 {
        for (name, model) in &mut models {
            let text = text(&cluster);
            model.edit(page, Some(&text));
            cluster.node(0).entity::<Book>(name).call(Edit(page, Some(text))).await.unwrap();
        }
    }
    assert_in_files(&cluster).await;
    assert_books(&cluster, &models).await;

    let primary = cluster.primary_of("b00");
    let book = cluster.node((primary + 1) % 3).entity::<Book>("b00");
    cluster.crash(primary).await;
    cluster.settle().await;
    assert_books(&cluster, &models).await;
    let events = book.watch(EventId::START);
    assert_eq!(book.call(Edit(3, None)).await.unwrap(), models.get_mut("b00").unwrap().edit(3, None));
    let page = |watched: Result<Watched<u64>>| match watched.unwrap() {
        Watched::Event { event, .. } => event,
        Watched::Missed { .. } => panic!("events were missed"),
    };
    let pages: Vec<u64> = events.take_until(sleep(2 * SECOND)).map(page).collect().await;
    assert_eq!(pages, models["b00"].edits);
    cluster.restart_all().await;

    for note in ["reminder", "message"] {
        cluster.advance(11 * MINUTE).await;
        sleep(SECOND).await;
        models.values_mut().for_each(|model| model.notes.push(note.into()));
        assert_books(&cluster, &models).await;
    }

    let lines = back_up(&cluster).await;
    for name in models.keys() {
        let book = cluster.node(0).entity::<Book>(name);
        book.call(Edit(0, None)).await.unwrap();
        book.call(Edit(99, Some(text(&cluster)))).await.unwrap();
    }
    restore(&cluster, &lines).await;
    assert_books(&cluster, &models).await;
    cluster.kill_all().await;
    cluster.restart_all().await;
    assert_books(&cluster, &models).await;

    // That first read may have found everything in the replayed journal.
    assert_in_files(&cluster).await;
    cluster.restart_all().await;
    assert_books(&cluster, &models).await;
    assert_replicas_equal(&cluster).await;
}
