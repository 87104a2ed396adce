//! The retry of a handler that has failed after its calls, or whose request a restore has rolled back.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use tokio::time::sleep;
use tumen::admin::UndeliveredMessage;
use tumen::axum::extract::Path;
use tumen::axum::middleware::from_fn;
use tumen::axum::{Router, routing::post};
use tumen::cluster::UpgradePolicy;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, EffectContext, EffectId, IdempotencyKey};

use crate::backup_client::{Existing, Operator};
use crate::http_client::http;
use crate::{SECOND, assert_fails};

const HOUR: Duration = Duration::from_hours(1);

thread_local! {
    /// Number of times that [`next_step`] still fails.
    static FAILURES: Cell<u32> = const { Cell::new(0) };
    static CHARGES: RefCell<Vec<EffectId>> = const { RefCell::new(Vec::new()) };
}

fn next_step() -> Result<()> {
    let failures = FAILURES.replace(FAILURES.get().saturating_sub(1));
    if failures > 0 { Err(Error::failed("no database")) } else { Ok(()) }
}

#[tumen::typed_error]
enum ShopError {
    Closed,
}

#[derive(Default, Serialize, Deserialize)]
struct Stock(i64);

#[tumen::entity("stock")]
impl Stock {
    fn take(&mut self, count: i64) {
        self.0 += count;
    }

    fn put_back(&mut self, count: i64) {
        self.0 -= count;
    }

    fn take_all(&mut self, counts: HashMap<u32, i64>) {
        self.0 += counts.values().sum::<i64>();
    }

    /// Changes nothing while steps fail.
    fn try_take(&mut self, count: i64) -> bool {
        let is_open = next_step().is_ok();
        self.0 += if is_open { count } else { 0 };
        is_open
    }

    async fn block(&mut self) {
        sleep(7 * SECOND).await;
    }

    fn taken(&self) -> i64 {
        self.0
    }
}

/// The handlers that call the stock of tea.
#[derive(Default, Serialize, Deserialize)]
struct Order {
    unbilled: i64,
    sold: i64,
}

fn tea(cx: &EntityContext<Order>) -> EntityRef<Stock> {
    cx.entity("tea")
}

#[tumen::entity("order")]
impl Order {
    async fn sell_twice(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        tea(cx).take(1).await?;
        tea(cx).take(1).await?;
        next_step()?;
        self.sold += 2;
        Ok(())
    }

    async fn sell_or_undo(&mut self, cx: &mut EntityContext<Self>, declares: bool) -> Result<()> {
        tea(cx).take(1).await?;
        if let Err(err) = next_step() {
            tea(cx).put_back(1).await?;
            return Err(if declares { err.undone() } else { err });
        }
        self.sold += 1;
        Ok(())
    }

    async fn sell_through_other(&mut self, cx: &mut EntityContext<Self>, declares: bool) -> Result<()> {
        cx.entity::<Self>("other").sell_or_undo(declares).await?;
        self.sold += 1;
        Ok(())
    }

    async fn sell_from_any(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let count = 1 + i64::from(FAILURES.get());
        if !tea(cx).try_take(count).await? && !cx.entity::<Stock>("spare").try_take(count).await? {
            return Err(Error::failed("sold out"));
        }
        self.sold += count;
        Ok(())
    }

    async fn sell_map(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        tea(cx).take_all((0..20).map(|item| (item, 1)).collect()).await?;
        cx.node_handle().worker::<Tally>("tea").add_all((0..20).map(|item| (item, 1)).collect()).await?;
        sleep(SECOND).await;
        self.sold += 20;
        Ok(())
    }

    async fn sell(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        tea(cx).take(1).await?;
        self.sold += 1;
        Ok(())
    }

    async fn sell_or_put_back_spare(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let taken = tea(cx).take(1).await;
        if taken.is_err() {
            cx.entity::<Stock>("spare").put_back(1).await?;
        }
        taken
    }

    async fn bill(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if self.unbilled < 0 {
            return Err(Error::rejected("cancelled"));
        }
        if self.unbilled > 0 {
            tea(cx).take(self.unbilled).await?;
            next_step()?;
        }
        self.sold += std::mem::take(&mut self.unbilled);
        Ok(())
    }

    fn record(&mut self, units: i64) {
        self.unbilled += units;
    }

