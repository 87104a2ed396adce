//! The options of an exploration, its report, and the stand-in for a kind.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::{Exploration, TestCluster, explore};
use tumen::{Builder, EffectContext};

use crate::{SECOND, failure_of};

#[derive(Default, Serialize, Deserialize)]
struct Bomb;

#[tumen::entity("bomb")]
impl Bomb {
    fn explode(&mut self) {
        tracing::info!("the fuse burns");
        panic!("as requested");
    }

    fn pass_on(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<Self>("other").refuse()
    }

    fn refuse(&mut self) -> Result<()> {
        Err(Error::rejected("as requested"))
    }
}

fn bombs(node: Builder) -> Builder {
    node.mode(Mode::Sync).register::<Bomb>()
}

fn explosion() -> Exploration {
    explore(bombs, async |cluster| {
        cluster.end_faults().await;
        cluster.client().entity::<Bomb>("first").explode().await.unwrap_err();
    })
}

#[tokio::test]
async fn a_report_has_the_seed_and_the_last_lines_with_time_and_node() {
    let report = failure_of(explosion(), 7).await.unwrap();
    assert!(report.starts_with("seed 7 has failed: after "), "{report}");
    assert!(report.ends_with("repeat this run with TUMEN_TEST_SEED=7"), "{report}");
    assert!(report.contains("end the faults"), "{report}");

    let line = report.lines().find(|line| line.contains("the fuse burns")).unwrap();
    assert!(line.contains(" s  node-"), "{line}");
}

#[tokio::test]
async fn panics_dead_letters_and_more_time_can_be_allowed() {
    assert_eq!(failure_of(explosion().allow_panics(), 1).await, None);
    let own_panic = explore(bombs, async |_| panic!("the test's own")).allow_panics();
    assert!(failure_of(own_panic, 1).await.unwrap().contains("the test's own"));

    let dead_letter = explore(bombs, async |cluster| {
        while cluster.client().entity::<Bomb>("first").pass_on().await.is_err() {
            sleep(SECOND).await;
        }
    });
    let report = failure_of(dead_letter.clone(), 1).await.unwrap();
    assert!(
        report.contains("from bomb/first is a dead letter: bomb/other has rejected it (as requested)"),
        "{report}"
    );
    assert_eq!(failure_of(dead_letter.allow_dead_letters(), 1).await, None);

    let wait = explore(bombs, async |_| sleep(10 * SECOND).await);
    assert!(failure_of(wait.clone().within(5 * SECOND), 1).await.unwrap().contains("set `within`"));
    assert_eq!(failure_of(wait, 1).await, None);
}

/// A provider that is absent until this time.
struct Outage(Mutex<Instant>);

#[derive(Default, Serialize, Deserialize)]
struct Letter {
    is_sent: bool,
}

#[tumen::entity("letter")]
impl Letter {
    fn post(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().deliver()
    }

    #[effect(then = delivered, retry_for = Duration::MAX)]
    async fn deliver(cx: &EffectContext) -> Result<()> {
        if Instant::now() < *cx.get::<Outage>()?.0.lock() {
            return Err(Error::failed("the provider is absent"));
        }
        Ok(())
    }

    fn delivered(&mut self, result: Result<()>) {
        self.is_sent = result.is_ok();
    }

    fn is_sent(&self) -> bool {
        self.is_sent
    }
}

#[tokio::test]
async fn the_end_of_the_faults_waits_for_an_effect_or_names_it() {
    let after_outage = |length: Duration| {
        let exploration = explore(
            |node| node.mode(Mode::Sync).register::<Letter>(),
            async move |cluster| {
                *cluster.get::<Outage>().0.lock() += length;
                let letter = cluster.client().entity::<Letter>("first");
                while letter.post().await.is_err() {
                    sleep(SECOND).await;
                }

                cluster.end_faults().await;
                assert!(letter.is_sent().await.unwrap());
            },
        );
        exploration.provide(|| Outage(Mutex::new(Instant::now())))
    };
    assert_eq!(failure_of(after_outage(200 * SECOND), 1).await, None);

    let report = failure_of(after_outage(3600 * SECOND), 1).await.unwrap();
    assert!(
        report.contains("letter.deliver of letter/first still fails: the provider is absent"),
        "{report}"
    );
}

#[tokio::test]
async fn a_seed_repeats_its_run_also_after_others() {
    let hashes = Arc::new(Mutex::new(Vec::new()));
    let own_hashes = Arc::clone(&hashes);
    let exploration = explore(bombs, async move |cluster| {
        for _ in 0..10 {
            cluster.client().entity::<Bomb>("first").refuse().await.unwrap_err();
            sleep(SECOND / 5).await;
        }
        cluster.end_faults().await;
        own_hashes.lock().push(cluster.trace_hash());
    });
    for seed in [3, 4, 3] {
        assert_eq!(failure_of(exploration.clone(), seed).await, None);
    }

    let hashes = hashes.lock();
    assert_eq!(hashes[0], hashes[2]);
    assert_ne!(hashes[0], hashes[1]);
}

#[derive(Default)]
struct Rates;

