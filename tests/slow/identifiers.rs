//! Across a restore, different things never share an identifier, and repeated work keeps its identifier.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tumen::entity::{EventId, Projected};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext, Watched};

use crate::SECOND;
use crate::backup_client::{Existing, Operator};
use crate::http_client::HttpClient;
use crate::life_storm::disaster::business::outside;
use crate::life_storm::disaster::subscriptions::{Subscriber, check_purchases};

const MINUTE: Duration = Duration::from_secs(60);

thread_local! {
    /// The item that a cart orders when its schedule fires.
    static ON_OFFER: Cell<&'static str> = const { Cell::new("") };
    static CHARGE_IDS: RefCell<Vec<u128>> = const { RefCell::new(Vec::new()) };
    static LAST_SEQUENCE: Cell<u128> = const { Cell::new(0) };
    static LAST_POSITION: Cell<i64> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    rank: u64,
}

#[tumen::entity("cart")]
impl Cart {
    type Event = u8;

    #[index]
    #[http]
    fn rank(&self) -> u64 {
        self.rank
    }

    fn set_rank(&mut self, rank: u64) {
        self.rank = rank;
    }

    fn order_later(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule_once("order", MINUTE).order()
    }

    fn order(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<Self>("card").collect(ON_OFFER.get().to_owned())
    }

    /// All items have one price, so only the message tells their charges apart.
    fn collect(&mut self, cx: &mut EntityContext<Self>, _item: String) -> Result<()> {
        cx.emit(&1)?;
        cx.effect().charge(10)
    }

    fn postpone_soon(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to_same_key::<Self>().postpone()
    }

    /// Sets the same schedule as `order_later`, but from stored work.
    fn postpone(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule("keep", 1000 * MINUTE).set_rank(0)?;
        self.order_later(cx)
    }

    #[effect]
    async fn charge(cx: &EffectContext, _cents: u64) -> Result<()> {
        CHARGE_IDS.with_borrow_mut(|ids| ids.push(cx.id().as_u128()));
        LAST_SEQUENCE.set(cx.sequence());
        Ok(())
    }

    #[projection(version = 1)]
    async fn table(_: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        LAST_POSITION.set(changes.last().unwrap().position);
        Ok(())
    }
}

fn shop(node: Builder) -> Builder {
    node.kv().partitions(2).register::<Cart>().register::<Subscriber>()
}

async fn let_pass(cluster: &TestCluster, time: Duration) {
    cluster.advance(time).await;
    sleep(SECOND).await;
}

#[tokio::test]
async fn a_message_with_other_parameters_gives_its_effects_other_ids() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    cluster.any_node().entity::<Cart>("ann").order_later().await.unwrap();
    let backup = Operator::of(&cluster).back_up().await;

    for item in ["lamp", "chair", "lamp"] {
        ON_OFFER.set(item);
        Operator::of(&cluster).restore(&backup, Existing::Replace).await;
        let_pass(&cluster, MINUTE).await;
    }
    let [lamp, chair, lamp_again] = CHARGE_IDS.take()[..] else { panic!("expected three charges") };
    assert_ne!(chair, lamp);
    assert_eq!(lamp_again, lamp);
}

#[tokio::test]
async fn chained_schedules_and_messages_in_any_order_keep_their_ids() {
    outside(std::mem::take);
    let cluster = TestCluster::new(3).seed(1).start(shop).await;
    cluster.any_node().entity::<Subscriber>("ann").start_trial(SECOND).await.unwrap();

    // Before the trial ends, and after each link of the chain.
    let mut backups = Vec::new();
    for pause_ms in [1200, 500, 2000] {
        backups.push(Operator::of(&cluster).back_up().await);
        sleep(Duration::from_millis(pause_ms)).await;
    }
    for backup in &backups {
        Operator::of(&cluster).restore(backup, Existing::Replace).await;
        sleep(3 * SECOND).await;
    }
    assert_eq!(outside(|outside| outside.trials_ended["ann"]), 2);
    check_purchases(1).unwrap();
}

#[tokio::test]
async fn a_schedule_that_a_call_sets_again_has_new_ids() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    let ann = cluster.any_node().entity::<Cart>("ann");
    ann.postpone_soon().await.unwrap();
    sleep(SECOND).await;
    let backup = Operator::of(&cluster).back_up().await;
    let_pass(&cluster, 2 * MINUTE).await;

    // This skips the overdue schedule, and so leaves its origin behind.
    Operator::of(&cluster).restore_entity(&backup, "cart/ann", "skip_overdue=true").await.unwrap();
    ann.order_later().await.unwrap();
    let_pass(&cluster, 2 * MINUTE).await;
    let [first, second] = CHARGE_IDS.take()[..] else { panic!("expected two charges") };
    assert_ne!(first, second);
}

