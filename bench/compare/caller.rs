//! Writes to the counters from a caller node, in place of the load generator.

use std::io::Write;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tumen::{Error, Node, Result};

use crate::Counter;

/// Takes the numbers of writers, seconds and keys. Prints fields of the generator's outcome, and fails if a write does.
pub(crate) async fn run(node: &Node, arguments: &[String]) -> Result<()> {
    let numbers: Option<Vec<u64>> = arguments.iter().map(|text| text.parse().ok()).collect();
    let Some(&[writers @ 1..=u64::MAX, seconds @ 1..=u64::MAX, keys @ 1..=u64::MAX]) = numbers.as_deref()
    else {
        return Err(Error::rejected("the arguments are WRITERS SECONDS KEYS, each above 0"));
    };
    node.ready().await?;

    let begun = Instant::now();
    let until = begun + Duration::from_secs(seconds);
    let tasks: JoinSet<_> = (0..writers).map(|seed| write(node.clone(), seed, keys, until)).collect();
    let mut millis = Vec::new();
    for written in tasks.join_all().await {
        millis.extend(written?);
    }

    let count = millis.len();
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    millis.sort_by(f64::total_cmp);
    let [p50, p99] = [50, 99].map(|percent| millis[count * percent / 100]);
    writeln!(std::io::stdout(), r#"{{"acknowledged":{count},"rate":{rate},"p50_ms":{p50},"p99_ms":{p99}}}"#)
        .map_err(Error::rejected)
}

/// Returns the milliseconds of each write.
async fn write(node: Node, mut random: u64, keys: u64, until: Instant) -> Result<Vec<f64>> {
    let mut millis = Vec::new();
    loop {
        // Knuth's linear congruential generator.
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let begun = Instant::now();
        node.entity::<Counter>(format!("k{:05}", (random >> 32) % keys)).add(1).await?;
        millis.push(begun.elapsed().as_secs_f64() * 1e3);
        if begun >= until {
            return Ok(millis);
        }
    }
}