    fn bill_every(&mut self, cx: &mut EntityContext<Self>, period: Duration) -> Result<()> {
        cx.schedule("bill", period).bill()
    }

    fn stop_billing(&mut self, cx: &mut EntityContext<Self>, deletes: bool) {
        if deletes {
            cx.delete();
        } else {
            cx.cancel_schedule("bill");
        }
    }

    async fn send_past_rollback(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        tea(cx).sender().take(1).await
    }

    async fn send_from_task(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let tea = tea(cx);
        tokio::spawn(async move { tea.sender().take(1).await }).await?
    }

    async fn close(&mut self, cx: &mut EntityContext<Self>, takes: bool) -> Result<(), ShopError> {
        if takes {
            tea(cx).take(1).await?;
        }
        Err(ShopError::Closed)
    }

    async fn close_in_task(&mut self, cx: &mut EntityContext<Self>, takes: bool) -> Result<(), ShopError> {
        let other = cx.entity::<Self>("other");
        tokio::spawn(async move { other.close(takes).await }).await.unwrap()
    }

    fn pay(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().charge()
    }

    #[effect]
    async fn charge(cx: &EffectContext) -> Result<()> {
        CHARGES.with_borrow_mut(|ids| ids.push(cx.id()));
        Ok(())
    }

    fn sold(&self) -> i64 {
        self.sold
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tally(i64);

#[tumen::worker("tally", replicated)]
impl Tally {
    fn add_all(&mut self, cx: &mut Context<Self>, counts: HashMap<u32, i64>) -> Result<()> {
        cx.commit(self, counts.values().sum::<i64>())
    }

    async fn sell(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.node_handle().entity::<Stock>("tea").take(1).await?;
        cx.commit(self, 1)
    }

    fn apply(&mut self, count: i64) {
        self.0 += count;
    }

    fn total(&self) -> i64 {
        self.0
    }
}

async fn take_twice(node: Node, Path(_): Path<String>, body: String) -> Result<()> {
    let tea = node.entity::<Stock>("tea");
    tea.take(body.parse().unwrap()).await?;
    tea.take(body.parse().unwrap()).await
}

fn shop(node: Builder) -> Builder {
    let routes = Router::new().route("/api/{name}", post(take_twice)).layer(from_fn(tumen::http::idempotent));
    node.partitions(6).register::<Order>().register::<Stock>().register::<Tally>().routes(routes)
}

async fn start(failures: u32) -> TestCluster {
    FAILURES.set(failures);
    TestCluster::new(3).seed(1).disks().start(shop).await
}

fn order(cluster: &TestCluster) -> EntityRef<Order> {
    cluster.any_node().entity("1")
}

/// Returns what the order has sold, and what the stock has lost, once the retries are over.
async fn books(cluster: &TestCluster) -> [i64; 2] {
    sleep(10 * SECOND).await;
    [order(cluster).sold().await.unwrap(), cluster.any_node().entity::<Stock>("tea").taken().await.unwrap()]
}

async fn dead_letters(cluster: &TestCluster) -> Vec<UndeliveredMessage> {
    cluster.any_node().admin().dead_letters("", 10).await.unwrap()
}

async fn dead_letter(cluster: &TestCluster) -> UndeliveredMessage {
    let [letter] = dead_letters(cluster).await.try_into().unwrap();
    letter
}

async fn assert_nothing_is_left(cluster: &TestCluster) {
    assert_eq!(dead_letters(cluster).await, []);
    assert_eq!(Operator::of(cluster).back_up().await.keys, "");
}

fn health(cluster: &TestCluster) -> String {
    let health = cluster.any_node().health();
    health.reasons.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

/// Returns a cluster whose schedule has charged 10 units and failed, and whose retry has found 15.
async fn with_paused_schedule() -> TestCluster {
    let cluster = start(u32::MAX).await;
    order(&cluster).record(10).await.unwrap();
    order(&cluster).bill_every(SECOND).await.unwrap();
    sleep(2 * SECOND).await;
    order(&cluster).record(5).await.unwrap();
    FAILURES.set(0);
    assert_eq!(books(&cluster).await, [0, 10]);
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_retry_makes_each_of_two_equal_calls_once() {
    let cluster = start(3).await;
    order(&cluster).sender().sell_twice().await.unwrap();
    assert_eq!(books(&cluster).await, [2, 2]);
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_omits_a_call_is_a_dead_letter_until_it_starts_afresh() {
    let cluster = start(1).await;
    order(&cluster).sender().sell_or_undo(false).await.unwrap();
    assert_eq!(books(&cluster).await, [0, 0]);
    let letter = dead_letter(&cluster).await;
    assert_contains(&letter.error, r#"taken effect: stock.take to "tea", stock.put_back to "tea";"#);
    assert_contains(&letter.error, r#"has omitted stock.put_back to "tea""#);
    assert_contains(&health(&cluster), r#"stock.take to "tea", stock.put_back to "tea""#);

    cluster.kill(cluster.primary_of("1")).await;
    sleep(20 * SECOND).await;
    assert_contains(&health(&cluster), "tumen messages retry --afresh");

    cluster.any_node().admin().retry_message(&letter.id).await.unwrap();
    assert_eq!(books(&cluster).await, [0, 0]);

    let request = format!("POST /cluster/messages/{}/retry-afresh", dead_letter(&cluster).await.id);
    let node = cluster.primary_of("1");
    assert_eq!(http(&cluster, node, &request, &[], "").await.0, 204);
    assert_eq!(books(&cluster).await, [1, 1]);
    assert!(!health(&cluster).contains("stock.take"), "{}", health(&cluster));
    assert_eq!(Operator::at(&cluster, node).back_up().await.keys, "");
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_declares_its_undo_starts_afresh() {
    let cluster = start(3).await;
    order(&cluster).sender().sell_or_undo(true).await.unwrap();
    assert_eq!(books(&cluster).await, [1, 1]);
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn the_same_holds_for_a_handler_that_the_messages_handler_calls() {
    let cluster = start(2).await;
    order(&cluster).sender().sell_through_other(true).await.unwrap();
    assert_eq!(books(&cluster).await, [1, 1]);
    assert_nothing_is_left(&cluster).await;

    FAILURES.set(1);
    order(&cluster).sender().sell_through_other(false).await.unwrap();
    assert_eq!(books(&cluster).await, [1, 1]);
    let letter = dead_letter(&cluster).await;
    assert_contains(&letter.error, r#"stock.put_back to "tea""#);

    cluster.any_node().admin().drop_message(&letter.id).await.unwrap();
    sleep(SECOND).await;
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_may_change_or_omit_calls_that_have_changed_nothing() {
    let cluster = start(4).await;
    // The first call stores an entity, which is a change.
    for stock in ["tea", "spare"] {
        cluster.any_node().entity::<Stock>(stock).take(0).await.unwrap();
    }
    order(&cluster).sender().sell_from_any().await.unwrap();
    assert_eq!(books(&cluster).await, [1, 1]);
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_rejects_its_message_without_its_calls_lists_them() {
    let cluster = start(u32::MAX).await;
    order(&cluster).record(10).await.unwrap();
    order(&cluster).sender().bill().await.unwrap();
    sleep(SECOND).await;
    order(&cluster).record(-20).await.unwrap();

    sleep(60 * SECOND).await;
    assert_contains(&dead_letter(&cluster).await.error, r#"has omitted stock.take to "tea""#);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_that_changes_its_call_pauses_until_it_starts_afresh() {
    let cluster = with_paused_schedule().await;
    let letter = dead_letter(&cluster).await;
    assert_eq!(letter.name, r#"paused schedule "bill""#);
    assert_contains(&letter.error, r#"has made stock.take to "tea" with other content"#);
    assert_contains(
        &health(&cluster),
        r#"paused schedule "bill": these calls may have taken effect: stock.take"#,
    );

    order(&cluster).bill_every(2 * SECOND).await.unwrap();
    cluster.rolling_restart().await;
    assert_eq!(books(&cluster).await, [0, 10]);

    cluster.any_node().entity::<Stock>("tea").put_back(10).await.unwrap();
    cluster.any_node().admin().retry_message_afresh(&letter.id).await.unwrap();
    assert_eq!(books(&cluster).await, [15, 15]);
    order(&cluster).record(1).await.unwrap();
    assert_eq!(books(&cluster).await, [16, 16]);
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_schedule_continues_after_a_retry_or_a_drop() {
    for drops in [false, true] {
        let cluster = with_paused_schedule().await;
        let id = dead_letter(&cluster).await.id;
        let node = cluster.any_node();
        if drops {
            order(&cluster).record(-10).await.unwrap();
            node.admin().drop_message(&id).await.unwrap();
            assert_eq!(books(&cluster).await, [5, 15]);
        } else {
            order(&cluster).record(-5).await.unwrap();
            node.admin().retry_message(&id).await.unwrap();
            assert_eq!(books(&cluster).await, [10, 10]);
        }
        assert_nothing_is_left(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_accounts_for_a_half_done_run_that_is_cancelled() {
    for deletes in [false, true] {
        let cluster = start(u32::MAX).await;
        order(&cluster).record(10).await.unwrap();
        order(&cluster).bill_every(SECOND).await.unwrap();
        assert_eq!(books(&cluster).await, [0, 10]);
        assert_ne!(Operator::of(&cluster).back_up().await.keys, "");

        order(&cluster).stop_billing(deletes).await.unwrap();
        assert_eq!(books(&cluster).await, [0, 10]);
        let letter = dead_letter(&cluster).await;
        assert_eq!(letter.name, r#"cancelled schedule "bill""#);
        assert_contains(&letter.error, r#"may have taken effect: stock.take to "tea""#);

        cluster.any_node().admin().drop_message(&letter.id).await.unwrap();
        assert_eq!(books(&cluster).await, [0, 10]);
        assert_nothing_is_left(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_schedule_runs_immediately() {
    let cluster = with_paused_schedule().await;
    for _ in 0..8 {
        cluster.any_node().admin().retry_message(&dead_letter(&cluster).await.id).await.unwrap();
        sleep(SECOND / 2).await;
    }
    assert_eq!(dead_letter(&cluster).await.name, r#"paused schedule "bill""#);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_has_changed_another_actor_is_not_skipped() {
    let cluster = start(12).await;
    order(&cluster).record(10).await.unwrap();
    order(&cluster).bill_every(SECOND).await.unwrap();
    sleep(3 * SECOND).await;
    order(&cluster).bill_every(2 * SECOND).await.unwrap();

    cluster.advance(HOUR).await;
    assert_eq!(FAILURES.get(), 0);
    assert_eq!(books(&cluster).await, [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_a_dead_letter_outlast_a_month_and_a_restore() {
    let cluster = start(u32::MAX).await;
    order(&cluster).sender().sell_twice().await.unwrap();
    cluster.advance(2 * HOUR).await;
    let backup = Operator::of(&cluster).back_up().await;
    Operator::of(&cluster).restore(&backup, Existing::Replace).await;
    cluster.advance(30 * 24 * HOUR).await;

    FAILURES.set(0);
    cluster.any_node().admin().retry_message(&dead_letter(&cluster).await.id).await.unwrap();
    assert_eq!(books(&cluster).await, [2, 2]);
    assert_nothing_is_left(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn an_equal_map_is_the_same_content_after_a_kill() {
    let cluster = start(0).await;
    order(&cluster).sender().sell_map().await.unwrap();
    sleep(SECOND / 2).await;
    cluster.kill(cluster.primary_of("1")).await;

    sleep(20 * SECOND).await;
    assert_eq!(books(&cluster).await, [20, 20]);
    assert_eq!(cluster.any_node().worker::<Tally>("tea").total().await.unwrap(), 20);
}

async fn block_tea(cluster: &TestCluster) {
    drop(tokio::time::timeout(SECOND / 10, cluster.any_node().entity::<Stock>("tea").block()).await);
}

#[tokio::test(start_paused = true)]
async fn a_retry_completes_a_request_whose_last_call_has_timed_out() {
    let cluster = start(0).await;
    let order = order(&cluster);
    let keyed = || order.once_for("sale").unwrap();
    block_tea(&cluster).await;
    assert_eq!(keyed().sell().await.unwrap_err().changed(), None);
    sleep(5 * SECOND).await;
    keyed().sell().await.unwrap();
    assert_eq!(books(&cluster).await, [1, 1]);

    let tally = cluster.any_node().worker::<Tally>("tea").once_for("sale").unwrap();
    block_tea(&cluster).await;
    assert_eq!(tally.sell().await.unwrap_err().changed(), None);
    sleep(5 * SECOND).await;
    tally.sell().await.unwrap();
    assert_eq!(books(&cluster).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn the_failure_is_stored_if_another_call_has_followed_the_timeout() {
    let cluster = start(0).await;
    let order = order(&cluster);
    let keyed = || order.once_for("sale").unwrap();
    block_tea(&cluster).await;
    keyed().sell_or_put_back_spare().await.unwrap_err();
    sleep(5 * SECOND).await;
    assert_fails(keyed().sell_or_put_back_spare().await, "no reply");
    assert_eq!(cluster.any_node().entity::<Stock>("spare").taken().await.unwrap(), -1);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_restore_has_rolled_back_repeats_the_id_of_its_effect() {
    for (is_sent, is_large) in [(false, false), (true, false), (false, true)] {
        CHARGES.take();
        let cluster = start(0).await;
        let pay = async || {
            let key = IdempotencyKey::new("payment").unwrap();
            let options = CallOptions { idempotency_key: Some(key), ..CallOptions::default() };
            if is_sent {
                order(&cluster).sender_with(Duration::ZERO, options).pay().await.unwrap();
            } else {
                order(&cluster).with_idempotency_key(key).pay().await.unwrap();
            }
            sleep(SECOND).await;
        };
        order(&cluster).record(1).await.unwrap();
        let operator = Operator::of(&cluster);
        let backup = operator.back_up().await;
        pay().await;

        if is_large {
            operator.restore_large_entity(&backup, "order/1", "").await.unwrap();
        } else {
            operator.restore_entity(&backup, "order/1", "").await.unwrap();
        }
        pay().await;
        pay().await;
        cluster.advance(2 * HOUR).await;
        pay().await;

        let [first, repeated, after_expiry] = CHARGES.take().try_into().unwrap();
        assert_eq!(first, repeated, "sent: {is_sent}, large: {is_large}");
        assert_ne!(first, after_expiry);
    }
}

#[tokio::test(start_paused = true)]
async fn a_route_applies_the_key_of_its_request_to_its_calls() {
    let cluster = start(0).await;
    let key = [("idempotency-key", "one")];
    for node in 0..3 {
        assert_eq!(http(&cluster, node, "POST /api/first", &key, "1").await.0, 200);
    }
    assert_eq!(books(&cluster).await, [0, 2]);

    assert_eq!(http(&cluster, 0, "POST /api/first", &key, "5").await.0, 422);
    assert_eq!(http(&cluster, 0, "POST /api/first", &[("idempotency-key", "")], "5").await.0, 400);
    assert_eq!(http(&cluster, 0, "POST /api/second", &key, "1").await.0, 200);
    assert_eq!(http(&cluster, 0, "POST /api/first", &[], "1").await.0, 200);
    assert_eq!(books(&cluster).await, [0, 6]);
}

#[tokio::test(start_paused = true)]
async fn only_an_entitys_own_handler_may_not_send_through_a_reference() {
    let cluster = start(0).await;
    assert_fails(order(&cluster).send_past_rollback().await, "use `cx.send_to");
    order(&cluster).send_from_task().await.unwrap();
    assert_eq!(books(&cluster).await, [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_typed_error_keeps_its_doubt_through_a_spawned_task() {
    let cluster = start(0).await;
    for (takes, changed) in [(true, None), (false, Some(false))] {
        let error = order(&cluster).call(Order::MESSAGES.close_in_task(takes)).await.unwrap_err();
        assert_eq!(error.changed(), changed, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_new_is_stored_before_the_version_is_raised() {
    let old = |node| shop(node).announce_previous_release();
    let cluster = TestCluster::new(3).seed(1).disks().start(old).await;
    cluster.deploy(|node| shop(node).upgrade(UpgradePolicy::Manual));
    cluster.rolling_restart().await;

    FAILURES.set(u32::MAX);
    order(&cluster).sender().sell_twice().await.unwrap();
    sleep(SECOND).await;
    let node = cluster.any_node();
    let waiting_bytes = node.admin().message_backlog().await.unwrap().waiting_bytes;
    assert_fails(node.admin().retry_message_afresh("0-1").await, "needs the cluster version 0.3.0");

    cluster.upgrade().await;
    sleep(60 * SECOND).await;
    assert!(node.admin().message_backlog().await.unwrap().waiting_bytes > waiting_bytes);
    FAILURES.set(0);
    sleep(60 * SECOND).await;
    assert_eq!(books(&cluster).await, [2, 2]);
}
