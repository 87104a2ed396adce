//! A handler's calls take effect once, although a failover makes the handler run again.

mod retries;
mod retry_storm;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, IdempotencyKey};

use crate::SECOND;
use crate::backup_client::Operator;

const ACCOUNTS: usize = 6;

thread_local! {
    static RUNS: Cell<i64> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[tumen::entity("account")]
impl Account {
    /// Pays three equal parts: one by itself, and two at the same time through a middleman.
    async fn pay(
        &mut self,
        cx: &mut EntityContext<Self>,
        to: String,
        part: i64,
        busy: Duration,
    ) -> Result<()> {
        RUNS.set(RUNS.get() + 1);
        cx.entity::<Till>(&to).deposit(part).await?;
        let broker = cx.node_handle().worker::<Broker>(&to);
        let (one, other) =
            tokio::join!(broker.forward(to.clone(), part, busy), broker.forward(to.clone(), part, busy));
        one.and(other)?;
        sleep(busy).await;
        self.0 -= 3 * part;
        Ok(())
    }

    fn pay_later(
        &mut self,
        cx: &mut EntityContext<Self>,
        name: String,
        to: String,
        part: i64,
        busy: Duration,
    ) -> Result<()> {
        cx.schedule_once(&name, busy).pay(to, part, busy)
    }

    /// Fails after its deposit, until the till takes the second one too.
    async fn pay_twice(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
        RUNS.set(RUNS.get() + 1);
        cx.entity::<Till>(&to).deposit(1).await?;
        if !cx.entity::<Till>(&to).deposit_if_open(1).await.map_err(Error::failed)? {
            return Err(Error::failed("no answer"));
        }
        self.0 -= 2;
        Ok(())
    }

    fn pay_twice_later(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
        cx.schedule_once("twice", SECOND).pay_twice(to)
    }

    async fn pay_at_random(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
        RUNS.set(RUNS.get() + 1);
        cx.entity::<Till>(&to).deposit(RUNS.get()).await?;
        sleep(SECOND / 2).await;
        Ok(())
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Till(i64);

#[tumen::entity("till")]
impl Till {
    fn deposit(&mut self, amount: i64) {
        self.0 += amount;
    }

    fn deposit_if_open(&mut self, amount: i64) -> Result<bool> {
        match RUNS.get() {
            ..5 => return Err(Error::rejected("closed")),
            5..8 => return Ok(false),
            8..12 => return Err(Error::failed("jammed")),
            _ => self.0 += amount,
        }
        Ok(true)
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Broker(u64);

#[tumen::worker("broker", replicated)]
impl Broker {
    async fn forward(
        &mut self,
        cx: &mut Context<Self>,
        to: String,
        amount: i64,
        busy: Duration,
    ) -> Result<()> {
        cx.node_handle().entity::<Till>(to).deposit(amount).await?;
        sleep(busy / 4).await;
        cx.commit(self, ())
    }

    fn apply(&mut self, (): ()) {
        self.0 += 1;
    }
}

fn bank(node: Builder) -> Builder {
    node.partitions(6)
        .set("call_deadline", "60s")
        .register::<Account>()
        .register::<Till>()
        .register::<Broker>()
}

/// Returns a key of another node than that of `payer`, and a node that is neither's primary.
fn others(cluster: &TestCluster, payer: &str) -> (String, Node) {
    let first = cluster.primary_of(payer);
    let payee = (0..).map(|nth| format!("payee-{nth}")).find(|key| cluster.primary_of(key) != first).unwrap();
    let client = cluster.node(3 - first - cluster.primary_of(&payee));
    (payee, client)
}

#[tokio::test(start_paused = true)]
async fn a_payment_whose_node_is_killed_is_made_once_and_its_keys_expire_soon() {
    let cluster = TestCluster::new(3).seed(1).disks().start(bank).await;
    let (payee, client) = others(&cluster, "ann");
    let payer = client.entity::<Account>("ann");
    let victim = cluster.primary_of("ann");
    let kill = async {
        sleep(SECOND * 3 / 4).await;
        cluster.kill(victim).await;
    };
    let (paid, ()) = tokio::join!(payer.pay(payee.clone(), 10, SECOND), kill);
    paid.unwrap();
    assert_eq!(RUNS.get(), 2);
    assert_eq!(payer.balance().await.unwrap(), -30);
    assert_eq!(client.entity::<Till>(&payee).balance().await.unwrap(), 30);

    let operator = Operator::at(&cluster, cluster.number_of(client.name()));
    assert_eq!(operator.back_up().await.keys.lines().count(), 5);
    cluster.advance(200 * SECOND).await;
    assert_eq!(operator.back_up().await.keys, "");
}

#[tokio::test(start_paused = true)]
async fn a_second_run_with_other_content_fails_instead_of_taking_effect() {
    let cluster = TestCluster::new(3).seed(1).start(bank).await;
    let (payee, client) = others(&cluster, "ann");
    let payer = client.entity::<Account>("ann");
    let victim = cluster.primary_of("ann");
    let kill = async {
        sleep(SECOND / 4).await;
        cluster.kill(victim).await;
    };
    let (paid, ()) = tokio::join!(payer.pay_at_random(payee.clone()), kill);
    let error = paid.unwrap_err();
    assert!(error.to_string().contains("with other content") && error.changed().is_none(), "{error}");
    assert_eq!(client.entity::<Till>(&payee).balance().await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn stored_work_that_is_retried_repeats_only_its_failed_calls_and_leaves_no_keys() {
    for is_sent in [true, false] {
        RUNS.set(0);
        let setup = |node| bank(node).set("idempotency_retention", "10s");
        let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
        let payer = cluster.node(0).entity::<Account>("ann");
        match is_sent {
            true => payer.sender().pay_twice("bob".into()).await.unwrap(),
            false => payer.pay_twice_later("bob".into()).await.unwrap(),
        }
        sleep(600 * SECOND).await;

        assert_eq!((RUNS.get(), payer.balance().await.unwrap()), (12, -2));
        assert_eq!(cluster.node(0).entity::<Till>("bob").balance().await.unwrap(), 2);
        assert_eq!(Operator::at(&cluster, 0).back_up().await.keys, "");
    }
}

/// Each client repeats a payment with its key until it is acknowledged, and then enters it in the ledger. The payment is a
/// call, a sent message or a schedule.
async fn storm(seed: u64) {
    let cluster = TestCluster::new(3).seed(seed).disks().start(bank).await;
    let pay = async |client: usize| {
        let mut ledger = Vec::new();
        for nth in 0..12 {
            let [from, to] = [(); 2].map(|()| cluster.random(ACCOUNTS));
            let part = 1 + cluster.random(9) as i64;
            let busy = Duration::from_millis(cluster.random(400) as u64);
            let key = IdempotencyKey::new(format!("{client}-{nth}")).unwrap();
            let way = cluster.random(3);
            for attempt in 0..=u32::MAX {
                let payer = cluster.any_node().entity::<Account>(from.to_string());
                let keyed = payer.with_idempotency_key(key);
                let paying = async {
                    match way {
                        0 => keyed.pay(to.to_string(), part, busy).await,
                        1 => {
                            payer
                                .sender_with(
                                    Duration::ZERO,
                                    tumen::CallOptions { idempotency_key: Some(key), ..Default::default() },
                                )
                                .pay(to.to_string(), part, busy)
                                .await
                        }
                        _ => keyed.pay_later(format!("{client}-{nth}"), to.to_string(), part, busy).await,
                    }
                };
                match tokio::time::timeout(5 * SECOND, paying).await {
                    Ok(Ok(())) => break,
                    outcome => assert!(attempt < 100, "{outcome:?}"),
                }
                sleep(SECOND / 4).await;
            }
            ledger.push((from, to, 3 * part));
        }
        ledger
    };
    let faults = async {
        for _ in 0..6 {
            sleep(Duration::from_millis(200 + cluster.random(1500) as u64)).await;
            let victim = cluster.random(3);
            if cluster.random(2) == 0 {
                cluster.kill(victim).await;
            } else {
                cluster.stop(victim).await;
            }
            cluster.restart(victim).await;
        }
    };
    let (ledgers, ()) = tokio::join!(join_all((0..4).map(pay)), faults);

    let mut expected: BTreeMap<usize, [i64; 2]> = (0..ACCOUNTS).map(|number| (number, [0; 2])).collect();
    for (from, to, amount) in ledgers.concat() {
        expected.get_mut(&from).unwrap()[0] -= amount;
        expected.get_mut(&to).unwrap()[1] += amount;
    }
    cluster.settle().await;
    sleep(20 * SECOND).await;
    let node = cluster.any_node();
    for (number, balances) in expected {
        let paid = node.entity::<Account>(number.to_string()).balance().await.unwrap();
        let received = node.entity::<Till>(number.to_string()).balance().await.unwrap();
        assert_eq!([paid, received], balances, "seed {seed}, account {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn money_follows_the_ledger_through_a_storm_of_kills_moves_and_retries() {
    for seed in tumen_harness::storm_seeds(1, 40) {
        storm(seed).await;
    }
}
