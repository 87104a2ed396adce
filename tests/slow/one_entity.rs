//! `tumen restore --entity` changes exactly one entity, or nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tumen::EffectContext;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::backup_client::{Backup, Operator};
use crate::life_storm::disaster::wallets::{Wallet, restore_a_busy_wallet};

const MINUTE: Duration = Duration::from_secs(60);
const ANN: &str = "account/ann";

thread_local! {
    /// While this is true, credits and payouts fail, and so keep waiting.
    static IS_BANK_DOWN: Cell<bool> = const { Cell::new(false) };
    static ARE_RESULTS_STUCK: Cell<bool> = const { Cell::new(false) };
    /// The ids of all charges.
    static CHARGED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    static PAID_OUT: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

fn check_bank() -> Result<()> {
    if IS_BANK_DOWN.get() { Err(Error::failed("the bank is down")) } else { Ok(()) }
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    credits: Vec<u64>,
    results: u64,
}

#[tumen::entity("account")]
impl Account {
    fn credit(&mut self, amount: u64) -> Result<()> {
        check_bank()?;
        self.credits.push(amount);
        Ok(())
    }

    async fn credit_slowly(&mut self, amount: u64, takes: Duration) {
        sleep(takes).await;
        self.credits.push(amount);
    }

    fn transfer(&mut self, cx: &mut EntityContext<Self>, amount: u64, delay: Duration) -> Result<()> {
        cx.send_to_after::<Self>("bob", delay).credit(amount)
    }

    fn order_payments(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule_once("deposit", MINUTE).transfer(1, Duration::ZERO)?;
        cx.schedule("rent", 2 * MINUTE).transfer(2, Duration::ZERO)
    }

    fn withdraw(&mut self, cx: &mut EntityContext<Self>, amount: u64) -> Result<()> {
        cx.effect().pay_out(amount)
    }

    #[effect(then = paid)]
    async fn pay_out(_: &EffectContext, amount: u64) -> Result<()> {
        check_bank()?;
        PAID_OUT.with_borrow_mut(|all| all.push(amount));
        Ok(())
    }

    fn paid(&mut self, _result: Result<()>) -> Result<()> {
        if ARE_RESULTS_STUCK.get() {
            return Err(Error::failed("stuck"));
        }
        self.results += 1;
        Ok(())
    }

    /// Charges, and sets itself again with other parameters.
    fn bill(&mut self, cx: &mut EntityContext<Self>, month: u64) -> Result<()> {
        cx.effect().charge()?;
        cx.schedule_once("bill", 10 * MINUTE).bill(month.min(1) + 1)
    }

    #[effect]
    async fn charge(cx: &EffectContext) -> Result<()> {
        CHARGED.with_borrow_mut(|all| all.push(cx.id().to_string()));
        Ok(())
    }

    fn results(&self) -> u64 {
        self.results
    }

    fn credits(&self) -> Vec<u64> {
        self.credits.clone()
    }
}

async fn start() -> TestCluster {
    IS_BANK_DOWN.set(false);
    ARE_RESULTS_STUCK.set(false);
    CHARGED.take();
    PAID_OUT.take();
    TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(4).register::<Account>().register::<Wallet>())
        .await
}

async fn credits(cluster: &TestCluster, key: &str) -> Vec<u64> {
    let mut credits = cluster.any_node().entity::<Account>(key).credits().await.unwrap();
    credits.sort_unstable();
    credits
}

async fn restore(cluster: &TestCluster, backup: &Backup, options: &str) -> Value {
    Operator::of(cluster).restore_entity(backup, ANN, options).await.unwrap()
}

/// The sort and the fate of each message and effect in a report, sorted.
fn fates(report: &Value) -> Vec<String> {
    let fate = |it: &Value| format!("{}: {}", it["what"].as_str().unwrap(), it["fate"].as_str().unwrap());
    let mut fates: Vec<String> = report["pending"].as_array().unwrap().iter().map(fate).collect();
    fates.sort();
    fates
}

async fn let_pass(cluster: &TestCluster, time: Duration) {
    cluster.advance(time).await;
    sleep(SECOND).await;
}

#[tokio::test]
async fn each_deposit_to_a_busy_entity_counts_once() {
    restore_a_busy_wallet(&start().await).await.unwrap();
}

#[tokio::test]
async fn the_restore_takes_its_turn_among_the_calls() {
    // The second request is that of the previous version's command.
    for is_previous in [false, true] {
        let cluster = start().await;
        let ann = cluster.any_node().entity::<Account>("ann");
        let credit = async |amount: u64| {
            ann.once_for(format!("{amount}")).unwrap().credit_slowly(amount, SECOND / 2).await.unwrap();
        };
        ann.credit(1).await.unwrap();
        let backup = Operator::of(&cluster).back_up().await;

        let restoring = async {
            sleep(SECOND / 10).await;
            if is_previous {
                let request = "POST /backup/kinds/tumen.entities?forget_keys=true";
                Operator::of(&cluster).request(request, &backup.kinds[0].1).await;
            } else {
                restore(&cluster, &backup, "").await;
            }
        };
        let later = async {
            sleep(SECOND / 5).await;
            join_all([4, 5].map(credit)).await;
        };
        tokio::join!(biased; join_all([2, 3].map(credit)), restoring, later);
        assert_eq!(credits(&cluster, "ann").await, [1, 4, 5]);

        join_all([2, 3, 4, 5].map(credit)).await;
        assert_eq!(credits(&cluster, "ann").await, [1, 2, 3, 4, 5]);
    }
}

