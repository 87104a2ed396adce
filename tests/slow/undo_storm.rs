//! `tumen restore --entity` accounts for every message.
//!
//! In each round, clients move money from and to the account `ann` before a backup, after it, and during her restore. Transfers
//! wait, bounce, die and are retried, and a node fails. The [`Ledger`] then predicts every balance from the restore's report.
//!
//! `TUMEN_SEEDS` and `TUMEN_FIRST_SEED` select the seeds.

mod bank;
mod ledger;

use std::cell::RefCell;
use std::panic::catch_unwind;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tumen::testing::TestCluster;
use tumen::{CallOptions, IdempotencyKey, Mode};

use self::bank::{Account, STUCK};
use self::ledger::{Ledger, Payment, Phase, Sort};
use crate::SECOND;
use crate::backup_client::{Backup, Operator};

const ROUNDS: usize = 2;
/// A delay that outlasts the restore.
const LONG: Duration = Duration::from_secs(600);
/// Number of lines of 1 kB that fill several parts of a backup.
const LINES: u64 = 300;

#[test]
fn a_ledger_predicts_every_balance_from_the_report() {
    let mut seeds = tumen_harness::storm_seeds(0, 200);
    if std::env::var_os("TUMEN_SEEDS").is_none() {
        // Two seeds restore both a small and a large entity.
        seeds.end = seeds.end.max(seeds.start + 2);
    }
    let failures: Vec<String> = seeds.filter_map(failure_of).collect();
    assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
}

fn failure_of(seed: u64) -> Option<String> {
    let outcome = catch_unwind(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(Box::pin(run(seed)));
    });
    let panic = outcome.err()?;
    Some(format!("seed {seed}: {}", panic.downcast_ref::<String>().map_or("see its output", String::as_str)))
}

async fn run(seed: u64) {
    STUCK.take();
    let is_strong = seed % 4 >= 2;
    let mode = if is_strong { Mode::Strong } else { Mode::Sync };
    let options = if is_strong { TestCluster::new(3).disks() } else { TestCluster::new(3) };
    let cluster =
        options.seed(seed).start(move |node| node.mode(mode).partitions(4).register::<Account>()).await;

    let storm = Storm { cluster, ledger: RefCell::default(), is_large: seed % 2 == 1 };
    let lines = if storm.is_large { LINES } else { 1 };
    storm.account("ann").note(lines).await.unwrap();
    for _ in 0..ROUNDS {
        storm.round().await;
        assert_eq!(storm.account("ann").lines().await.unwrap(), lines);
    }
    storm.cluster.assert_invariants();
}

struct Storm {
    cluster: TestCluster,
    ledger: RefCell<Ledger>,
    /// True if the restore writes the entity in pieces, while the application pauses.
    is_large: bool,
}

impl Storm {
    async fn round(&self) {
        self.pay_some(Phase::BeforeBackup).await;
        let backup = Operator::of(&self.cluster).back_up().await;
        self.account("ann").note(1).await.unwrap();
        self.stir().await;
        self.pay_some(Phase::AfterBackup).await;

        // A slow network gives the fault and the clients time to meet the restore.
        self.cluster.set_latency(Duration::from_millis(1 + self.cluster.random(20) as u64));
        let drops = self.cluster.random(3) > 0;
        let clients = join_all((0..6).map(|_| self.pay_soon()));
        tokio::join!(biased; self.cluster.random_fault(), self.restore(&backup, drops), clients);
        self.cluster.set_latency(Duration::from_millis(1));

        let delivered = self.ledger.borrow().reported_as_delivered();
        for payment in delivered {
            let balance = self.account(&payment.peer()).balance().await.unwrap();
            assert_eq!(balance, payment.amount, "{payment:?} is left out, but still waits");
        }

        let retried = self.ledger.borrow().retried();
        for payment in retried {
            self.submit(payment).await;
        }
        self.drain().await;

        let predictions = self.ledger.borrow_mut().close_round(drops);
        for (key, possible) in predictions {
            let balance = self.account(&key).balance().await.unwrap();
            assert!(possible.contains(&balance), "{key} has {balance}, and the report predicts {possible:?}");
        }
    }

    async fn pay_some(&self, phase: Phase) {
        let sorts = [Sort::Transfer, Sort::Bounce, Sort::Income, Sort::Deposit, Sort::SentDeposit];
        for _ in 0..2 {
            for _ in 0..2 + self.cluster.random(5) {
                let delay = self.pick(&[Duration::ZERO, Duration::ZERO, SECOND, LONG]);
                self.pay(self.pick(&sorts), phase, delay, self.cluster.random(2) == 0).await;
            }
            self.stir().await;
        }
    }

