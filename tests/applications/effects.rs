//! Effects: results, failures, limits, deletions and stops.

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
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext, EffectId};

use crate::SECOND;
use crate::http_client::http;

/// The outside world: the id of each attempt.
#[derive(Clone, Default)]
struct Bank(Arc<Mutex<Vec<EffectId>>>);

impl Bank {
    /// Returns the number of attempts with this id.
    fn note(&self, id: EffectId) -> usize {
        let mut attempts = self.0.lock();
        attempts.push(id);
        attempts.iter().filter(|it| **it == id).count()
    }

    fn attempts(&self) -> usize {
        self.0.lock().len()
    }

    fn ids(&self) -> BTreeSet<EffectId> {
        self.0.lock().iter().copied().collect()
    }

    fn shop(&self) -> impl Fn(Builder) -> Builder + use<> {
        let bank = self.clone();
        move |node| node.provide(bank.clone()).register::<Order>()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Card {
    Takes(u32),
    Declined,
    FailsTwice,
    Panics,
    Hangs,
    Huge,
    CallsBack,
}

#[tumen::typed_error]
enum PayError {
    Declined { code: u32 },
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    results: Vec<String>,
    ids: Vec<EffectId>,
}

#[tumen::entity("order")]
impl Order {
    type Event = u64;

    const SUPERVISION: Supervision = Supervision::new().stop_within(Duration::from_secs(7));

    fn place(&mut self, cx: &mut EntityContext<Self>, cards: Vec<Card>) -> Result<()> {
        cards.into_iter().try_for_each(|card| cx.effect().charge(card))
    }

    fn place_and_fail(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().charge(Card::Takes(0))?;
        Err(Error::rejected("no"))
    }

    #[effect(then = charged, attempts = 3, within = Duration::from_secs(50), concurrency = 8)]
    async fn charge(cx: &EffectContext, card: Card) -> Result<String, PayError> {
        let attempt = cx.get::<Bank>()?.note(cx.id());
        match card {
            Card::Takes(seconds) => sleep(seconds * SECOND).await,
            Card::Declined => return Err(PayError::Declined { code: 51 }),
            Card::FailsTwice if attempt <= 2 => Err(std::io::Error::other("down"))?,
            Card::FailsTwice => {}
            Card::Panics => panic!("torn"),
            Card::Hangs => std::future::pending().await,
            Card::Huge => return Ok("x".repeat(2 << 20)),
            Card::CallsBack => cx.entity::<Self>(cx.key()).place(Vec::new()).await?,
        }
        Ok(format!("paid in attempt {attempt}"))
    }

    fn charged(&mut self, id: EffectId, card: Card, result: Result<String, PayError>) {
        self.ids.push(id);
        self.results.push(match result {
            Ok(receipt) => format!("{card:?} {receipt}"),
            Err(PayError::Declined { code }) => format!("code {code}"),
            Err(PayError::Tumen(why)) => format!("{card:?} {:?} {why}", why.changed()),
        });
    }

    fn write(&mut self, cx: &mut EntityContext<Self>, failures: usize) -> Result<()> {
        cx.effect().mail(failures)
    }

    #[effect(retry_for = Duration::from_secs(5), first_pause = Duration::from_secs(4))]
    async fn mail(cx: &EffectContext, failures: usize) -> Result<()> {
        if cx.get::<Bank>()?.note(cx.id()) <= failures { Err(Error::failed("no server")) } else { Ok(()) }
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>, cards: Vec<Card>) -> Result<()> {
        cx.delete();
        self.place(cx, cards)?;
        cx.effect().mail(0)
    }

    /// Sends as many messages as a handler may, and continues after an effect was refused for that.
    fn crowd(&mut self, cx: &mut EntityContext<Self>, deletes: bool) -> Result<()> {
        (0..4096).try_for_each(|_| cx.send_to_after::<Self>("other", 3600 * SECOND).place(Vec::new()))?;
        let refusal = cx.effect().charge(Card::Takes(0)).unwrap_err();
        assert!(refusal.to_string().contains("4096 messages"), "{refusal}");
        if deletes {
            cx.delete();
            return Ok(());
        }
        cx.emit(&1)
    }

    fn wake(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("dun", Duration::ZERO)
    }

    async fn on_reminder(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Bank>()?.note(self.ids[0]);
        sleep(5 * SECOND).await;
        Ok(())
    }

    fn results(&self) -> Vec<String> {
        self.results.clone()
    }

    fn ids(&self) -> Vec<EffectId> {
        self.ids.clone()
    }
}

fn order(cluster: &TestCluster, key: impl std::fmt::Display) -> EntityRef<Order> {
    cluster.any_node().entity(key.to_string())
}

async fn drain(cluster: &TestCluster) {
    for _ in 0..200 {
        if cluster.any_node().admin().message_backlog().await.unwrap().waiting == 0 {
            return;
        }
        cluster.advance(SECOND).await;
    }
    panic!("effects still wait: {:?}", cluster.any_node().admin().failing_messages("", 3).await);
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn effects_of_one_entity_end_independently_and_each_result_counts_once() {
    use Card::*;
    let bank = Bank::default();
    let cluster = TestCluster::new(1).handlers_twice().start(bank.shop()).await;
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
async fn a_slow_service_fills_only_the_places_and_the_backlog_of_its_own_effect() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).start(bank.shop()).await;
    for key in 0..20 {
        order(&cluster, key).place(vec![Card::Hangs]).await.unwrap();
    }
    let order = order(&cluster, 0);
    for _ in 0..4 {
        order.place(vec![Card::Hangs; 4090]).await.unwrap();
    }
    sleep(SECOND / 2).await;
    assert_eq!(bank.attempts(), 8);
    let refusal = order.place(vec![Card::Hangs; 24]).await.unwrap_err();
    assert!(matches!(&refusal, Error::BacklogFull(why) if why.contains("order.charge")), "{refusal}");
    order.sender().write(0).await.unwrap();
    sleep(SECOND / 10).await;
    assert_eq!(bank.attempts(), 9);
}

#[tokio::test]
async fn a_handler_at_its_limit_of_messages_can_still_emit_or_delete() {
    let cluster = TestCluster::new(1).start(Bank::default().shop()).await;
    for deletes in [false, true] {
        order(&cluster, deletes).crowd(deletes).await.unwrap();
    }
}

#[tokio::test]
async fn health_reports_an_effect_that_fails_and_none_within_its_limit() {
    let cluster = TestCluster::new(1).start(Bank::default().shop()).await;
    order(&cluster, 1).place(vec![Card::Hangs]).await.unwrap();
    for (seconds, is_stuck) in [(45, false), (15, true)] {
        sleep(seconds * SECOND).await;
        let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
        assert_eq!(health.contains("stuck"), is_stuck, "{health}");
    }
    let node = cluster.node(0);
    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    node.admin().skip_message(&failing.id).await.unwrap_err();
}

#[tokio::test]
async fn a_failure_that_no_method_takes_is_a_dead_letter_and_is_retried_under_its_id() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).start(bank.shop()).await;
    let node = cluster.node(0);
    order(&cluster, 1).write(4).await.unwrap();
    drain(&cluster).await;
    let dead = node.admin().dead_letters("", 9).await.unwrap().remove(0);
    assert_eq!([&*dead.name, dead.from.as_deref().unwrap()], ["order.mail", "order/1"]);
    assert_eq!(dead.message["parameters"]["failures"], 4);
    assert_eq!(bank.attempts(), 3);
    node.admin().retry_message(&dead.id).await.unwrap();
    sleep(SECOND).await;
    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    assert!(failing.error.contains("no server"), "{failing:?}");
    node.admin().retry_message(&failing.id).await.unwrap();
    sleep(SECOND).await;
    assert_eq!([bank.attempts(), bank.ids().len()], [5, 1]);
}

