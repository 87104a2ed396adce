//! Declared concurrency limits: tenants, work without a caller, nested calls, and what an operator sees and changes.

mod background;

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::http::with_identity;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const QUERY_TAKES: Duration = Duration::from_millis(100);

thread_local! {
    static RUNNING: Cell<u32> = const { Cell::new(0) };
    static RUNNING_MAX: Cell<u32> = const { Cell::new(0) };
    static DONE: Cell<u32> = const { Cell::new(0) };
}

/// Uses the database.
async fn query() {
    RUNNING.set(RUNNING.get() + 1);
    RUNNING_MAX.set(RUNNING_MAX.get().max(RUNNING.get()));
    sleep(QUERY_TAKES).await;
    RUNNING.set(RUNNING.get() - 1);
    DONE.set(DONE.get() + 1);
}

#[derive(Default, Serialize, Deserialize)]
struct Order;

#[tumen::entity("order")]
impl Order {
    #[limit("db")]
    async fn report(&mut self) {
        query().await;
    }

    /// Holds its permit while it calls `depth` further such handlers, one inside the other.
    #[limit("db")]
    async fn descend(&mut self, cx: &mut EntityContext<Self>, depth: u32) -> Result<()> {
        sleep(QUERY_TAKES).await;
        if depth == 0 {
            return Ok(());
        }
        cx.node_handle().entity::<Self>(format!("{}+", cx.key())).descend(depth - 1).await
    }

    /// Holds its permit while it calls methods without a limit.
    #[limit("db")]
    async fn look_around(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        sleep(QUERY_TAKES).await;
        cx.node_handle().entity::<Self>("busy").look().await?;
        cx.node_handle().worker::<Pricer>("busy").look().await
    }

    #[limit("db")]
    async fn scan(&mut self, takes: Duration) {
        sleep(takes).await;
    }

    fn look(&mut self) {}

    fn plan(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.after("report", SECOND, Self::MESSAGES.report())?;
        cx.effect().export()
    }

    #[effect]
    #[limit("db")]
    async fn export() {
        query().await;
    }
}

#[derive(Default)]
struct Pricer;

#[tumen::worker("pricer")]
impl Pricer {
    #[limit("db")]
    async fn report(&mut self) {
        query().await;
    }

    fn look(&mut self) {}

    fn plan(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.after("report", SECOND, Self::MESSAGES.report())
    }
}

#[derive(Default)]
struct Job;

#[tumen::child("job")]
#[limit("db")]
impl Job {
    async fn report(&mut self) {
        query().await;
    }

    fn plan(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.after("report", SECOND, Self::MESSAGES.report())
    }
}

fn shop(node: Builder) -> Builder {
    node.partitions(8).register::<Order>().register::<Pricer>().register::<Job>()
}

async fn start(nodes: usize, limit: Limit) -> TestCluster {
    TestCluster::new(nodes).seed(1).start(move |node| shop(node).limit("db", limit)).await
}

fn by_prefix(limit: Limit) -> Limit {
    limit.tenant_from_key(|key| key.split_once(':').map_or(key, |(tenant, _)| tenant))
}

/// Lets this many orders report concurrently, and returns the most that ran together.
async fn most_at_once(node: &Node, count: u32) -> u32 {
    RUNNING_MAX.set(0);
    let orders: Vec<_> = (0..count).map(|number| node.entity::<Order>(format!("a:{number}"))).collect();
    try_join_all(orders.iter().map(|order| order.report())).await.unwrap();
    RUNNING_MAX.get()
}

