//! An erased customer gets no mail: a deletion accounts for waiting work, and a purge fails while any is left.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;
use tumen::EffectContext;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;
use crate::purges::purge;

const HOUR: Duration = Duration::from_secs(3600);

thread_local! {
    static IS_MAIL_DOWN: Cell<bool> = const { Cell::new(true) };
    static MAILS: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    visits: u32,
}

#[tumen::entity("customer")]
impl Customer {
    fn visit(&mut self) {
        self.visits += 1;
    }

    fn welcome(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().mail()?;
        Ok(())
    }

    fn invite(&mut self, cx: &mut EntityContext<Self>, friend: String, count: u32) -> Result<()> {
        (0..count).try_for_each(|_| cx.send_to_after::<Self>(friend.clone(), HOUR).welcome())
    }

    #[http]
    fn complain(&mut self) -> Result<()> {
        if IS_MAIL_DOWN.get() {
            return Err(Error::failed("the mail server is down"));
        }
        self.visit();
        Ok(())
    }

    fn plan_visit(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule_once("visit", 5 * SECOND).visit()
    }

    fn leave(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();
        self.welcome(cx)
    }

    #[effect]
    async fn mail(_cx: &EffectContext) -> Result<()> {
        sleep(Duration::from_millis(1)).await;
        if IS_MAIL_DOWN.get() {
            return Err(Error::failed("the mail server is down"));
        }
        MAILS.set(MAILS.get() + 1);
        Ok(())
    }
}

async fn start() -> TestCluster {
    TestCluster::new(3).seed(1).disks().start(|node| node.register::<Customer>()).await
}

/// Deletes Ann, and returns the status and the body.
async fn delete(cluster: &TestCluster, options: &str) -> (u16, String) {
    http(cluster, 0, &format!("DELETE /state/entities/customer/ann?force=true{options}"), &[], "").await
}

async fn is_stored(cluster: &TestCluster) -> bool {
    cluster.node(0).entities::<Customer>().get("ann").await.unwrap().is_some()
}

/// Purges, and returns what is left.
async fn left(cluster: &TestCluster) -> String {
    purge(cluster, "").await.nodes.into_values().flat_map(|node| node.left).collect()
}

/// Lets all waiting work run, and returns the number of mails.
async fn mails(cluster: &TestCluster) -> u32 {
    IS_MAIL_DOWN.set(false);
    cluster.advance(2 * HOUR).await;
    MAILS.get()
}

#[tokio::test]
async fn a_deletion_changes_nothing_until_the_operator_drops_the_waiting_work() {
    let cluster = start().await;
    let customer = |key: &str| cluster.node(0).entity::<Customer>(key);
    customer("ann").welcome().await.unwrap();
    customer("ann").invite("bob".to_owned(), 1).await.unwrap();
    customer("eve").invite("ann".to_owned(), 1).await.unwrap();

    let (status, body) = delete(&cluster, "").await;
    assert_eq!(status, 409, "{body}");
    assert!(body.contains("messages_waiting"), "{body}");
    assert!(is_stored(&cluster).await);

    assert_eq!(delete(&cluster, "&drop_messages=true").await, (204, String::new()));
    assert_eq!(left(&cluster).await, "");
    assert_eq!(mails(&cluster).await, 0);
    assert!(!is_stored(&cluster).await);
    assert_eq!(delete(&cluster, "&drop_messages=true").await.0, 404);
}

#[tokio::test]
async fn the_messages_that_wait_for_a_deleted_entity_do_not_bring_it_back() {
    let cluster = start().await;
    cluster.node(0).entity::<Customer>("ann").visit().await.unwrap();
    // The second one waits behind the first, which keeps failing.
    for _ in 0..2 {
        assert_eq!(http(&cluster, 0, "POST /entities/customer/ann/complain?send=true", &[], "").await.0, 202);
    }
    sleep(SECOND).await;

    assert_eq!(delete(&cluster, "").await.0, 409);
    assert_eq!(delete(&cluster, "&drop_messages=true").await, (204, String::new()));
    assert_eq!(mails(&cluster).await, 0);
    assert!(!is_stored(&cluster).await);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_purge_fails_until_the_messages_of_a_deleted_entity_are_dropped() {
    let cluster = start().await;
    let customer = |key: &str| cluster.node(0).entity::<Customer>(key);
    // These fill more than one page of the search. Their receiver doesn't exist yet, which is no deletion.
    for _ in 0..11 {
        customer("ann").invite("bob".to_owned(), 100).await.unwrap();
    }
    assert_eq!(left(&cluster).await, "");

    assert_eq!(delete(&cluster, "&keep_messages=true").await.0, 204);
    let reported = left(&cluster).await;
    assert!(reported.contains(r#"the deleted entity "customer/ann""#), "{reported}");

    assert_eq!(delete(&cluster, "&drop_messages=true").await, (204, String::new()));
    assert_eq!(left(&cluster).await, "");
    assert_eq!(mails(&cluster).await, 0);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_effect_of_a_deleting_handler_runs_and_the_purge_fails_until_then() {
    let cluster = start().await;
    let ann = cluster.node(0).entity::<Customer>("ann");
    ann.visit().await.unwrap();
    ann.leave().await.unwrap();
    let reported = left(&cluster).await;
    assert!(reported.contains(r#"the deleted entity "customer/ann""#), "{reported}");

    assert_eq!(mails(&cluster).await, 1);
    assert_eq!(left(&cluster).await, "");
}

#[tokio::test]
async fn a_deletion_drops_an_overdue_schedule_only_on_request() {
    let cluster = start().await;
    cluster.node(0).admin().hold_all_work().await.unwrap();
    cluster.node(0).entity::<Customer>("ann").plan_visit().await.unwrap();
    sleep(6 * SECOND).await;

    let (status, body) = delete(&cluster, "").await;
    assert_eq!(status, 409, "{body}");
    assert!(body.contains("would never run: visit"), "{body}");
    assert!(is_stored(&cluster).await);

    assert_eq!(delete(&cluster, "&skip_overdue=true").await.0, 204);
    assert!(!is_stored(&cluster).await);
}
