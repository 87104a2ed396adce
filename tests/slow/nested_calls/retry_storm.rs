//! Payments whose handlers fail, undo their calls, read a changed state or pass maps, with slow receivers and clients that
//! retry. Each payment is complete, or a dead letter accounts for the difference.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::panic::catch_unwind;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};

use crate::SECOND;

/// Amount that a client adds to a bill between two attempts.
const ADDED: i64 = 5;

thread_local! {
    /// Number of runs that have passed their deposit, by payment.
    static RUNS: RefCell<BTreeMap<String, u32>> = const { RefCell::new(BTreeMap::new()) };
}

/// What the handler of a payment does besides its deposit.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Habit {
    PassesMap,
    MeetsBusyTill,
    FailsOnce,
    ReadsChangedState,
    Undoes,
    DeclaresUndo,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Call,
    SentMessage,
    Schedule,
    PeriodicSchedule,
}

/// An entry of the ledger, which only the clients write.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Order {
    till: String,
    amount: i64,
    habit: Habit,
}

#[derive(Default, Serialize, Deserialize)]
struct Payment {
    added: i64,
    paid: i64,
}

#[tumen::entity("payment")]
impl Payment {
    async fn pay(&mut self, cx: &mut EntityContext<Self>, order: Order) -> Result<()> {
        let id = cx.key().to_owned();
        let till = cx.entity::<Till>(&order.till);
        let amount = order.amount + self.added;
        let mut parts = HashMap::from([(0, amount)]);
        if order.habit == Habit::PassesMap {
            parts.extend((1..8).map(|part| (part, 0)));
        }

        till.deposit(id.clone(), parts).await?;
        sleep(SECOND / 5).await;

        let run = RUNS.with_borrow_mut(|runs| *runs.entry(id.clone()).and_modify(|it| *it += 1).or_insert(1));
        match order.habit {
            Habit::FailsOnce if run == 1 => return Err(Error::failed("no database")),
            Habit::ReadsChangedState if self.added == 0 => return Err(Error::failed("no database")),
            Habit::Undoes if run == 1 => {
                till.refund(id, amount).await?;
                return Err(Error::failed("no database"));
            }
            Habit::DeclaresUndo if run == 1 => {
                till.refund(id, amount).await?;
                return Err(Error::failed("no database").undone());
            }
            _ => {}
        }

        self.paid += amount;
        cx.cancel_schedule("pay");
        Ok(())
    }

    fn pay_later(&mut self, cx: &mut EntityContext<Self>, order: Order, repeats: bool) -> Result<()> {
        if repeats {
            cx.schedule("pay", SECOND).pay(order)
        } else {
            cx.schedule_once("pay", SECOND).pay(order)
        }
    }

    fn add(&mut self) {
        self.added = ADDED;
    }

    fn paid(&self) -> i64 {
        self.paid
    }
}

/// The money that has arrived, by payment.
#[derive(Default, Serialize, Deserialize)]
struct Till(BTreeMap<String, i64>);

#[tumen::entity("till")]
impl Till {
    fn deposit(&mut self, payment: String, parts: HashMap<u8, i64>) {
        *self.0.entry(payment).or_default() += parts.values().sum::<i64>();
    }

    fn refund(&mut self, payment: String, amount: i64) {
        *self.0.entry(payment).or_default() -= amount;
    }

    /// Keeps the till busy for longer than a call waits.
    async fn count_money(&mut self) {
        sleep(7 * SECOND).await;
    }

    fn received(&self, payment: String) -> i64 {
        self.0.get(&payment).copied().unwrap_or(0)
    }
}

fn bank(node: Builder) -> Builder {
    node.partitions(6).register::<Payment>().register::<Till>()
}

#[test]
fn money_is_conserved_or_a_dead_letter_accounts_for_the_difference() {
    let has_failed = |&seed: &u64| {
        let run = || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().start_paused(true).build().unwrap().block_on(Box::pin(storm(seed)));
        };
        catch_unwind(run).is_err()
    };
    let failed: Vec<u64> = tumen_harness::storm_seeds(1, 40).filter(has_failed).collect();
    assert!(failed.is_empty(), "{} seeds failed: {failed:?}", failed.len());
}

