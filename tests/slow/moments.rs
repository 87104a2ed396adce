//! A backup is one moment of the whole application, and its restore repeats nothing under another id.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::entity::Projected;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::backup_client::{Existing, Operator};
use crate::http_client::http;
use crate::life_storm::disaster::business::{self, CHARGES, Consumer, Customer, USERS, Visitor, outside};
use crate::life_storm::disaster::chains::Chain;

const MINUTE: Duration = Duration::from_secs(60);

async fn start(adjust: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> TestCluster {
    TestCluster::new(3).seed(1).start(move |node| adjust(business::register(node).partitions(4))).await
}

/// Returns the number of visits that the call reports.
async fn visit(cluster: &TestCluster, user: &str, key: &str) -> u64 {
    cluster.any_node().entity::<Visitor>(user).once_for(key).unwrap().next().await.unwrap()
}

async fn visits(cluster: &TestCluster, user: &str) -> u64 {
    cluster.any_node().entity::<Visitor>(user).visits().await.unwrap()
}

async fn counted_records(cluster: &TestCluster) -> u64 {
    let mut counted = 0;
    for user in 0..USERS {
        counted += visits(cluster, &format!("user-{user}")).await;
    }
    counted
}

fn charge_ids(customer: u32) -> BTreeSet<u128> {
    outside(|outside| outside.charges.get(&customer).cloned().unwrap_or_default())
}

#[tokio::test]
async fn a_backup_has_each_write_with_those_before_it_in_every_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Strong] {
        let original = TestCluster::new(3).disks().seed(1);
        let original = original.start(move |node| business::register(node).partitions(4).mode(mode)).await;
        original.set_latency(SECOND / 200);
        let chain = Chain::new(&original, "chain").await;

        let mut backups = Vec::new();
        let backing_up = async {
            for _ in 0..3 {
                sleep(SECOND / 3).await;
                backups.push(Operator::of(&original).back_up().await);
            }
        };
        tokio::select! {
            biased;
            () = chain.run(&original, |reason| panic!("a write failed: {reason}")) => unreachable!(),
            () = backing_up => {}
        }

        sleep(SECOND).await;
        let mut numbers = Vec::new();
        for backup in &backups {
            Operator::of(&original).restore(backup, Existing::Replace).await;
            sleep(SECOND).await;
            numbers.push(chain.check(&original).await.unwrap());
        }
        assert!(numbers.is_sorted_by(|one, next| one < next), "{mode}: {numbers:?}");
    }
}

#[tokio::test]
async fn writes_wait_briefly_and_none_fails_if_a_node_freezes_in_the_cut() {
    let cluster = start(|node| node).await;
    cluster.set_latency(SECOND / 100);
    let frozen = cluster.numbers()[2];
    let user =
        (0..).map(|number| format!("user-{number}")).find(|user| cluster.primary_of(user) == 0).unwrap();

    // One of these moments lies between the node's confirmation that it serves, and the request to hold.
    let mut longest = Duration::ZERO;
    for moment in 0..8 {
        let freezing = async {
            sleep(SECOND / 70 * moment).await;
            cluster.freeze(frozen);
            for _ in 0..10 {
                let begun = Instant::now();
                cluster.node(0).entity::<Visitor>(&user).visit().await.unwrap();
                longest = longest.max(begun.elapsed());
            }
            cluster.heal();
        };
        let (backup, ()) = tokio::join!(biased; Operator::of(&cluster).back_up(), freezing);
        assert!(backup.is_one_moment);
        cluster.settle().await;
    }
    assert!(longest > SECOND / 4, "the freeze missed the cut: {longest:?}");
    assert!(longest < SECOND * 3 / 4, "{longest:?}");
}

#[tokio::test]
async fn a_rollback_takes_back_the_keys_of_all_that_it_replaces() {
    for existing in [Existing::Overwrite, Existing::Replace] {
        let cluster = start(|node| node).await;
        visit(&cluster, "ann", "early").await;
        let backup = Operator::of(&cluster).back_up().await;
        visit(&cluster, "ann", "late").await;
        visit(&cluster, "bob", "late").await;

        Operator::of(&cluster).restore(&backup, existing).await;
        assert_eq!(visit(&cluster, "ann", "early").await, 1, "{existing:?}");
        assert_eq!(visits(&cluster, "ann").await, 1, "{existing:?}");
        assert_eq!(visit(&cluster, "ann", "late").await, 2, "{existing:?}");
        assert_eq!(visits(&cluster, "ann").await, 2, "{existing:?}");
        // Either he has stayed with his key, or both have gone.
        assert_eq!(visit(&cluster, "bob", "late").await, 1, "{existing:?}");
        assert_eq!(visits(&cluster, "bob").await, 1, "{existing:?}");
    }
}

