//! Index functions that never return. A simulation can't have them, because it has only one thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tumen::index::Index;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::PATIENCE;

/// True while the function hangs in notes that begin with `!`.
static HANGS: AtomicBool = AtomicBool::new(false);

const TEXT: Index<Note, String> = Index::new("text", |note, values| {
    while note.0.starts_with('!') && HANGS.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(20));
    }
    values.add(&note.0);
});

#[derive(Default, Serialize, Deserialize)]
struct Note(String);

#[tumen::entity("note")]
impl Note {
    fn write(&mut self, text: String) {
        self.0 = text;
    }
}

/// Frees the threads, so that a failed test can exit.
struct Hanging;

impl Hanging {
    fn begin() -> Self {
        HANGS.store(true, Ordering::Relaxed);
        Self
    }
}

impl Drop for Hanging {
    fn drop(&mut self) {
        HANGS.store(false, Ordering::Relaxed);
    }
}

async fn start(setup: impl FnOnce(tumen::Builder) -> tumen::Builder) -> Node {
    let builder = Node::builder("notes", "node-1").memory_only(true).listen("127.0.0.1:0").partitions(8);
    let node = setup(builder.health_interval(Duration::from_millis(50))).start().await.unwrap();
    node.ready().await.unwrap();
    node
}

fn with_index(builder: tumen::Builder) -> tumen::Builder {
    builder.entity::<Note>(|e| e.index(TEXT))
}

async fn wait_until(what: &str, is_reached: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is_reached().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect(what);
}

async fn wait_for_report(node: &Node) {
    let is_reported = async || {
        node.health()
            .reasons
            .iter()
            .any(|it| it.code() == "actor_blocking" && it.to_string().contains("note"))
    };
    wait_until("health names the kind", is_reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_names_the_entity_in_which_it_hangs_and_ends_once_that_is_deleted() {
    if own_process::has_passed() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let node = start(|node| node.data_dir(data.path()).register::<Note>()).await;
    node.entity::<Note>("bad").write("!".into()).await.unwrap();
    node.stop().await;

    let _hanging = Hanging::begin();
    let node = start(|node| with_index(node.data_dir(data.path()))).await;
    wait_for_report(&node).await;
    let is_named = async || node.admin().indexes().await[0].failed.iter().any(|it| it.key == "bad");
    wait_until("the status names the entity", is_named).await;
    for key in 0..16 {
        node.entity::<Note>(key.to_string()).write("fine".into()).await.unwrap();
    }

    node.entities::<Note>().delete("bad").await.unwrap();
    wait_until("the build ends", async || TEXT.find(&node, ..).count().await.is_ok_and(|it| it == 16)).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_that_hangs_fails_while_lookups_and_writes_continue() {
    if own_process::has_passed() {
        return;
    }
    let node = start(with_index).await;
    node.entity::<Note>("bad").write("!".into()).await.unwrap();

    let _hanging = Hanging::begin();
    let reason = node.admin().verify_indexes().await.unwrap_err().to_string();
    assert!(reason.contains(r#""bad" cannot be indexed: its function does not return"#), "{reason}");
    wait_for_report(&node).await;

    let reason = node.entity::<Note>("other").write("!".into()).await.unwrap_err().to_string();
    assert!(reason.contains("its function does not return"), "{reason}");
    node.entity::<Note>("other").write("fine".into()).await.unwrap();
    assert_eq!(TEXT.find(&node, ..).count().await.unwrap(), 2);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_hang_leave_the_node_a_thread() {
    if own_process::has_passed() {
        return;
    }
    let node = start(with_index).await;
    let hanging = Hanging::begin();
    let write = async |key: usize, text: &str| node.entity::<Note>(key.to_string()).write(text.into()).await;

    let written = join_all((0..8).map(|key| write(key, "!"))).await;
    assert!(written.iter().all(Result::is_err));
    wait_for_report(&node).await;
    // One partition's worker is blocked, as by a handler.
    let any_written = futures_util::future::select_ok((8..24).map(|key| Box::pin(write(key, "fine"))));
    drop(any_written.await.unwrap());

    drop(hanging);
    wait_until("the report ends", async || {
        node.health().reasons.iter().all(|it| it.code() != "actor_blocking")
    })
    .await;
    node.stop().await;
}