/// All that a client or another system can keep of one round of writes.
#[derive(Debug)]
struct Tokens {
    /// Each path with its ETag.
    etags: Vec<(&'static str, String)>,
    position: (u64, u64),
    metadata: u64,
    sequence: u128,
    projected: i64,
    event: EventId,
}

impl Tokens {
    async fn issue(cluster: &TestCluster, paths: &[&'static str]) -> Self {
        let http = HttpClient::of(cluster);
        let mut etags = Vec::new();
        for path in paths {
            let response = http.open(&format!("PUT {path}"), &[], "1").await;
            etags.push((*path, response.headers()["etag"].to_str().unwrap().to_owned()));
        }
        let read = http.open("GET /kv/early", &[], "").await;
        let number = |name: &str| read.headers()[name].to_str().unwrap().parse().unwrap();

        let node = cluster.any_node();
        node.entity::<Cart>("card").collect("rug".to_owned()).await.unwrap();
        let mut event = EventId::START;
        let mut events = node.entity::<Cart>("card").watch(event);
        while let Ok(Some(Ok(Watched::Event { id, .. }))) = timeout(SECOND, events.next()).await {
            event = id;
        }
        Self {
            etags,
            position: (number("x-tumen-epoch"), number("x-tumen-sequence")),
            metadata: node.put_meta("schema", &event.to_string()).await.unwrap().0,
            sequence: LAST_SEQUENCE.get(),
            projected: LAST_POSITION.get(),
            event,
        }
    }

    async fn assert_no_etag_matches(&self, cluster: &TestCluster) {
        for (path, etag) in &self.etags {
            let response =
                HttpClient::of(cluster).open(&format!("PUT {path}"), &[("if-match", etag)], "2").await;
            assert_eq!(response.status(), 412, "{path} with {etag}");
        }
    }

    fn assert_older_than(&self, later: &Self) {
        assert!(self.position < later.position, "{self:?} {later:?}");
        assert!(self.metadata < later.metadata, "{self:?} {later:?}");
        assert!(self.sequence < later.sequence, "{self:?} {later:?}");
        assert!(self.projected < later.projected, "{self:?} {later:?}");
        assert_ne!(self.event, later.event);

        let version = |etag: &str| etag.trim_matches('"').parse::<u64>().unwrap();
        for ((path, etag), (_, later)) in self.etags.iter().zip(&later.etags) {
            assert!(version(etag) < version(later), "{path}: {etag} and then {later}");
        }
    }
}

#[tokio::test]
async fn no_token_from_before_a_restore_is_taken_for_a_later_one() {
    // Only the first two exist in the backup.
    let paths = ["/kv/early", "/config/early", "/kv/late", "/config/late"];
    for existing in [Existing::Empty, Existing::Overwrite, Existing::Replace] {
        let mut cluster = TestCluster::new(3).disks().seed(1).start(shop).await;
        let outdated = Tokens::issue(&cluster, &paths[..2]).await;
        cluster.rolling_restart().await;
        Tokens::issue(&cluster, &paths[..2]).await;
        let backup = Operator::of(&cluster).back_up().await;
        let lost = Tokens::issue(&cluster, &paths).await;
        // A value that equals the backup's would keep its version.
        HttpClient::of(&cluster).send("PUT /config/early", "3").await;

        if existing != Existing::Replace {
            let now = cluster.any_node().now();
            cluster.kill_all().await;
            cluster = TestCluster::new(3).disks().seed(2).start(shop).await;
            cluster.advance(now.duration_since(cluster.any_node().now()).unwrap() + SECOND).await;
        }
        Operator::of(&cluster).restore(&backup, existing).await;
        // The replicas must have the versions too.
        cluster.restart_all().await;
        outdated.assert_no_etag_matches(&cluster).await;
        lost.assert_no_etag_matches(&cluster).await;

        let present = Tokens::issue(&cluster, &paths).await;
        outdated.assert_older_than(&present);
        lost.assert_older_than(&present);

        // The event after the backup has the number of the present one.
        assert_eq!(lost.event.number(), present.event.number());
        let mut events = cluster.any_node().entity::<Cart>("card").watch(lost.event);
        assert!(!matches!(events.next().await, Some(Ok(Watched::Event { .. }))), "the reader notices no gap");
    }
}

#[tokio::test]
async fn the_cursors_of_an_index_and_of_the_configuration_skip_nothing_in_a_new_cluster() {
    let original = TestCluster::new(1).seed(1).start(shop).await;
    for rank in 1..=3 {
        original.any_node().entity::<Cart>(format!("cart-{rank}")).set_rank(rank).await.unwrap();
        original.any_node().cluster_config().set("limit", rank).await.unwrap();
    }
    original.wait_for_indexes().await;
    let backup = Operator::of(&original).back_up().await;
    let cursor = original.any_node().find::<Cart>().by_rank(..).limit(1).await.unwrap().next;
    let last_event = first_config_event(&original, "").await;
    drop(original);

    let cluster = TestCluster::new(1).seed(2).start(|node| shop(node).partitions(3)).await;
    Operator::of(&cluster).restore(&backup, Existing::Empty).await;
    cluster.wait_for_indexes().await;
    let rest = cluster.any_node().find::<Cart>().by_rank(..).after(cursor).await.unwrap();
    assert_eq!(rest.into_iter().map(|found| found.key).collect::<Vec<_>>(), ["cart-2", "cart-3"]);

    let resumed = first_config_event(&cluster, field(&last_event, "id")).await;
    assert_eq!(serde_json::from_str::<Value>(field(&resumed, "data")).unwrap()["value"], 3);
}

async fn first_config_event(cluster: &TestCluster, after: &str) -> String {
    let response =
        HttpClient::of(cluster).open("GET /config?watch=true", &[("last-event-id", after)], "").await;
    let mut chunks = response.into_body().into_data_stream();
    loop {
        let text = String::from_utf8(chunks.next().await.unwrap().unwrap().into()).unwrap();
        if text.contains("data:") {
            return text;
        }
    }
}

fn field<'a>(event: &'a str, name: &str) -> &'a str {
    event.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap().trim()
}