#[tokio::test]
async fn a_consumer_that_is_ahead_of_its_saved_offset_begins_again() {
    let cluster = start(|node| node).await;
    cluster.any_node().spawn_child::<Consumer>("consumer", 1000_u64).await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;
    outside(|outside| outside.queue_len = 20);
    sleep(2 * SECOND).await;
    assert_eq!(counted_records(&cluster).await, 20);

    Operator::of(&cluster).restore(&backup, Existing::Replace).await;
    sleep(2 * SECOND).await;
    assert_eq!(counted_records(&cluster).await, 20);
    assert_eq!(outside(|outside| outside.tokens.len()), 2);
}

#[tokio::test]
async fn keys_reach_other_partitions_and_keep_the_life_that_they_had_left() {
    let users: Vec<String> = (0..12).map(|number| format!("user-{number}")).collect();
    let original = start(|node| node.set("idempotency_retention", "10m")).await;
    for (visits, user) in users.iter().enumerate() {
        for _ in 0..visits {
            original.any_node().entity::<Visitor>(user).visit().await.unwrap();
        }
        // All use one key, so those of different partitions meet in a smaller cluster.
        visit(&original, user, "booking").await;
    }
    original.advance(6 * MINUTE).await;
    let backup = Operator::of(&original).back_up().await;
    drop(original);

    for partitions in [1, 7] {
        let cluster =
            start(move |node| node.partitions(partitions).set("idempotency_retention", "10m")).await;
        Operator::of(&cluster).restore(&backup, Existing::Empty).await;
        // The new primaries begin to count.
        sleep(2 * SECOND).await;
        cluster.advance(3 * MINUTE).await;
        for (first, user) in (1..).zip(&users) {
            assert_eq!(visit(&cluster, user, "booking").await, first, "{user} in {partitions} partitions");
        }

        cluster.advance(2 * MINUTE).await;
        sleep(2 * SECOND).await;
        assert_eq!(visit(&cluster, &users[0], "booking").await, 2, "in {partitions} partitions");
    }
}

#[tokio::test]
async fn repeated_work_has_its_previous_ids_and_later_work_has_new_ones() {
    let cluster = start(|node| node).await;
    let node = cluster.any_node();
    // Directly from a schedule, through its messages, and from a delayed message.
    for number in [0, 1] {
        node.entity::<Customer>(format!("customer-{number}")).renew(number, MINUTE).await.unwrap();
    }
    node.entity::<Customer>("customer-3").subscribe(3, MINUTE).await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;
    cluster.advance(MINUTE + 10 * SECOND).await;
    sleep(SECOND).await;
    let previous = [0, 1, 3].map(charge_ids);
    assert_eq!(previous.each_ref().map(BTreeSet::len), [CHARGES; 3]);

    outside(|outside| outside.charges.clear());
    Operator::of(&cluster).restore(&backup, Existing::Replace).await;
    sleep(2 * SECOND).await;
    assert_eq!([0, 1, 3].map(charge_ids), previous);

    cluster.advance(MINUTE).await;
    sleep(SECOND).await;
    assert_eq!([0, 1, 3].map(|number| charge_ids(number).len()), [2 * CHARGES, 2 * CHARGES, CHARGES]);
}

#[tokio::test]
async fn a_cluster_that_awaits_its_restore_runs_nothing_before_it() {
    let with_consumer = |node: Builder| node.singleton::<Consumer>("consumer", 1_u64);
    outside(|outside| outside.queue_len = 10);
    let original = start(with_consumer).await;
    sleep(SECOND).await;
    let backup = Operator::of(&original).back_up().await;
    drop(original);

    outside(|outside| outside.queue_len = 15);
    outside(|outside| outside.tokens.clear());
    let builder = TestCluster::new(3).disks().seed(2);
    let cluster = builder
        .start(move |node| with_consumer(business::register(node)).partitions(2).await_restore(true))
        .await;
    cluster.add_node().await;
    sleep(5 * SECOND).await;
    assert_eq!(outside(|outside| outside.tokens.len()), 0);
    assert_eq!(cluster.any_node().health().status, Status::Critical);

    Operator::of(&cluster).restore(&backup, Existing::Empty).await;
    sleep(2 * SECOND).await;
    assert_eq!(counted_records(&cluster).await, 15);

    // The setting is still there.
    cluster.rolling_restart().await;
    assert_eq!(counted_records(&cluster).await, 15);
}

#[tokio::test]
async fn tokens_exceed_those_that_the_previous_cluster_issued_after_the_bootstrap() {
    let original = start(|node| node).await;
    original.advance(10 * MINUTE).await;
    original.rolling_restart().await;
    original.any_node().spawn_child::<Consumer>("consumer", 1_u64).await.unwrap();
    let backup = Operator::of(&original).back_up().await;
    let previous = [outside(|outside| outside.tokens[0]), token_of_entity(&original).await];
    let now = original.any_node().now();
    drop(original);

    let cluster = start(|node| node.singleton::<Consumer>("consumer", 1_u64)).await;
    assert!(token_of_entity(&cluster).await < previous[1]);
    cluster.advance(now.duration_since(cluster.any_node().now()).unwrap() + SECOND).await;
    Operator::of(&cluster).restore(&backup, Existing::Overwrite).await;
    sleep(SECOND).await;
    assert!(outside(|outside| *outside.tokens.last().unwrap()) > previous[0]);
    assert!(token_of_entity(&cluster).await > previous[1]);
}