#[tokio::test]
async fn a_tenfold_jump_keeps_the_capacity_and_fails_no_quiet_tenant() {
    let cluster = start(1, Limit::concurrent(5)).await;
    let node = cluster.node(0);
    let call = async |tenant: String, number: u32, after: Duration| {
        sleep(after).await;
        let begun = Instant::now();
        let order = node.entity::<Order>(format!("{tenant}-{number}")).within(SECOND);
        (with_identity(&tenant, order.report()).unwrap().await, begun.elapsed())
    };

    let busy = join_all((0..1500).map(|number| call("busy".into(), number, SECOND * number / 500)));
    let quiet = join_all((0..100).map(|number| call(format!("quiet {number}"), 0, SECOND * number / 33)));
    let after_one_second = async {
        sleep(SECOND + QUERY_TAKES / 2).await;
        DONE.get()
    };
    let (busy, quiet, done) = tokio::join!(busy, quiet, after_one_second);

    assert_eq!(done, 50);
    assert_eq!(RUNNING_MAX.get(), 5);
    for (result, took) in &quiet {
        assert!(result.is_ok(), "{result:?}");
        assert!(*took < 3 * QUERY_TAKES, "{took:?}");
    }

    let (answered, refused): (Vec<_>, Vec<_>) = busy.into_iter().partition(|(result, _)| result.is_ok());
    assert_eq!(answered.len() + quiet.len(), DONE.get() as usize, "no handler has run in vain");
    assert!(DONE.get() >= 150, "{}", DONE.get());
    let at_once = refused.iter().filter(|(_, took)| *took < QUERY_TAKES).count();
    assert!(at_once > refused.len() * 2 / 3, "{at_once} of {}", refused.len());
    refused.iter().for_each(|(result, _)| assert_eq!(result.as_ref().unwrap_err().code(), "overloaded"));
}

#[tokio::test]
async fn a_tenant_from_the_key_holds_only_its_part() {
    let cluster = start(1, by_prefix(Limit::concurrent(4).per_tenant(2))).await;
    let node = cluster.node(0);
    assert_eq!(most_at_once(&node, 10).await, 2);

    RUNNING_MAX.set(0);
    for number in 0..6 {
        let key = format!("a:{number}");
        node.worker::<Pricer>(key.as_str()).cast().report().unwrap();
        node.start_child::<Job>(key.as_str(), ()).await.unwrap();
        node.child::<Job>(key.as_str()).cast().report().unwrap();
        node.entity::<Order>(key).plan().await.unwrap();
    }
    sleep(3 * SECOND).await;
    assert_eq!(DONE.get(), 10 + 4 * 6);
    assert_eq!(RUNNING_MAX.get(), 2);

    let (own, other) =
        tokio::join!(most_at_once(&node, 10), async { node.entity::<Order>("b:0").report().await });
    other.unwrap();
    assert_eq!(own, 3);
}

#[tokio::test]
async fn casts_timers_sent_messages_and_effects_wait_for_as_long_as_it_takes() {
    let cluster = start(1, Limit::concurrent(1)).await;
    let node = cluster.node(0);
    node.start_child::<Job>("a", ()).await.unwrap();
    node.child::<Job>("a").plan().await.unwrap();
    node.worker::<Pricer>("a").plan().await.unwrap();
    for number in 0..100 {
        let order = node.entity::<Order>(number.to_string());
        order.plan().await.unwrap();
        order.sender().report().await.unwrap();
        node.worker::<Pricer>(&number.to_string()).cast().report().unwrap();
        node.child::<Job>("a").cast().report().unwrap();
    }

    node.entity::<Order>("call").within(SECOND).report().await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(DONE.get(), 2 + 5 * 100 + 1);
    assert_eq!(RUNNING_MAX.get(), 1);
    assert_eq!(node.admin().troubled_actors().len(), 0);
}

#[tokio::test]
async fn holders_that_call_limited_methods_do_not_deadlock() {
    let cluster = start(2, Limit::concurrent(2).per_tenant(1)).await;
    let node = cluster.node(0);
    let orders: Vec<_> = (0..6).map(|number| node.entity::<Order>(number.to_string())).collect();
    try_join_all(orders.iter().map(|order| order.descend(3))).await.unwrap();
}

