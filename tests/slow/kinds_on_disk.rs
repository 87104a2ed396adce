//! A node restarts from its disk with other replicated kinds than it had.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::future::join_all;
use tumen::Builder;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask};

use crate::SECOND;
use crate::kinds::{Kind, Sums, add, register};

fn builder(dir: &Path) -> Builder {
    let node =
        Node::builder("shop", "node-1").listen("127.0.0.1:0").http("127.0.0.1:0").set("http_open", "true");
    node.partitions(2).replication(1).mode(Mode::Sync).data_dir(dir)
}

async fn start(node: Builder) -> Node {
    let node = node.start().await.unwrap();
    let ready = tokio::time::timeout(PATIENCE, node.ready()).await;
    ready.unwrap_or_else(|_| panic!("{:?}", node.not_ready())).unwrap();
    node
}

/// Waits until the answer to a `GET` contains this text.
async fn wait_for(node: &Node, path: &'static str, text: &str) {
    let http = node.http_address().unwrap();
    let begun = std::time::Instant::now();
    loop {
        let answer = tokio::task::spawn_blocking(move || ask(http, "GET", path, "", b"")).await.unwrap();
        if answer.text().contains(text) {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "{}", answer.text());
        tokio::time::sleep(SECOND / 20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kinds_come_and_go_between_restarts() {
    if own_process::has_passed() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut sums = Sums::default();
    let all = &[Kind::Bonus, Kind::Credits, Kind::Wallet];
    for kinds in [&[][..], &[Kind::Credits], all, &[], &[Kind::Bonus], all] {
        let node = start(register(builder(dir.path()), kinds)).await;
        sums.add_and_check(&node, kinds).await;
        if kinds == [Kind::Bonus] {
            // This many changes make the replica write its state and trim its log.
            for _ in 0..18 {
                join_all((0..1000).map(async |_| add(&node, Kind::Bonus, 1000, 1).await.unwrap())).await;
            }
            wait_for(&node, "/backup", r#""unregistered":["credits","tumen.entities"]"#).await;
        }
        node.stop().await;
    }
}

/// The worker and the entity of the program that wrote `data-0.1.1.tar.gz`. The keys `tag-0` to `tag-9` have the words
/// `word-0` to `word-9`, and the accounts `user-0` to `user-9` the totals 100 to 109. One partition has a state snapshot.
#[derive(Default, Serialize, Deserialize)]
struct Tags(BTreeMap<String, Vec<String>>);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    total: u64,
}

/// Another type under the name of [`Tags`].
#[derive(Default, Serialize, Deserialize)]
struct Flag(bool);

messages! {
    Words(String) -> Vec<String>;
    Total -> u64;
}

impl Worker for Tags {
    const KIND: &'static str = "tags";
}

impl Replicated for Tags {
    type Change = (String, String);

    fn apply(&mut self, (key, word): Self::Change) {
        self.0.entry(key).or_default().push(word);
    }
}

impl Handle<Words> for Tags {
    async fn handle(&mut self, Words(key): Words, _: &mut Context<Self>) -> Result<Vec<String>> {
        Ok(self.0.get(&key).cloned().unwrap_or_default())
    }
}

impl Worker for Flag {
    const KIND: &'static str = "tags";
}

impl Replicated for Flag {
    type Change = bool;

    fn apply(&mut self, flag: bool) {
        self.0 = flag;
    }
}

impl Entity for Account {
    const KIND: &'static str = "account";
}

impl EntityQuery<Total> for Account {
    fn query(&self, _: Total) -> Result<u64> {
        Ok(self.total)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_version_0_1_1_opens_with_a_further_kind_and_is_rejected_without_one_of_its_own() {
    if own_process::has_passed() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slow/data-0.1.1.tar.gz");
    tumen_harness::archive::unpack(&archive, dir.path());
    let without_tags =
        || register(builder(dir.path()), &[Kind::Bonus]).entity::<Account>(|e| e.queries::<Total>());
    let mut sums = Sums::default();
    let mut check_all = async || {
        let node = start(without_tags().replicated::<Tags>(|w| w.handles::<Words>())).await;
        for n in 0..10 {
            let key = format!("tag-{n}");
            assert_eq!(node.call(&key, Words(key.clone())).await.unwrap(), [format!("word-{n}")]);
            assert_eq!(node.entity::<Account>(format!("user-{n}")).query(Total).await.unwrap(), 100 + n);
        }
        sums.add_and_check(&node, &[Kind::Bonus]).await;
        node.stop().await;
    };

    let refused = without_tags().start().await.unwrap();
    wait_for(&refused, "/ready", "deploy a program that still has `tags`").await;
    refused.stop().await;
    check_all().await;

    // From now on the numbering is recorded.
    start(without_tags()).await.stop().await;
    let unreadable = without_tags().replicated::<Flag>(|w| w).start().await.unwrap();
    wait_for(&unreadable, "/ready", "cannot be read by this program").await;
    wait_for(&unreadable, "/health/cluster", "partitions_unserved").await;
    unreadable.stop().await;
    check_all().await;
}
