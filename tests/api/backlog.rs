//! A backlog in the real memory of a small node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tumen::prelude::*;
use tumen_harness::own_process;

const FOLLOWERS: usize = 5000;
const SENT_AT_ONCE: usize = 1000;

static IS_BROKEN: AtomicBool = AtomicBool::new(true);

#[derive(Default, Serialize, Deserialize)]
struct User {
    posts: usize,
}

#[tumen::entity("user")]
impl User {
    fn post(&mut self, cx: &mut EntityContext<Self>, first: usize) -> Result<()> {
        let mut followers = first..first + SENT_AT_ONCE;
        followers.try_for_each(|nth| cx.send_to::<User>(nth.to_string()).notify("x".repeat(1000)))
    }

    fn notify(&mut self, _text: String) -> Result<()> {
        if IS_BROKEN.load(Ordering::Relaxed) {
            return Err(Error::failed("a broken release"));
        }
        self.posts += 1;
        Ok(())
    }

    fn write(&mut self) {
        self.posts += 1;
    }
}

fn used(node: &Node, limit: &str) -> f64 {
    node.runtime().limits_used().into_iter().find(|(name, _)| *name == limit).unwrap().1
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it waits for the pauses of 5,000 receivers: .ci/full runs it"]
async fn thousands_of_failing_receivers_do_not_fill_a_node_of_256_mib() {
    if own_process::has_passed() {
        return;
    }
    let builder = Node::builder("backlog", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(16)
        .memory_limit(256 << 20);
    let node = builder.register::<User>().start().await.unwrap();
    node.ready().await.unwrap();

    let star = node.entity::<User>("star");
    let mut sent = 0;
    let refusal = loop {
        match star.post(sent % FOLLOWERS).await {
            Ok(()) => sent += SENT_AT_ONCE,
            Err(err) => break err,
        }
    };
    assert_eq!(refusal.code(), "backlog_full", "{refusal}");
    assert!(sent >= 2 * FOLLOWERS, "{sent} messages");

    tokio::time::sleep(Duration::from_secs(3)).await;
    eprintln!("{sent} messages wait, and {:.2} of the memory is used", used(&node, "memory"));
    assert!(used(&node, "memory") < 0.8);
    node.entity::<User>("other").write().await.unwrap();

    IS_BROKEN.store(false, Ordering::Relaxed);
    let begun = Instant::now();
    while used(&node, "waiting_messages") > 0.0 {
        assert!(begun.elapsed() < Duration::from_secs(90), "the backlog did not drain");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    star.post(0).await.unwrap();
    node.stop().await;
}