#[tokio::test]
async fn a_result_neither_revives_a_deleted_entity_nor_reaches_its_successor() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).start(bank.shop()).await;
    for key in ["gone", "again"] {
        let order = order(&cluster, key);
        order.place(vec![Card::Takes(2)]).await.unwrap();
        let refusal = order.erase(vec![Card::Takes(0)]).await.unwrap_err();
        assert!(refusal.to_string().contains("deletes its entity"), "{refusal}");
        order.erase(Vec::new()).await.unwrap();
    }
    order(&cluster, "again").place(vec![Card::Takes(1)]).await.unwrap();
    drain(&cluster).await;
    assert_eq!(http(&cluster, 0, "GET /entities/order/gone", &[], "").await.0, 404);
    assert_eq!(order(&cluster, "again").results().await.unwrap(), ["Takes(1) paid in attempt 1"]);
    assert_eq!(bank.ids().len(), 5);
    let dead = cluster.node(0).admin().dead_letters("", 9).await.unwrap();
    assert!(dead.len() == 2 && dead.iter().all(|it| it.error.contains("was deleted")), "{dead:?}");
}

#[tokio::test]
async fn in_async_no_effect_runs_for_a_change_that_a_failover_loses() {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).start(move |node| shop(node).mode(Mode::Async)).await;
    let primary = cluster.primary_of("1");
    let local = cluster.node(primary).entity::<Order>("1");
    local.place(Vec::new()).await.unwrap();
    sleep(SECOND).await;
    cluster.split(&[primary]);
    local.place(vec![Card::Takes(0)]).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(bank.attempts(), 0);
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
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

