//! Doubt, counted attempts, cancellations and holds.

use super::*;
use crate::sending::backups::{back_up, restore};

/// What the other system does with one attempt.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Answer {
    Pays,
    Declines,
    Fails,
    Hangs,
    RetryAfter(u32),
}

use Answer::*;

#[derive(Default, Serialize, Deserialize)]
struct Invoice {
    results: Vec<String>,
}

#[tumen::entity("invoice")]
impl Invoice {
    fn open(&mut self, cx: &mut EntityContext<Self>, answers: [Answer; 2]) -> Result<EffectId> {
        cx.effect().charge(answers)?;
        Ok(cx.last_effect_id().unwrap())
    }

    #[effect(then = charged, attempts = 2, first_pause = Duration::from_secs(600))]
    async fn charge(cx: &EffectContext, answers: [Answer; 2]) -> Result<(), PayError> {
        cx.get::<Bank>()?.note(cx.id());
        sleep(SECOND).await;
        match answers[cx.attempt() as usize - 1] {
            Pays => return Ok(()),
            Declines => return Err(PayError::Declined { code: 51 }),
            Fails => {}
            Hangs => std::future::pending().await,
            RetryAfter(seconds) => cx.retry_after(seconds * SECOND),
        }
        Err(Error::failed("no answer").into())
    }

    fn charged(&mut self, result: Result<(), PayError>) {
        self.results.push(match result {
            Ok(()) => "paid".into(),
            Err(PayError::Declined { .. }) => "declined".into(),
            Err(PayError::Tumen(why)) => format!("changed {:?}", why.changed()),
        });
    }

    /// Returns the numbers of the prevented effects, and of those that may have run.
    async fn cancel(
        &mut self,
        cx: &mut EntityContext<Self>,
        seconds: u32,
        commits: bool,
    ) -> Result<[usize; 2]> {
        let cancelled = cx.cancel_effects().charge()?;
        sleep(seconds * SECOND).await;
        if !commits {
            return Err(Error::rejected("no"));
        }
        Ok([cancelled.prevented.len(), cancelled.may_have_run.len()])
    }

    fn cancel_one(&mut self, cx: &mut EntityContext<Self>, id: EffectId) -> Result<Vec<EffectId>> {
        Ok(cx.cancel_effect(id)?.prevented)
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().farewell()?;
        cx.cancel_all_effects()?;
        cx.delete();
        cx.effect().farewell()
    }

    #[effect]
    async fn farewell(cx: &EffectContext) -> Result<()> {
        cx.get::<Bank>()?.note(cx.id());
        Ok(())
    }

    fn results(&self) -> Vec<String> {
        self.results.clone()
    }
}

async fn start(nodes: usize) -> (TestCluster, Bank) {
    let bank = Bank::default();
    let provided = bank.clone();
    let setup = move |node: Builder| node.mode(Mode::Sync).provide(provided.clone()).register::<Invoice>();
    (TestCluster::new(nodes).seed(1).disks().start(setup).await, bank)
}

fn invoice(cluster: &TestCluster, key: &str) -> EntityRef<Invoice> {
    cluster.any_node().entity(key)
}

async fn results(cluster: &TestCluster, key: &str) -> Vec<String> {
    invoice(cluster, key).results().await.unwrap()
}

#[tokio::test]
async fn a_rejection_keeps_the_doubt_of_earlier_attempts_and_primaries() -> Result<()> {
    let (cluster, bank) = start(3).await;
    let invoice = invoice(&cluster, "a");
    invoice.open([Declines; 2]).await?;
    for answers in [[RetryAfter(0), Declines], [Hangs, Declines], [RetryAfter(0), Hangs]] {
        invoice.open(answers).await?;
    }
    sleep(3 * SECOND).await;
    cluster.crash(cluster.primary_of("a")).await;
    cluster.settle().await;
    cluster.advance(700 * SECOND).await;

    assert_eq!(results(&cluster, "a").await, ["declined", "changed None", "changed None", "changed None"]);
    assert_eq!(bank.attempts(), 7);
    Ok(())
}

#[tokio::test]
async fn attempts_and_pauses_survive_a_rolling_restart() -> Result<()> {
    let (cluster, bank) = start(3).await;
    for answers in [[Fails; 2], [RetryAfter(900), Pays], [RetryAfter(u32::MAX), Pays]] {
        invoice(&cluster, "a").open(answers).await?;
    }
    let begun = Instant::now();
    sleep(2 * SECOND).await;
    cluster.rolling_restart().await;

    for (second, attempts) in [(440, 3), (899, 4), (905, 5)] {
        cluster.advance(second * SECOND - begun.elapsed()).await;
        assert_eq!(bank.attempts(), attempts, "after {second} s");
    }
    assert_eq!(results(&cluster, "a").await, ["changed None", "changed None", "paid"]);
    Ok(())
}

