//! Local casts on several threads, which a simulation doesn't have.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::PATIENCE;

static HAS_RUN: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
struct InWorker;

#[tumen::worker("in-worker")]
impl InWorker {
    fn run(&mut self) {
        HAS_RUN.store(true, Ordering::SeqCst);
    }
}

#[derive(Default)]
struct InChild;

#[tumen::child("in-child")]
impl InChild {
    fn run(&mut self) {
        HAS_RUN.store(true, Ordering::SeqCst);
    }
}

/// Sends 32 casts with pauses, and keeps its thread until one has run.
fn cast_without_yielding(cast: impl Fn() -> Result<()>) {
    HAS_RUN.store(false, Ordering::SeqCst);
    let begun_at = Instant::now();
    for _ in 0..32 {
        cast().unwrap();
        std::thread::sleep(Duration::from_millis(1));
    }

    while !HAS_RUN.load(Ordering::SeqCst) {
        assert!(begun_at.elapsed() < PATIENCE, "the receiver waits for its sender's thread");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_sender_does_not_hold_up_its_receiver() {
    if own_process::has_passed() {
        return;
    }
    let builder = Node::builder("local", "node-1").memory_only(true).listen("127.0.0.1:0").partitions(1);
    let node = builder.register::<InWorker>().register::<InChild>().start().await.unwrap();
    node.ready().await.unwrap();
    let worker = node.worker::<InWorker>("key");
    let child = node.spawn_child::<InChild>("name", ()).await.unwrap();

    let sender = tokio::spawn(async move {
        worker.run().await.unwrap();
        cast_without_yielding(|| worker.cast().run());
        // A call waits for the remaining casts.
        worker.run().await.unwrap();

        child.run().await.unwrap();
        cast_without_yielding(|| child.cast().run());
    });
    sender.await.unwrap();
}
