//! The slow tests of entities.

#[path = "../applications/entities/application.rs"]
mod application;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tumen::{CallOptions, IdempotencyKey};

use self::application::*;
use crate::SECOND;

#[tokio::test]
async fn full_queues_reject_immediately_and_recover() {
    let cluster = start(1, 1).await;
    let begun = Instant::now();
    let call = async |key: String, nth: usize, time: Duration| {
        // Calls with idempotency keys don't wait at their sender.
        let idempotency_key = Some(IdempotencyKey::new(format!("{key} {nth}")).unwrap());
        let then = if time.is_zero() { Then::Return } else { Then::Sleep(time) };
        let result = account(&cluster, key)
            .call_with(Add(1, then), CallOptions { idempotency_key, ..CallOptions::default() })
            .await;
        result
            .err()
            .map(|reason| assert!(reason.code() == "overloaded" && begun.elapsed() < SECOND, "{reason}"))
    };
    let one_key =
        (0..4200).map(|nth| ("hot".to_owned(), nth, if nth == 0 { SECOND } else { Duration::ZERO }));
    let many_keys = (0..2100).map(|nth| (nth.to_string(), 0, 2 * SECOND));
    let results = join_all(one_key.chain(many_keys).map(|(key, nth, time)| call(key, nth, time))).await;
    assert_eq!(results.iter().flatten().count(), (4200 - 1 - 4096) + (2100 + 1 - 2048));
    assert_eq!(account(&cluster, "hot").call(add(0)).await.unwrap(), 4097);
}
