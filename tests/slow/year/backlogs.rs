//! Messages and effects for many failing receivers fill only their share of a node's memory, and drain afterwards.

use std::cell::Cell;

use tokio::time::sleep;
use tumen::EffectContext;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::used;
use crate::SECOND;
use crate::http_client::http;

const FOLLOWERS: usize = 40;
const POST_LEN: usize = 10_000;

thread_local! {
    static IS_BROKEN: Cell<bool> = const { Cell::new(true) };
    static COPIES: Cell<usize> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct User {
    posts: usize,
    last: String,
}

#[tumen::entity("user")]
impl User {
    fn post(&mut self, cx: &mut EntityContext<Self>, group: String, followers: usize) -> Result<()> {
        (0..followers)
            .try_for_each(|nth| cx.send_to::<User>(format!("{group}-{nth}")).notify("x".repeat(POST_LEN)))
    }

    fn notify(&mut self, cx: &mut EntityContext<Self>, text: String) -> Result<()> {
        if IS_BROKEN.get() && cx.key().starts_with("broken") {
            return Err(Error::failed("a broken release"));
        }
        self.posts += 1;
        self.last = text[..100].to_owned();
        Ok(())
    }

    fn edit(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().copy("x".repeat(10 * POST_LEN))
    }

    #[effect]
    async fn copy(_cx: &EffectContext, _row: String) -> Result<()> {
        if IS_BROKEN.get() {
            return Err(Error::failed("the database is down"));
        }
        COPIES.set(COPIES.get() + 1);
        Ok(())
    }

    fn posts(&self) -> usize {
        self.posts
    }
}

async fn start(nodes: usize) -> TestCluster {
    let setup =
        |node: tumen::Builder| node.partitions(12).set("memory_limit", "32MiB").kv().register::<User>();
    TestCluster::new(nodes).seed(1).start(setup).await
}

/// Repeats a step until it is rejected, and returns the number of its successes.
async fn until_refused(step: impl AsyncFn(usize) -> Result<()>) -> usize {
    for nth in 0..500 {
        if let Err(err) = step(nth).await {
            assert_eq!(err.code(), "backlog_full", "{err}");
            return nth;
        }
        sleep(SECOND / 20).await;
    }
    panic!("nothing was refused");
}

async fn repair(cluster: &TestCluster) {
    IS_BROKEN.set(false);
    for _ in 0..300 {
        sleep(SECOND).await;
        if cluster
            .ready_nodes()
            .iter()
            .all(|node| node.runtime().limits_used().contains(&("waiting_messages", 0.0)))
        {
            return;
        }
    }
    panic!("the backlog did not drain");
}

async fn assert_posts(node: &Node, group: &str, posts: usize) {
    for nth in 0..FOLLOWERS {
        assert_eq!(node.entity::<User>(format!("{group}-{nth}")).posts().await.unwrap(), posts);
    }
}

#[tokio::test]
async fn a_sender_to_many_failing_receivers_is_rejected_before_others() {
    let cluster = start(3).await;
    let node = cluster.node(0);
    let star = node.entity::<User>("star");
    let posts = until_refused(async |_| star.post("broken".into(), FOLLOWERS).await).await;
    assert!(posts >= 3, "{posts} posts");
    assert!(used(&cluster, "waiting_messages").await > 0.1);

    for nth in 0..12 {
        node.entity::<User>(format!("other-{nth}")).post("fine".into(), 1).await.unwrap();
    }
    assert_eq!(http(&cluster, 0, "PUT /kv/a", &[], "value").await.0, 201);

    repair(&cluster).await;
    assert_posts(&node, "broken", posts).await;
    star.post("broken".into(), FOLLOWERS).await.unwrap();
}

#[tokio::test]
async fn failing_effects_of_many_entities_leave_capacity_for_messages() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let edits = until_refused(async |nth| node.entity::<User>(nth.to_string()).edit().await).await;
    assert!((0.45..0.6).contains(&used(&cluster, "waiting_messages").await));
    sleep(11 * SECOND).await;
    assert!(node.health().reasons.iter().any(|reason| reason.code() == "messages_stuck"));
    node.entity::<User>("other").post("fine".into(), FOLLOWERS).await.unwrap();

    repair(&cluster).await;
    assert_eq!(COPIES.get(), edits);
    assert_posts(&node, "fine", 1).await;
}

#[tokio::test]
async fn a_full_node_delivers_and_handles_its_messages() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    node.entity::<User>("star").post("broken".into(), FOLLOWERS).await.unwrap();
    // These pass through an outbox only when the node is full.
    for nth in 0..FOLLOWERS {
        node.entity::<User>(format!("late-{nth}"))
            .sender_after(100 * SECOND)
            .notify("x".repeat(POST_LEN))
            .await
            .unwrap();
    }

    let mut rejections = 0;
    for nth in 0..600 {
        let (status, _) = http(&cluster, 0, &format!("PUT /kv/{nth}"), &[], &"x".repeat(200_000)).await;
        rejections = if status == 507 { rejections + 1 } else { 0 };
        if rejections == 20 {
            break;
        }
        sleep(SECOND / 10).await;
    }
    assert_eq!(rejections, 20);
    assert!(used(&cluster, "memory").await > 0.95);

    sleep(100 * SECOND).await;
    assert_posts(&node, "late", 1).await;
    repair(&cluster).await;
    assert_posts(&node, "broken", 1).await;
}
