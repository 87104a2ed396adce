//! Correct applications that a test kit could easily take for faulty ones.

use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::Exploration;
use tumen::{Builder, EffectContext};
use tumen_harness::quick_or_long;

use super::{Twin, explore, retry};
use crate::{SECOND, failure_of};

async fn assert_passes(exploration: Exploration, quick_seeds: u64) {
    for seed in 0..quick_or_long(quick_seeds, 30) {
        if let Some(report) = failure_of(exploration.clone(), seed).await {
            panic!("{report}");
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Feed {
    is_open: bool,
    pages: u32,
}

#[tumen::entity("feed")]
impl Feed {
    fn open(&mut self, cx: &mut EntityContext<Self>, wait: Duration, last_page: u32) -> Result<()> {
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(());
        }
        cx.effect().poll(wait, last_page)
    }

    #[effect(then = polled, within = Duration::MAX)]
    async fn poll(wait: Duration, last_page: u32) -> Result<()> {
        let _ = last_page;
        sleep(wait).await;
        Ok(())
    }

    fn polled(
        &mut self,
        cx: &mut EntityContext<Self>,
        wait: Duration,
        last_page: u32,
        result: Result<()>,
    ) -> Result<()> {
        self.pages += u32::from(result.is_ok());
        if self.pages == last_page {
            return Ok(());
        }
        cx.effect().poll(wait, last_page)
    }

    fn pages(&self) -> u32 {
        self.pages
    }
}

fn feed(wait: Duration, last_page: u32, pages_min: u32) -> Exploration {
    explore(Twin::Correct, Builder::register::<Feed>, async move |cluster| {
        let feed = cluster.client().entity::<Feed>("news");
        retry(async || feed.open(wait, last_page).await).await;

        cluster.end_faults().await;
        let pages = feed.pages().await.unwrap();
        assert!(pages >= pages_min, "only {pages} pages");
    })
}

#[tokio::test]
async fn an_endless_long_poll_passes() {
    assert_passes(feed(25 * SECOND, u32::MAX, 1), 1).await;
}

#[tokio::test]
async fn an_endless_quick_poll_passes() {
    assert_passes(feed(SECOND / 20, u32::MAX, 1), 1).await;
}

#[tokio::test]
async fn a_finite_chain_of_effects_is_awaited() {
    assert_passes(feed(2 * SECOND, 50, 50), 1).await;
}

#[tokio::test]
async fn an_effect_that_never_returns_is_named() {
    let report = failure_of(feed(7200 * SECOND, 1, 1), 1).await.unwrap();
    assert!(report.contains("feed.poll of feed/news is still running"), "{report}");
}

#[tokio::test]
async fn a_task_of_the_test_answers_the_seeds() {
    let (requests, mut received) = mpsc::unbounded_channel::<oneshot::Sender<u64>>();
    let server = tokio::spawn(async move {
        while let Some(reply) = received.recv().await {
            let _ = reply.send(7);
        }
    });

    let exploration = explore(Twin::Correct, Builder::register::<Feed>, async move |_| {
        let (reply, answer) = oneshot::channel();
        requests.send(reply).unwrap();
        assert_eq!(answer.await, Ok(7));
    });
    assert_passes(exploration, 1).await;
    server.await.unwrap();
}

/// One connection that all attempts share, and the longest wait for it.
#[derive(Default)]
struct Connection(Mutex<Duration>);

#[derive(Default, Serialize, Deserialize)]
struct Report;

#[tumen::entity("report")]
impl Report {
    fn file(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().upload()
    }

    #[effect]
    async fn upload(cx: &EffectContext) -> Result<()> {
        let begun = Instant::now();
        let connection = cx.get::<Connection>()?;
        let mut longest_wait = connection.0.lock().await;
        *longest_wait = begun.elapsed().max(*longest_wait);
        sleep(Duration::from_millis(1)).await;
        Ok(())
    }
}

#[tokio::test]
async fn an_attempt_that_timed_out_frees_its_lock() {
    let exploration = explore(Twin::Correct, Builder::register::<Report>, async |cluster| {
        for key in 0..20 {
            retry(async || cluster.client().entity::<Report>(key.to_string()).file().await).await;
        }

        cluster.end_faults().await;
        // A frozen node keeps the lock for some seconds.
        let longest_wait = *cluster.get::<Connection>().0.lock().await;
        assert!(longest_wait < 15 * SECOND, "an attempt has waited for {longest_wait:?}");
    });
    assert_passes(exploration.provide(Connection::default), 4).await;
}
