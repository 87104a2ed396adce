//! The slow tests of effects.

#[path = "../applications/effects/application.rs"]
mod application;
mod control;
mod sql_copy;
mod tenants;
mod versions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext, EffectId};

use self::application::*;
use crate::SECOND;
use crate::http_client::http;

#[tokio::test]
async fn effects_of_one_entity_end_independently_and_each_result_counts_once() {
    use Card::*;
    let bank = Bank::default();
    let cluster = TestCluster::new(1).seed(1).handlers_twice().start(bank.shop()).await;
    let order = order(&cluster, 1);
    order.place_and_fail().await.unwrap_err();
    order.place(vec![Hangs, Panics, Takes(1), Declined, FailsTwice, Huge, CallsBack]).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(order.results().await.unwrap().len(), 6);
    drain(&cluster).await;
    let results = order.results().await.unwrap();
    for [start, end] in [
        ["Hangs None", "within 50s"],
        ["Panics None", "torn"],
        ["Takes(1)", "attempt 1"],
        ["code", "51"],
        ["FailsTwice", "attempt 3"],
        ["Huge None", "cannot be stored"],
        ["CallsBack", "attempt 1"],
    ] {
        assert!(results.iter().any(|it| it.starts_with(start) && it.contains(end)), "{start}: {results:?}");
    }
    assert_eq!([results.len(), bank.attempts()], [7, 13]);
    assert_eq!(BTreeSet::from_iter(order.ids().await.unwrap()), bank.ids());
    let (_, metrics) = http(&cluster, 0, "GET /metrics", &[], "").await;
    assert!(metrics.contains(r#"tumen_effect_failures_total{effect="order.charge"} 4"#), "{metrics}");
}

#[tokio::test]
async fn stops_and_moves_repeat_no_effect_and_calls_continue_meanwhile() {
    move_partitions(Mode::Async, &[Move::Restart(0), Move::Join]).await;
}

#[tokio::test]
#[ignore = "further modes and stops: .ci/full runs it"]
async fn rolling_and_full_restarts_repeat_no_effect() {
    for mode in [Mode::Async, Mode::Strong] {
        move_partitions(
            mode,
            &[Move::Restart(0), Move::Restart(1), Move::Restart(2), Move::RestartAll, Move::Join],
        )
        .await;
    }
}