#[derive(Clone, Copy, PartialEq)]
enum Move {
    Restart(usize),
    RestartAll,
    Join,
}

async fn move_partitions(mode: Mode, moves: &[Move]) {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).disks().start(move |node| shop(node).mode(mode)).await;
    for (step, &next) in moves.iter().enumerate() {
        for key in 0..8 {
            order(&cluster, key).place(vec![Card::Takes(6)]).await.unwrap();
        }
        sleep(SECOND / 10).await;
        let caller = cluster.node((step + 1) % 3);
        let change = async {
            match next {
                Move::Join => drop(cluster.add_node().await),
                Move::RestartAll => {
                    futures_util::future::join_all((0..3).map(|node| cluster.stop(node))).await;
                    cluster.restart_all().await;
                }
                Move::Restart(node) => {
                    cluster.stop(node).await;
                    cluster.restart(node).await;
                }
            }
        };
        let calls = async {
            sleep(2 * SECOND).await;
            let begun = Instant::now();
            for key in (0..8).filter(|_| next != Move::RestartAll) {
                caller.entity::<Order>(key.to_string()).place(Vec::new()).await.unwrap();
            }
            assert!(begun.elapsed() < SECOND, "step {step}: {:?}", begun.elapsed());
        };
        tokio::join!(change, calls);
        cluster.settle().await;
        drain(&cluster).await;
        assert_eq!(bank.attempts(), 8 * (step + 1), "{mode:?}, step {step}");
    }
}

#[tokio::test]
async fn a_stop_lets_a_handler_finish_beside_an_effect() {
    let bank = Bank::default();
    let cluster = TestCluster::new(3).start(bank.shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(0), Card::Takes(4)]).await.unwrap();
    sleep(SECOND).await;
    order(&cluster, 1).wake().await.unwrap();
    sleep(SECOND / 10).await;
    cluster.stop(cluster.primary_of("1")).await;
    sleep(2 * SECOND).await;
    assert_eq!([bank.attempts(), order(&cluster, 1).ids().await.unwrap().len()], [3, 2]);
}

#[tokio::test]
async fn an_effect_that_outlasts_the_stop_time_is_repeated_under_its_id() {
    let cluster = TestCluster::new(3).start(Bank::default().shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(12)]).await.unwrap();
    sleep(SECOND).await;
    let begun = Instant::now();
    cluster.stop(cluster.primary_of("1")).await;
    assert_eq!(begun.elapsed().as_secs(), 7);
    drain(&cluster).await;
    assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Takes(12) paid in attempt 2"]);
}

#[tokio::test]
async fn through_random_faults_each_effect_that_ran_has_one_result() {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).start(move |node| shop(node).mode(Mode::Async)).await;
    for _ in 0..3 {
        for key in 0..8 {
            drop(order(&cluster, key).place(vec![Card::Takes(2), Card::FailsTwice]).await);
        }
        cluster.random_fault().await;
    }
    cluster.settle().await;
    drain(&cluster).await;
    let mut ids = Vec::new();
    for key in 0..8 {
        ids.extend(order(&cluster, key).ids().await.unwrap());
    }
    ids.sort_unstable();
    assert!(ids.len() > 16);
    assert_eq!(ids, Vec::from_iter(bank.ids()));
}
