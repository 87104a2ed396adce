//! An exploration runs the local way, as production does, and still loses its messages.

use std::sync::atomic::{AtomicUsize, Ordering};

use tumen::prelude::*;
use tumen::testing::explore;

use crate::failure_of;

static PASSED_BUFFERS: AtomicUsize = AtomicUsize::new(0);
static FAILED_CALLS: AtomicUsize = AtomicUsize::new(0);

#[derive(Default)]
struct Desk;

#[tumen::worker("desk")]
impl Desk {
    fn capacity(&mut self, bytes: Vec<u8>) -> usize {
        bytes.capacity()
    }
}

#[derive(Default)]
struct Clerk;

#[tumen::worker("clerk")]
impl Clerk {
    /// The desk has the same key, so it runs on the same node.
    async fn visit(&mut self, cx: &mut Context<Self>) {
        // A decoded copy doesn't have the spare capacity of the original.
        let mut bytes = Vec::with_capacity(777);
        bytes.resize(700, 7);
        match cx.node_handle().worker::<Desk>("key").capacity(bytes).await {
            Ok(777) => PASSED_BUFFERS.fetch_add(1, Ordering::Relaxed),
            Ok(_) => 0,
            Err(_) => FAILED_CALLS.fetch_add(1, Ordering::Relaxed),
        };
    }
}

#[tokio::test]
async fn local_calls_pass_values_and_suffer_losses() {
    for seed in 1..=3 {
        let visits = explore(
            |node| node.register::<Desk>().register::<Clerk>(),
            async |cluster| {
                for _ in 0..20 {
                    drop(cluster.client().worker::<Clerk>("key").visit().await);
                }
                cluster.end_faults().await;
            },
        );
        assert_eq!(failure_of(visits, seed).await, None);
    }
    let passed = PASSED_BUFFERS.load(Ordering::Relaxed);
    assert!(passed > 20, "{passed}");
    assert!(FAILED_CALLS.load(Ordering::Relaxed) > 0);
}