#[tokio::test]
async fn a_cancellation_ends_the_attempts_and_tells_whether_one_may_have_run() -> Result<()> {
    let (cluster, bank) = start(1).await;
    let invoice = invoice(&cluster, "a");
    let id = invoice.open([Fails, Pays]).await?;
    sleep(2 * SECOND).await;
    let (_, shown) = http(&cluster, 0, "GET /state/entities/invoice/a", &[], "").await;
    assert!(shown.contains(&id.to_string()) && shown.contains("no answer"), "{shown}");

    invoice.open([Pays; 2]).await?;
    invoice.open([Hangs, Pays]).await?;
    sleep(SECOND / 2).await;
    assert_eq!(invoice.cancel(0, true).await?, [0, 3]);
    sleep(SECOND).await;
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.advance(700 * SECOND).await;

    assert_eq!(results(&cluster, "a").await, ["changed None", "paid", "changed None"]);
    assert_eq!(bank.attempts(), 3);
    Ok(())
}

#[tokio::test]
async fn an_effect_waits_for_the_handler_that_cancels_it() -> Result<()> {
    let (cluster, bank) = start(1).await;
    let node = cluster.node(0);
    node.admin().hold_effects().await?;
    let [kept, cancelled] = ["kept", "cancelled"].map(|key| invoice(&cluster, key));
    let id = kept.open([Declines; 2]).await?;
    kept.open([Pays; 2]).await?;
    cancelled.open([Pays; 2]).await?;
    assert_eq!(cancelled.cancel_one(id).await?, []);
    assert_eq!(kept.cancel_one(id).await?, [id]);

    let release = async {
        sleep(SECOND / 10).await;
        node.admin().release_effects().await.unwrap();
    };
    let (rolled_back, counts, ()) = tokio::join!(kept.cancel(2, false), cancelled.cancel(2, true), release);
    rolled_back.unwrap_err();
    assert_eq!(counts?, [1, 0]);
    drain(&cluster).await;

    assert_eq!(results(&cluster, "kept").await, ["changed Some(false)", "paid"]);
    assert_eq!(results(&cluster, "cancelled").await, ["changed Some(false)"]);
    assert_eq!(bank.attempts(), 1);
    Ok(())
}

#[tokio::test]
async fn an_entity_that_cancels_and_deletes_leaves_nothing_behind() -> Result<()> {
    let (cluster, bank) = start(1).await;
    let invoice = invoice(&cluster, "a");
    invoice.open([Fails, Pays]).await?;
    sleep(2 * SECOND).await;
    invoice.open([Pays; 2]).await?;
    sleep(SECOND / 2).await;
    invoice.erase().await?;
    drain(&cluster).await;

    assert_eq!(bank.attempts(), 3);
    assert_eq!(cluster.node(0).admin().message_backlog().await?.dead, 0);
    assert_eq!(cluster.node(0).entities::<Invoice>().count("").await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_hold_outlasts_a_restore_and_a_restart_and_restored_effects_are_in_doubt() -> Result<()> {
    let (cluster, _) = start(3).await;
    cluster.node(0).admin().hold_effects().await?;
    invoice(&cluster, "restored").open([Declines; 2]).await?;
    invoice(&cluster, "skipped").open([Pays; 2]).await?;
    let backup = back_up(&cluster).await;
    drop(cluster);

    let (cluster, bank) = start(1).await;
    cluster.node(0).admin().release_effects().await?;
    assert_eq!(http(&cluster, 0, "PUT /cluster/effects/hold", &[], "").await.0, 204);
    restore(&cluster, &backup).await;
    invoice(&cluster, "new").open([Declines; 2]).await?;
    cluster.rolling_restart().await;
    cluster.advance(60 * SECOND).await;
    let node = cluster.node(0);
    let first = node.admin().effects(None, "", 1).await?;
    assert_eq!([node.admin().effects(None, &first[0].id, 9).await?.len(), bank.attempts()], [2, 0]);

    node.admin().skip_message(&node.admin().effects(Some("invoice/skipped"), "", 9).await?[0].id).await?;
    assert_eq!(http(&cluster, 0, "DELETE /cluster/effects/hold", &[], "").await.0, 204);
    drain(&cluster).await;
    assert_eq!(results(&cluster, "restored").await, ["changed None"]);
    assert_eq!(results(&cluster, "new").await, ["declined"]);
    assert_eq!(bank.attempts(), 2);
    Ok(())
}