#[tokio::test]
async fn a_restore_that_fails_leaves_state_and_keys() {
    let cluster = start().await;
    let credit = async |amount: u64| {
        cluster.any_node().entity::<Account>("ann").once_for(format!("{amount}"))?.credit(amount).await
    };
    credit(1).await.unwrap();
    let mut backup = Operator::of(&cluster).back_up().await;
    credit(2).await.unwrap();

    // Only the primary notices that the key's reply is truncated.
    let mut key: Value = serde_json::from_str(&backup.keys).unwrap();
    let value = key["value"].as_str().unwrap();
    key["value"] = value[..value.char_indices().nth_back(2).unwrap().0].into();
    backup.keys = key.to_string();
    let reason = Operator::of(&cluster).restore_entity(&backup, ANN, "").await.unwrap_err();
    assert!(reason.contains("damaged"), "{reason}");

    credit(2).await.unwrap();
    assert_eq!(credits(&cluster, "ann").await, [1, 2]);
}

#[tokio::test]
async fn overdue_schedules_run_only_on_request() {
    let cluster = start().await;
    cluster.any_node().entity::<Account>("ann").order_payments().await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;
    let_pass(&cluster, 3 * MINUTE).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 2]);

    let reason = Operator::of(&cluster).restore_entity(&backup, ANN, "").await.unwrap_err();
    assert!(reason.contains("schedules_overdue"), "{reason}");

    for options in ["check=true", "skip_overdue=true"] {
        let report = restore(&cluster, &backup, options).await;
        assert_eq!(report["overdue"], json!(["deposit", "rent"]));
        assert_eq!(report["schedules"][0], json!({ "name": "deposit", "fate": "never_runs" }));
        assert_eq!(report["schedules"][1], json!({ "name": "rent", "fate": "continues" }));
    }
    let_pass(&cluster, MINUTE / 2).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 2]);

    // The periodic one keeps its phase.
    let_pass(&cluster, MINUTE).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 2, 2]);

    restore(&cluster, &backup, "run_overdue=true").await;
    sleep(SECOND).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 1, 2, 2, 2]);
}

#[tokio::test]
async fn a_schedule_that_sets_itself_again_continues_with_new_ids() {
    // The first backup has a run with other parameters than the present one, and the second has one with the same.
    for (months_before, is_large) in [(0, false), (2, false), (2, true)] {
        let cluster = start().await;
        cluster.any_node().entity::<Account>("ann").bill(0).await.unwrap();
        for _ in 0..months_before {
            let_pass(&cluster, 10 * MINUTE).await;
        }
        let backup = Operator::of(&cluster).back_up().await;
        let_pass(&cluster, 10 * MINUTE).await;

        let report = if is_large {
            Operator::of(&cluster).restore_large_entity(&backup, ANN, "").await.unwrap()
        } else {
            restore(&cluster, &backup, "").await
        };
        assert_eq!(report["schedules"], json!([{ "name": "bill", "fate": "present_kept" }]));

        for _ in 0..2 {
            let_pass(&cluster, 10 * MINUTE).await;
        }
        let charged = CHARGED.take();
        assert_eq!(charged.len(), months_before + 4);
        assert_eq!(BTreeSet::from_iter(&charged).len(), charged.len(), "{charged:?}");
    }
}

#[tokio::test]
async fn the_result_of_an_effect_shares_its_fate() {
    let cluster = start().await;
    let ann = cluster.any_node().entity::<Account>("ann");
    IS_BANK_DOWN.set(true);
    ARE_RESULTS_STUCK.set(true);
    ann.withdraw(1).await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;
    ann.withdraw(2).await.unwrap();
    IS_BANK_DOWN.set(false);
    sleep(2 * SECOND).await;

    let report = restore(&cluster, &backup, "drop_messages=true").await;
    assert_eq!(fates(&report), ["message: dropped_after_attempt", "message: kept"]);
    ARE_RESULTS_STUCK.set(false);
    let_pass(&cluster, MINUTE).await;
    assert_eq!(ann.results().await.unwrap(), 1);
}