#[tokio::test]
async fn a_holder_reaches_an_actor_that_waits_for_its_permit() {
    let cluster = start(1, Limit::concurrent(1)).await;
    let node = cluster.node(0);
    let holder = node.entity::<Order>("holder");
    let block_both = async {
        sleep(QUERY_TAKES / 2).await;
        node.entity::<Order>("busy").sender().report().await?;
        node.worker::<Pricer>("busy").report().await
    };

    tokio::try_join!(holder.look_around(), block_both).unwrap();
    assert_eq!(DONE.get(), 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_stop_does_not_wait_for_permits_and_loses_no_sent_message() {
    let cluster = start(3, Limit::concurrent(1)).await;
    let node = cluster.node(0);
    for number in 0..400 {
        node.entity::<Order>(number.to_string()).sender().report().await.unwrap();
    }

    let begun = Instant::now();
    cluster.stop(2).await;
    assert!(begun.elapsed() < 3 * SECOND, "{:?}", begun.elapsed());
    assert!(DONE.get() < 300, "{}", DONE.get());
    sleep(40 * SECOND).await;
    assert_eq!(DONE.get(), 400);
}

#[tokio::test]
async fn an_operator_resizes_a_limit_for_all_nodes() {
    let cluster = start(1, Limit::concurrent(2)).await;
    let (status, answer) = http(&cluster, 0, "PUT /cluster/limits/db", &[], r#"{"concurrent":5}"#).await;
    assert_eq!(status, 200, "{answer}");
    assert!(answer.contains(r#""concurrent":5,"per_tenant":null,"is_resized":true"#), "{answer}");
    assert_eq!(most_at_once(&cluster.node(0), 20).await, 5);

    let added = cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(most_at_once(&cluster.node(0), 40).await, 10);
    assert_eq!(http(&cluster, added, "DELETE /cluster/limits/db", &[], "").await.0, 200);
    sleep(SECOND).await;
    assert_eq!(most_at_once(&cluster.node(0), 40).await, 4);

    for (request, body, code) in [
        ("PUT /cluster/limits/disk", r#"{"concurrent":5}"#, "not_found"),
        ("PUT /cluster/limits/db", r#"{"concurrent":0}"#, "at least one permit"),
        ("PUT /cluster/shedding", r#"{"enabled":false,"kind":"ordr"}"#, "not_found"),
        ("PUT /cluster/shedding", r#"{"enabled":false,"kinds":"order"}"#, "bad_request"),
    ] {
        let (status, answer) = http(&cluster, 0, request, &[], body).await;
        assert!((400..500).contains(&status), "{request} {body}: {status}");
        assert!(answer.contains(code), "{answer}");
    }
    for kind in ["order", "pricer", "job"] {
        cluster.node(0).admin().set_shedding(Some(kind), false).await.unwrap();
    }
    assert_eq!(cluster.node(0).admin().limits().shedding_off_for, ["job", "order", "pricer"]);
}

#[tokio::test]
async fn an_operators_size_shows_after_a_deploy_and_can_be_reset_without_its_limit() {
    let program =
        |name: &'static str, permits| move |node: Builder| node.limit(name, Limit::concurrent(permits));
    let cluster = TestCluster::new(1).seed(1).disks().start(program("db", 2)).await;
    let limits = async || http(&cluster, 0, "GET /cluster/limits", &[], "").await.1;
    cluster.node(0).admin().resize_limit("db", 5, None).await.unwrap();

    cluster.deploy(program("db", 30));
    cluster.rolling_restart().await;
    assert!(limits().await.contains(r#""is_resized":true,"declared_concurrent":30"#), "{}", limits().await);

    cluster.deploy(program("disk", 1));
    cluster.rolling_restart().await;
    assert!(limits().await.contains(r#""undeclared":["db"]"#), "{}", limits().await);
    assert_fails(cluster.node(0).admin().resize_limit("db", 6, None).await, "no limit");
    cluster.node(0).admin().reset_limit("db").await.unwrap();
    assert!(limits().await.contains(r#""undeclared":[]"#), "{}", limits().await);
    assert_fails(cluster.node(0).admin().reset_limit("bd").await, "no limit");
}

/// This is the advice of `tumen doctor` for an overloaded actor.
#[tokio::test]
async fn a_limit_on_its_callers_leaves_no_transfer_to_an_overloaded_actor_half_done() {
    #[derive(Default, Serialize, Deserialize)]
    struct Account;

    #[tumen::entity("account")]
    impl Account {
        #[limit("transfers")]
        async fn transfer(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
            DEBITS.set(DEBITS.get() + 1);
            cx.entity::<Self>("shop").credit().await
        }

        async fn credit(&mut self) {
            query().await;
        }
    }

    thread_local! {
        static DEBITS: Cell<u32> = const { Cell::new(0) };
    }

    for (permits, stays_whole) in [(1000, false), (10, true)] {
        let setup =
            move |node: Builder| node.limit("transfers", Limit::concurrent(permits)).register::<Account>();
        let cluster = TestCluster::new(1).seed(1).start(setup).await;
        let transfer = async |number: u32| {
            sleep(SECOND * number / 125).await;
            drop(cluster.node(0).entity::<Account>(number.to_string()).transfer().await);
        };
        join_all((0..375).map(transfer)).await;
        sleep(10 * SECOND).await;

        let debits = DEBITS.take();
        let credits = DONE.take();
        assert!(credits >= 40, "{credits}");
        assert_eq!(debits == credits, stays_whole, "{debits} debits, {credits} credits");
    }
}

#[tokio::test]
async fn top_and_the_metrics_show_use_waits_rejections_and_tenants() {
    let cluster = start(1, by_prefix(Limit::concurrent(2))).await;
    for number in 0..600 {
        let order = cluster.node(0).entity::<Order>(format!("busy:{number}")).within(SECOND);
        tokio::spawn(async move { order.report().await });
        sleep(SECOND / 50).await;
    }

    let top = cluster.node(0).admin().top(Default::default()).await.unwrap();
    let [limit] = &top.limits[..] else { panic!("{top:?}") };
    assert_eq!((limit.name.as_str(), limit.running), ("db", 2));
    assert!(limit.utilisation > 0.95, "{limit:?}");
    assert!((600.0..=800.0).contains(&limit.wait_ms.unwrap()), "{limit:?}");
    assert!((25.0..35.0).contains(&limit.refused_per_second), "{limit:?}");
    assert_eq!(limit.tenants[0].name, "busy");

    let page = http(&cluster, 0, "GET /metrics", &[], "").await.1;
    assert!(page.contains("tumen_limit_running{limit=\"db\"} 2\n"), "{page}");
    assert!(page.contains("tumen_limit_refused_total{limit=\"db\"} 3"), "{page}");
}

#[tokio::test]
async fn the_start_reports_mistakes_in_limits() {
    #[derive(Default, Serialize, Deserialize)]
    struct Shelf;

    #[tumen::entity("shelf")]
    impl Shelf {
        #[limit("db")]
        fn count(&self) {}
    }

    let builder = || shop(Node::builder("shop", "node-1").memory_only(true).listen("127.0.0.1:0"));
    let one = Limit::concurrent(1);
    assert_fails(builder().start().await, r#"names the limit "db", which is not declared"#);
    assert_fails(builder().limit("db", one.per_tenant(0)).start().await, "at least one permit");
    assert_fails(builder().limit("d/b", one).start().await, "invalid name");
    assert_fails(builder().limit("db", one).register::<Shelf>().start().await, "a query waits for no permit");
}

#[tokio::test]
async fn a_slow_tenant_spends_no_permits_on_calls_that_time_out() {
    let cluster =
        TestCluster::new(1).seed(1).start(|node| shop(node).limit("db", Limit::concurrent(4))).await;
    let node = cluster.node(0);
    let call = async |tenant: &str, takes: Duration, nth: u32| {
        sleep(nth * SECOND / 5).await;
        let order = node.entity::<Order>(format!("{tenant}-{nth}"));
        with_identity(tenant, order.scan(takes)).unwrap().await.map_err(|err| err.code().to_owned())
    };
    let run = |tenant, takes| join_all((0..150).map(move |nth| call(tenant, takes, nth)));

    let (slow, quick) = tokio::join!(biased; run("slow", 2 * SECOND), run("quick", SECOND / 100));
    assert!(quick.iter().all(Result::is_ok));
    let answers = slow.iter().filter(|result| result.is_ok()).count();
    let timeouts = slow.iter().filter(|result| result.as_ref().is_err_and(|code| code == "timeout")).count();
    assert!(answers >= 55 && timeouts == 0, "{answers} answers, {timeouts} timeouts");
}