async fn storm(seed: u64) {
    RUNS.take();
    let cluster = TestCluster::new(3).seed(seed).disks().start(bank).await;
    let has_kills = seed.is_multiple_of(2);

    let clients = join_all((0..4).map(|client| place_orders(&cluster, client, has_kills)));
    let (ledgers, ()) = tokio::join!(clients, cause_faults(&cluster, has_kills));
    cluster.settle().await;
    sleep(60 * SECOND).await;

    let node = cluster.any_node();
    let dead = node.admin().dead_letters("", 1000).await.unwrap();
    let mut wrong = Vec::new();
    for (id, order) in ledgers.concat() {
        let paid = node.entity::<Payment>(&id).paid().await.unwrap();
        let received = node.entity::<Till>(&order.till).received(id.clone()).await.unwrap();
        let letter = dead.iter().find(|letter| letter.to == format!("payment/{id}"));

        let due = order.amount + if order.habit == Habit::ReadsChangedState { ADDED } else { 0 };
        let expected = letter.map_or([due, due], |letter| [0, difference(&order, &letter.error)]);
        let may_be_dead = matches!(order.habit, Habit::ReadsChangedState | Habit::Undoes);
        if [paid, received] != expected || (letter.is_some() && !may_be_dead) {
            wrong.push(format!("{id}, {order:?}: paid {paid}, received {received}, {letter:?}"));
        }
    }
    assert!(wrong.is_empty(), "seed {seed}:\n{}", wrong.join("\n"));
}

/// Returns the money that the calls in a dead letter's error have moved.
fn difference(order: &Order, error: &str) -> i64 {
    let is_named = |method| i64::from(error.contains(&format!("till.{method} to {:?}", order.till)));
    order.amount * (is_named("deposit") - is_named("refund"))
}

/// Returns the client's ledger.
async fn place_orders(cluster: &TestCluster, client: usize, has_kills: bool) -> Vec<(String, Order)> {
    let mut ledger = Vec::new();
    for nth in 0..5 {
        let way = [Way::Call, Way::SentMessage, Way::Schedule, Way::PeriodicSchedule][cluster.random(4)];
        let mut habits = vec![Habit::PassesMap, Habit::MeetsBusyTill];
        // A call's own failure is its final reply.
        if way != Way::Call {
            habits.extend([Habit::FailsOnce, Habit::ReadsChangedState]);
        }
        // Nothing records the calls of a run whose node crashes, so tumen can't notice that the next run omits one.
        if way != Way::Call && !has_kills {
            habits.extend([Habit::Undoes, Habit::DeclaresUndo]);
        }

        let habit = habits[cluster.random(habits.len())];
        let till = if habit == Habit::MeetsBusyTill { "busy".into() } else { cluster.random(4).to_string() };
        let order = Order { till, amount: 1 + cluster.random(9) as i64, habit };
        let id = format!("{client}-{nth}-{way:?}");
        place_order(cluster, &id, &order, way).await;
        ledger.push((id, order));
    }
    ledger
}

async fn place_order(cluster: &TestCluster, id: &str, order: &Order, way: Way) {
    if order.habit == Habit::MeetsBusyTill {
        let till = cluster.any_node().entity::<Till>(&order.till);
        drop(tokio::time::timeout(SECOND / 10, till.count_money()).await);
    }

    let key = IdempotencyKey::new(id).unwrap();
    retry(async || {
        let payment = cluster.any_node().entity::<Payment>(id);
        let order = order.clone();
        match way {
            Way::Call => payment.with_idempotency_key(key).pay(order).await,
            Way::SentMessage => {
                let options = CallOptions { idempotency_key: Some(key), ..CallOptions::default() };
                payment.sender_with(Duration::ZERO, options).pay(order).await
            }
            _ => payment.with_idempotency_key(key).pay_later(order, way == Way::PeriodicSchedule).await,
        }
    })
    .await;

    if order.habit == Habit::ReadsChangedState {
        sleep(Duration::from_millis(cluster.random(2500) as u64)).await;
        retry(async || cluster.any_node().entity::<Payment>(id).add().await).await;
    }
}

/// Retries for a minute at least. The ledger has the payment even if it never succeeds.
async fn retry(call: impl AsyncFn() -> Result<()>) {
    for _ in 0..120 {
        if let Ok(Ok(())) = tokio::time::timeout(6 * SECOND, call()).await {
            return;
        }
        sleep(SECOND / 2).await;
    }
}

async fn cause_faults(cluster: &TestCluster, has_kills: bool) {
    for _ in 0..4 {
        sleep(Duration::from_millis(200 + cluster.random(2500) as u64)).await;
        let victim = cluster.random(3);
        if has_kills {
            cluster.kill(victim).await;
        } else {
            cluster.stop(victim).await;
        }
        cluster.restart(victim).await;
    }
}