async fn token_of_entity(cluster: &TestCluster) -> u64 {
    cluster.any_node().entity::<Visitor>("ann").token().await.unwrap()
}

thread_local! {
    /// What has acted by itself.
    static ACTED: std::cell::RefCell<BTreeSet<&'static str>> = const { std::cell::RefCell::new(BTreeSet::new()) };
}

fn act(what: &'static str) {
    ACTED.with_borrow_mut(|acted| acted.insert(what));
}

struct Mailer;

#[tumen::child("mailer")]
impl Mailer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.schedule("mail", SECOND).mail()?;
        cx.timer("tick").every(SECOND).tick()?;
        cx.spawn("task", async {
            act("task");
            Ok(())
        })?;
        Ok(Self)
    }

    fn mail(&mut self) {
        act("schedule of a child");
    }

    fn tick(&mut self) {
        act("timer");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    is_confirmed: bool,
}

#[tumen::entity("order")]
impl Order {
    type Event = u8;

    fn place(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.emit(&1)?;
        cx.schedule("nag", SECOND).nag()?;
        cx.send_to_same_key::<Self>().confirm()?;
        cx.effect().ship()
    }

    fn nag(&mut self) {
        act("schedule of an entity");
    }

    fn confirm(&mut self) {
        self.is_confirmed = true;
        act("message");
    }

    #[effect]
    async fn ship(_: &tumen::EffectContext) -> Result<()> {
        act("effect");
        Ok(())
    }

    #[projection(version = 1)]
    async fn table(_: &tumen::EffectContext, _changes: Vec<Projected<Self>>) -> Result<()> {
        act("projection");
        Ok(())
    }
}

#[tokio::test]
async fn a_drill_holds_all_work_that_acts_by_itself_and_releases_projections_alone() {
    let cluster = start(|node| node.register::<Mailer>().register::<Order>()).await;
    let node = cluster.any_node();
    node.admin().hold_all_work().await.unwrap();
    node.spawn_child::<Mailer>("mailer", ()).await.unwrap();
    node.entity::<Order>("1").place().await.unwrap();
    let acted = async || {
        sleep(7 * SECOND).await;
        ACTED.with_borrow(|acted| Vec::from_iter(acted.iter().copied()))
    };
    assert_eq!(acted().await, ["message"]);
    cluster.rolling_restart().await;
    assert_eq!(acted().await, ["message"]);

    cluster.any_node().admin().release_projections().await.unwrap();
    assert_eq!(acted().await, ["message", "projection"]);
    cluster.any_node().admin().release_effects().await.unwrap();
    let all =
        ["effect", "message", "projection", "schedule of a child", "schedule of an entity", "task", "timer"];
    assert_eq!(acted().await, all);
}

#[tokio::test]
async fn health_names_what_an_abandoned_restore_lacks_until_that_is_accepted() {
    let cluster = start(|node| node).await;
    let operator = Operator::of(&cluster);
    let id = operator.json("POST /restore", r#"{"backup": "monday"}"#).await["id"].clone();
    operator.request(&format!("PUT /restore/missing?restore={id}"), r#"{"missing": "meta of monday"}"#).await;
    operator.try_request("DELETE /restore/missing", "").await.unwrap_err();
    operator.request("DELETE /restore", "").await;
    cluster.rolling_restart().await;

    sleep(10 * SECOND).await;
    let health = cluster.any_node().health();
    assert_eq!(health.status, Status::Degraded);
    assert!(
        health.reasons.iter().any(|it| it.to_string().contains("is missing meta of monday")),
        "{health:?}"
    );

    Operator::of(&cluster).request("DELETE /restore/missing", "").await;
    sleep(10 * SECOND).await;
    assert!(cluster.any_node().health().reasons.iter().all(|it| it.code() != "restore_abandoned"));
}

#[tokio::test]
async fn the_metric_has_the_age_of_the_newest_backup_of_this_cluster() {
    let cluster = start(|node| node).await;
    let operator = Operator::of(&cluster);
    let age = async || {
        let (_, page) = http(&cluster, 1, "GET /metrics", &[], "").await;
        let line = page.lines().find(|line| line.starts_with("tumen_backup_age_seconds"));
        line.map(|line| line.rsplit(' ').next().unwrap().to_owned())
    };
    assert_eq!(age().await, None);

    let id = operator.json("GET /backup", "").await["id"].clone();
    operator.request("PUT /backup/last", &format!(r#"{{"id": {id}, "age_ms": 60000}}"#)).await;
    operator.request("PUT /backup/last", &format!(r#"{{"id": {id}, "age_ms": 900000}}"#)).await;
    operator.try_request("PUT /backup/last", r#"{"id": "0", "age_ms": 0}"#).await.unwrap_err();
    sleep(SECOND * 5 / 2).await;
    assert_eq!(age().await.as_deref(), Some("62"));
}