#[tumen::worker("rates")]
impl Rates {
    fn cents(&self) -> Result<u64> {
        Err(Error::failed("the bank is out of reach"))
    }
}

#[derive(Default)]
struct FixedRates;

#[tumen::worker("rates")]
impl FixedRates {
    fn cents(&self) -> u64 {
        100
    }
}

#[tokio::test]
async fn a_stand_in_answers_for_the_kind_that_it_replaces() {
    let setup = |node: Builder| node.register::<Rates>().without_kind("rates").register::<FixedRates>();
    let cluster = TestCluster::new(1).start(setup).await;
    assert_eq!(cluster.node(0).worker::<Rates>("usd").cents().await.unwrap(), 100);

    let unknown = explore(|node| bombs(node).without_kind("rates"), async |_| {});
    assert!(failure_of(unknown, 1).await.unwrap().contains("the kind rates can't be removed"));
}

#[derive(Default, Serialize, Deserialize)]
struct Parcel {
    /// `changed()` of each effect's error.
    failures: Vec<Option<bool>>,
}

#[tumen::entity("parcel")]
impl Parcel {
    fn post(&mut self, cx: &mut EntityContext<Self>, is_limited: bool) -> Result<()> {
        if is_limited { cx.effect().try_thrice() } else { cx.effect().try_for_an_hour() }
    }

    #[effect(then = thrice_tried, attempts = 3)]
    async fn try_thrice() -> Result<()> {
        Ok(())
    }

    #[effect(then = tried_for_an_hour)]
    async fn try_for_an_hour() -> Result<()> {
        Ok(())
    }

    fn thrice_tried(&mut self, result: Result<()>) {
        self.failures.extend(result.err().map(|why| why.changed()));
    }

    fn tried_for_an_hour(&mut self, result: Result<()>) {
        self.failures.extend(result.err().map(|why| why.changed()));
    }

    fn failures(&self) -> Vec<Option<bool>> {
        self.failures.clone()
    }
}

/// Returns the codes of the failed calls, and `changed()` of the failed effects.
async fn outcomes(
    is_limited: bool,
    options: fn(Exploration) -> Exploration,
) -> (BTreeSet<&'static str>, BTreeSet<Option<bool>>) {
    let seen = Arc::new(Mutex::new((BTreeSet::new(), BTreeSet::new())));
    let own_seen = Arc::clone(&seen);
    let application = |node: Builder| node.mode(Mode::Sync).register::<Parcel>();
    let exploration = explore(application, async move |cluster| {
        let parcels: Vec<_> = (0..30).map(|key| cluster.client().entity::<Parcel>(key.to_string())).collect();
        for parcel in &parcels {
            if let Err(err) = parcel.post(is_limited).await {
                own_seen.lock().0.insert(err.code());
            }
        }

        cluster.end_faults().await;
        for parcel in &parcels {
            let failures = parcel.failures().await.unwrap();
            own_seen.lock().1.extend(failures);
        }
    });

    for seed in 0..4 {
        assert_eq!(failure_of(options(exploration.clone()), seed).await, None);
    }
    seen.lock().clone()
}

#[tokio::test]
async fn each_outcome_of_a_call_and_an_effect_occurs() {
    let (calls, effects) = outcomes(true, |exploration| exploration).await;
    assert!(calls.is_superset(&["overloaded", "timeout"].into()), "{calls:?}");
    assert_eq!(effects, [None, Some(false)].into());
}

#[tokio::test]
async fn a_test_chooses_which_effects_fail_permanently() {
    assert_eq!(outcomes(true, |exploration| exploration.exhaust_effects(false)).await.1, [].into());
    assert_eq!(outcomes(false, |exploration| exploration).await.1, [].into());
    assert_ne!(outcomes(false, |exploration| exploration.exhaust_effects(true)).await.1, [].into());
}

struct Reader;

#[tumen::child("reader")]
impl Reader {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let state = cx.saved_state();
        cx.spawn("read", async move {
            for cursor in 0..=u64::MAX {
                sleep(SECOND / 10).await;
                drop(state.save(&cursor).await);
            }
            Ok(())
        })?;
        Ok(Self)
    }
}

#[tokio::test]
async fn a_report_says_where_a_fault_has_hit_a_task() {
    let application =
        |node: Builder| node.mode(Mode::Sync).register::<Reader>().singleton::<Reader>("reader", ());
    let exploration = explore(application, async |_| {
        sleep(10 * SECOND).await;
        panic!("to see the report");
    });

    let report = failure_of(exploration, 2).await.unwrap();
    let mut interruptions = report.lines().filter(|line| line.contains("task read: interrupted"));
    assert!(interruptions.any(|line| line.contains("its last request was in step")), "{report}");
    assert!(!report.contains("no lease for too long"), "{report}");
}

#[tokio::test]
async fn parallel_seeds_report_the_first_that_fails() {
    let exploration = explore(bombs, async |cluster| assert_eq!(cluster.seed(), 0));
    let run = AssertUnwindSafe(exploration.in_parallel().into_future());
    let report = run.catch_unwind().await.unwrap_err().downcast::<String>().unwrap();
    assert!(report.starts_with("seed 1 has failed"), "{report}");
}
