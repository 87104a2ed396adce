//! Rolling deploys of workers and children from hand-written messages to methods, and back.

use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

mod by_hand {
    use bytes::Bytes;
    use tumen::prelude::*;

    #[derive(Serialize, Deserialize)]
    pub(super) struct Add {
        pub(super) n: u64,
    }
    #[derive(Serialize, Deserialize)]
    pub(super) struct Total;
    #[derive(Serialize, Deserialize)]
    pub(super) struct Double(pub(super) u64);

    impl Message for Add {
        type Reply = u64;
    }
    impl Message for Total {
        type Reply = u64;
    }
    impl Message for Double {
        type Reply = u64;
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Sum(u64);

    impl Worker for Sum {
        const KIND: &'static str = "sum";
    }

    impl Replicated for Sum {
        type Change = u64;

        fn apply(&mut self, n: u64) {
            self.0 += n;
        }
    }

    impl Handle<Add> for Sum {
        async fn handle(&mut self, Add { n }: Add, cx: &mut Context<Self>) -> Result<u64> {
            cx.commit(self, n).map(|()| self.0)
        }
    }

    impl Query<Total> for Sum {
        fn query(&self, _: Total) -> Result<u64> {
            Ok(self.0)
        }
    }

    #[derive(Default)]
    pub(super) struct Doubler;

    impl Worker for Doubler {
        const KIND: &'static str = "doubler";
    }

    impl Handle<Double> for Doubler {
        async fn handle(&mut self, Double(n): Double, _: &mut Context<Self>) -> Result<u64> {
            Ok(2 * n)
        }
    }

    pub(super) struct Tally(u64);

    impl Child for Tally {
        const KIND: &'static str = "tally";
        type Args = u64;

        async fn start(first: u64, cx: &mut ChildContext<Self>) -> Result<Self> {
            Ok(Self(super::handed(cx).unwrap_or(first)))
        }

        async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
            Some(self.0.to_string().into())
        }
    }