#[tokio::test]
async fn an_incomplete_backup_proves_nothing_about_a_message() {
    let cluster = start().await;
    let ann = cluster.any_node().entity::<Account>("ann");
    ann.credit(1).await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;
    ann.transfer(7, MINUTE).await.unwrap();

    let body = format!(r#"{{"entity":"{ANN}","records":[{}],"incomplete":true}}"#, backup.kinds[0].1);
    let report = Operator::of(&cluster).json("POST /backup/entity?drop_messages=true", &body).await;
    assert_eq!(report["unknown"][0]["found_in"], "cluster");
    assert_eq!(report["unknown"][0]["message"]["amount"], 7);
    let_pass(&cluster, MINUTE).await;
    assert_eq!(credits(&cluster, "bob").await, [7]);
}

#[tokio::test]
async fn an_entity_continues_if_the_restoring_node_crashes() {
    let mut was_held = false;
    for tenths in [3, 5, 7, 9] {
        let cluster = start().await;
        cluster.any_node().entity::<Account>("ann").credit(1).await.unwrap();
        let backup = Operator::of(&cluster).back_up().await;
        let primary = cluster.primary_of("ann");
        let restoring = (primary + 1) % 3;
        let ann = cluster.node(primary).entity::<Account>("ann");

        cluster.set_latency(SECOND / 10);
        let operator = Operator::at(&cluster, restoring);
        drop(timeout(SECOND / 10 * tenths, operator.restore_entity(&backup, ANN, "")).await);
        cluster.crash(restoring).await;
        cluster.set_latency(SECOND / 1000);
        was_held |= timeout(4 * SECOND, ann.credit(2)).await.is_err();

        sleep(20 * SECOND).await;
        ann.credit(3).await.unwrap();
    }
    assert!(was_held, "no crash came while the entity was held");
}

/// Lets Ann produce each sort of work before a backup (10 to 12) and after it (20 to 22). All of it waits, except transfer 1.
async fn back_up_between_payments(cluster: &TestCluster) -> Backup {
    let ann = cluster.any_node().entity::<Account>("ann");
    let pay = async |first: u64| {
        ann.transfer(first, Duration::ZERO).await.unwrap();
        ann.transfer(first + 1, 5 * MINUTE).await.unwrap();
        ann.withdraw(first + 2).await.unwrap();
        sleep(SECOND).await;
    };

    ann.transfer(1, 2 * SECOND).await.unwrap();
    let early = Operator::of(cluster).back_up().await;
    sleep(3 * SECOND).await;
    assert_eq!(fates(&restore(cluster, &early, "check=true").await), ["delayed message: not_sent_again"]);

    IS_BANK_DOWN.set(true);
    pay(10).await;
    let backup = Operator::of(cluster).back_up().await;
    pay(20).await;
    backup
}

const LISTED: [&str; 6] = [
    "delayed message: kept",
    "delayed message: rolled_back",
    "effect: kept",
    "effect: rolled_back",
    "message: kept",
    "message: rolled_back",
];

#[tokio::test]
async fn nothing_changes_until_the_operator_chooses_what_becomes_of_rolled_back_work() {
    let cluster = start().await;
    let backup = back_up_between_payments(&cluster).await;
    let ann = cluster.any_node().entity::<Account>("ann");
    ann.credit_slowly(77, SECOND / 10).await.unwrap();

    let reason = Operator::of(&cluster).restore_entity(&backup, ANN, "").await.unwrap_err();
    assert!(reason.contains("messages_waiting"), "{reason}");
    assert!(credits(&cluster, "ann").await.contains(&77));
    ann.credit_slowly(78, SECOND / 10).await.expect("the entity is no longer held");

    let both = "drop_messages=true&keep_messages=true";
    let reason = Operator::of(&cluster).restore_entity(&backup, ANN, both).await.unwrap_err();
    assert!(reason.contains("exclude each other"), "{reason}");

    restore(&cluster, &backup, "drop_messages=true").await;
    assert!(!credits(&cluster, "ann").await.contains(&77));
}

#[tokio::test]
async fn waiting_work_is_listed_and_goes_out_if_it_is_kept() {
    let cluster = start().await;
    let backup = back_up_between_payments(&cluster).await;
    for options in ["check=true&drop_messages=true", "check=true", "keep_messages=true"] {
        assert_eq!(fates(&restore(&cluster, &backup, options).await), LISTED);
    }

    IS_BANK_DOWN.set(false);
    let_pass(&cluster, 6 * MINUTE).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 10, 11, 20, 21]);
    assert_eq!(PAID_OUT.take().len(), 2);
}

#[tokio::test]
async fn only_the_work_from_after_the_backup_is_dropped() {
    let cluster = start().await;
    let backup = back_up_between_payments(&cluster).await;
    let expected = [
        "delayed message: dropped",
        "delayed message: kept",
        "effect: dropped_after_attempt",
        "effect: kept",
        "message: dropped",
        "message: kept",
    ];
    assert_eq!(fates(&restore(&cluster, &backup, "drop_messages=true").await), expected);

    IS_BANK_DOWN.set(false);
    let_pass(&cluster, 6 * MINUTE).await;
    assert_eq!(credits(&cluster, "bob").await, [1, 10, 11]);
    assert_eq!(PAID_OUT.take(), [12]);
    assert_eq!(cluster.any_node().entity::<Account>("ann").results().await.unwrap(), 1);

    let backlog = Operator::of(&cluster).json("GET /cluster/messages", "").await;
    assert_eq!(["waiting", "delayed", "dead"].map(|location| backlog[location].as_u64()), [Some(0); 3]);
    assert_eq!(cluster.any_node().admin().check_messages().await.unwrap().gaps, []);
}
