//! Tests that use `tumen::testing::explore`: a catalogue of mistakes, the examples, and the options of the kit.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

mod examples;
#[path = "../applications/http_client.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod http_client;
mod local_way;
mod mistakes;
mod options;

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use tumen::testing::{Exploration, TestCluster};

const SECOND: Duration = Duration::from_secs(1);

/// Runs one seed on the default cluster. Returns the kit's report if it fails.
async fn failure_of(exploration: Exploration, seed: u64) -> Option<String> {
    let run = exploration.on(TestCluster::new(3).seed(seed)).into_future();
    let panic = AssertUnwindSafe(run).catch_unwind().await.err()?;
    Some(*panic.downcast::<String>().unwrap())
}