    impl Receive<Add> for Tally {
        async fn receive(&mut self, Add { n }: Add, _: &mut ChildContext<Self>) -> Result<u64> {
            self.0 += n;
            Ok(self.0)
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Sum(u64);

#[tumen::worker("sum", replicated)]
impl Sum {
    fn apply(&mut self, n: u64) {
        self.0 += n;
    }

    /// Its calls carry their key, and those of the previous message don't.
    #[was(slow::methods::worker_deploys::by_hand::Add { .. })]
    fn add(&mut self, cx: &mut Context<Self>, #[was(n)] amount: u64) -> Result<u64> {
        assert!(cx.key_bytes().is_none_or(|key| key.len() == 1));
        cx.commit(self, amount).map(|()| self.0)
    }

    #[was(slow::methods::worker_deploys::by_hand::Total)]
    fn total(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
struct Doubler;

#[tumen::worker("doubler")]
impl Doubler {
    #[was(slow::methods::worker_deploys::by_hand::Double(..))]
    fn double(&self, n: u64) -> u64 {
        2 * n
    }
}

struct Tally(u64);

#[tumen::child("tally")]
impl Tally {
    fn start(first: u64, cx: &ChildContext<Self>) -> Self {
        Self(handed(cx).unwrap_or(first))
    }

    fn on_handover(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    #[was(slow::methods::worker_deploys::by_hand::Add { .. })]
    fn add(&mut self, n: u64) -> u64 {
        self.0 += n;
        self.0
    }
}

fn handed<C>(cx: &ChildContext<C>) -> Option<u64> {
    cx.handed().map(|number| serde_json::from_slice(number).unwrap())
}

fn register(node: Builder, has_methods: bool) -> Builder {
    use by_hand::{Add, Double, Total};
    if has_methods {
        return node.register::<Sum>().register::<Doubler>().register::<Tally>();
    }
    node.replicated::<by_hand::Sum>(|w| w.handles::<Add>().queries::<Total>())
        .worker::<by_hand::Doubler>(|w| w.handles::<Double>())
        .child::<by_hand::Tally>(|c| c.receives::<Add>())
}

fn once(node: &Node) -> CallOptions {
    CallOptions { idempotency_key: IdempotencyKey::new("once").ok(), ..node.call_options() }
}

/// Adds 2 to the sum and to the tally, and repeats an earlier call. Returns the tally.
async fn add_by_methods(node: &Node, key: &str) -> Result<u64> {
    let sum = node.worker::<Sum>(key);
    let before = sum.total().await?;
    sum.with_options(once(node)).add(100).await?;
    sum.cast().add(1)?;
    assert_eq!(sum.add(1).await?, before + 2);
    assert_eq!(node.worker::<Doubler>(key).double(4).await?, 8);
    node.child::<Tally>(key).cast().add(1)?;
    node.child::<Tally>(key).add(1).await
}

/// As [`add_by_methods`].
async fn add_by_hand(node: &Node, key: &str) -> Result<u64> {
    use by_hand::{Add, Double, Total};
    let before = node.call(key, Total).await?;
    node.call_with(key, Add { n: 100 }, once(node)).await?;
    node.cast(key, Add { n: 1 })?;
    assert_eq!(node.call(key, Add { n: 1 }).await?, before + 2);
    assert_eq!(node.call(key, Double(4)).await?, 8);
    node.cast_name(key, Add { n: 1 })?;
    node.call_name(key, Add { n: 1 }).await
}

/// With `sends_paths`, nodes send the ids that 0.1.1 knows.
#[tokio::test]
async fn hand_written_workers_and_children_get_methods_and_go_back() -> Result<()> {
    let version = move |has_methods: bool| move |node: Builder| register(node.partitions(6), has_methods);
    let cluster = TestCluster::new(3).seed(1).start(version(false)).await;
    let mut tally = 7;
    for key in KEYS {
        let node = cluster.node(0);
        node.start_singleton::<by_hand::Tally>(key, tally).await?;
        node.call_with(key, by_hand::Add { n: 100 }, once(&node)).await?;
    }
    let mut has_methods = [false; 3];
    for restarted in [0, 1, 2, 0, 1, 2] {
        has_methods[restarted] ^= true;
        cluster.deploy(version(has_methods[restarted]));
        cluster.stop(restarted).await;
        cluster.restart(restarted).await;
        cluster.settle().await;
        for (number, has_methods) in has_methods.into_iter().enumerate() {
            let node = cluster.node(number);
            tally += 2;
            for key in KEYS {
                let added = if has_methods {
                    add_by_methods(&node, key).await
                } else {
                    add_by_hand(&node, key).await
                };
                assert_eq!(added?, tally, "{key} at {number}");
            }
        }
    }
    cluster.assert_invariants();
    Ok(())
}

/// The next version of [`Sum`], whose query has become a handler.
#[derive(Default, Serialize, Deserialize)]
struct CountedSum(u64);

#[tumen::worker("sum", replicated)]
impl CountedSum {
    fn apply(&mut self, n: u64) {
        self.0 += n;
    }

    #[was(slow::methods::worker_deploys::by_hand::Total)]
    fn total(&mut self, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, 1).map(|()| self.0)
    }
}

#[tokio::test]
async fn a_query_of_a_worker_becomes_a_handler() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(6).register::<Sum>()).await;
    cluster.deploy(|node| node.partitions(6).register::<CountedSum>());
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.settle().await;
    let mut seen = [false; 2];
    for key in (0..30).map(|number| number.to_string()) {
        let is_counted = cluster.primary_of(&key) == 0;
        seen[usize::from(is_counted)] = true;
        let first = cluster.node(0).worker::<CountedSum>(&key).total().await?;
        assert_eq!(cluster.node(1).worker::<Sum>(&key).total().await?, first + u64::from(is_counted));
    }
    assert_eq!(seen, [true; 2]);
    Ok(())
}
