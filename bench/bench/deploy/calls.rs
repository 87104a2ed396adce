//! The calls of `bench deploy`. They begin at a fixed rate, so that a child that is away doesn't reduce the load.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::bench::measuring::millis;

const CALL_EVERY: Duration = Duration::from_millis(1);

/// What the calls have seen.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Calls {
    pub(super) made: u64,
    pub(super) failed: u64,
    pub(super) slowest_ms: u64,
    pub(super) first_error: Option<String>,
}

/// Makes numbered calls until the sender of `end` is dropped, and waits for the last of them.
pub(super) async fn run(
    call: impl Fn(u64) -> BoxFuture<'static, tumen::Result<()>>,
    mut end: oneshot::Receiver<()>,
) -> Calls {
    let mut calls = Calls::default();
    let mut open = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(CALL_EVERY);
    loop {
        tokio::select! {
            biased;
            _ = &mut end => break,
            Some((begun, reply)) = open.next() => calls.record(begun, reply),
            _ = ticks.tick() => {
                let reply = call(calls.made);
                open.push(async move { (Instant::now(), reply.await) });
                calls.made += 1;
            }
        }
    }

    while let Some((begun, reply)) = open.next().await {
        calls.record(begun, reply);
    }
    calls
}

impl Calls {
    fn record(&mut self, begun: Instant, reply: tumen::Result<()>) {
        self.slowest_ms = self.slowest_ms.max(millis(begun.elapsed()));
        if let Err(err) = reply {
            self.failed += 1;
            self.first_error.get_or_insert_with(|| err.to_string());
        }
    }
}