    /// Pays at about the time of the restore.
    async fn pay_soon(&self) {
        sleep(Duration::from_millis(self.cluster.random(900) as u64)).await;
        let sort = self.pick(&[Sort::Transfer, Sort::Deposit, Sort::SentDeposit]);
        let delay = self.pick(&[Duration::ZERO, LONG]);
        // The ledger can't know on which side of the restore a transfer was, unless the transfer waits.
        self.pay(sort, Phase::DuringRestore, delay, sort == Sort::Transfer).await;
    }

    async fn pay(&self, sort: Sort, phase: Phase, delay: Duration, is_stuck: bool) {
        let payment = self.ledger.borrow_mut().add(sort, phase, delay);
        if is_stuck {
            STUCK.with_borrow_mut(|stuck| stuck.insert(payment.amount));
        }
        self.submit(payment).await;
    }

    /// Retries a payment under its idempotency key, until it is acknowledged.
    async fn submit(&self, payment: Payment) {
        for _ in 0..200 {
            if self.try_submit(payment).await.is_ok() {
                return;
            }
            sleep(SECOND / 2).await;
        }
        panic!("{payment:?} is never acknowledged");
    }

    async fn try_submit(&self, payment: Payment) -> tumen::Result<()> {
        let Payment { sort, amount, delay, .. } = payment;
        let payer = if sort == Sort::Income { payment.peer() } else { "ann".to_owned() };
        let account = self.account(&payer);
        let idempotency_key = Some(IdempotencyKey::new(amount.to_string()).unwrap());
        let options = CallOptions { idempotency_key, ..CallOptions::default() };
        match sort {
            Sort::Transfer | Sort::Bounce => {
                account.with_options(options).pay(payment.peer(), amount, delay).await
            }
            Sort::Income => account.with_options(options).pay("ann".to_owned(), amount, delay).await,
            Sort::Deposit => account.with_options(options).deposit_slowly(amount).await,
            Sort::SentDeposit => account.sender_with(delay, options).credit(amount).await,
        }
    }

    /// Lets some waiting messages arrive, turns some into dead letters, and retries some of those.
    async fn stir(&self) {
        let node = self.cluster.any_node();
        let admin = node.admin();
        STUCK.with_borrow_mut(|stuck| stuck.retain(|_| self.cluster.random(5) > 0));
        sleep(Duration::from_millis(self.cluster.random(700) as u64)).await;

        // An order fails if its message has just been handled.
        for dead in admin.dead_letters("", 100).await.unwrap() {
            if self.cluster.random(2) == 0 {
                drop(admin.retry_message(&dead.id).await);
            }
        }
        for failing in admin.failing_messages("", 100).await.unwrap() {
            if self.cluster.random(2) == 0 {
                drop(admin.skip_message(&failing.id).await);
            }
        }
    }

    /// Runs the restore until its report is complete.
    async fn restore(&self, backup: &Backup, drops: bool) {
        sleep(Duration::from_millis(self.cluster.random(600) as u64)).await;
        for _ in 0..30 {
            let report = self.try_restore(backup, drops).await;
            let is_complete = self.ledger.borrow_mut().read(report.as_ref(), drops);
            // Some operators run the command again to be sure.
            if is_complete && self.cluster.random(4) > 0 {
                return;
            }
            sleep(SECOND).await;
        }
        panic!("the restore never has a complete report");
    }

    async fn try_restore(&self, backup: &Backup, drops: bool) -> Option<Value> {
        let operator = Operator::at(&self.cluster, self.cluster.number_of(self.cluster.any_node().name()));
        let options = format!("drop_messages={drops}&keep_messages={}", !drops);
        let restoring = async {
            if self.is_large {
                operator.restore_large_entity(backup, "account/ann", &options).await
            } else {
                operator.restore_entity(backup, "account/ann", &options).await
            }
        };
        timeout(20 * SECOND, restoring).await.ok()?.ok()
    }

    /// Delivers all messages.
    async fn drain(&self) {
        STUCK.take();
        for _ in 0..10 {
            self.cluster.advance(LONG).await;
            sleep(SECOND).await;

            let node = self.cluster.any_node();
            let backlog = node.admin().message_backlog().await.unwrap();
            if backlog.waiting + backlog.delayed + backlog.dead == 0 {
                return;
            }
            for dead in node.admin().dead_letters("", 100).await.unwrap() {
                node.admin().retry_message(&dead.id).await.unwrap();
            }
        }
        panic!("messages keep waiting");
    }

    fn account(&self, key: &str) -> tumen::EntityRef<Account> {
        self.cluster.any_node().entity::<Account>(key)
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.cluster.random(choices.len())]
    }
}
