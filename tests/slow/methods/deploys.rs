//! Rolling deploys between hand-written entities and methods, and between versions of methods.

use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, IdempotencyKey};

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

mod by_hand {
    use tumen::prelude::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Account {
        total: u64,
    }

    impl Entity for Account {
        const KIND: &'static str = "account";
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct Add {
        pub(super) n: u64,
    }
    #[derive(Serialize, Deserialize)]
    pub(super) struct Tip(pub(super) u64);
    #[derive(Serialize, Deserialize)]
    pub(super) struct Swap(pub(super) u64, pub(super) u64);
    #[derive(Serialize, Deserialize)]
    pub(super) struct Total;

    macro_rules! handlers {
        ($($message:ident $($name:literal)?: $amount:expr;)*) => {$(
            impl Message for $message {
                type Reply = u64;
                $(fn name() -> &'static str { $name })?
            }

            impl EntityHandler<$message> for Account {
                async fn handle(&mut self, message: $message, _: &mut EntityContext<Self>) -> Result<u64> {
                    self.total += $amount(message);
                    Ok(self.total)
                }
            }
        )*};
    }

    handlers! {
        Add: |Add { n }| n;
        Tip "shop.tip": |Tip(n)| n;
        Swap: |Swap(given, taken)| given - taken;
    }

    impl Message for Total {
        type Reply = u64;
    }

    impl EntityQuery<Total> for Account {
        fn query(&self, _: Total) -> Result<u64> {
            Ok(self.total)
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    total: u64,
}

#[tumen::entity("account")]
impl Account {
    #[was(slow::methods::deploys::by_hand::Add { .. })]
    fn deposit(&mut self, #[was(n)] amount: u64, #[default(1)] times: u64) -> u64 {
        self.tip(amount * times)
    }

    #[was("shop.tip"(..))]
    fn tip(&mut self, amount: u64) -> u64 {
        self.total += amount;
        self.total
    }

    #[was(slow::methods::deploys::by_hand::Swap(..))]
    fn swap(&mut self, given: u64, taken: u64) -> u64 {
        self.tip(given - taken)
    }

    #[was(slow::methods::deploys::by_hand::Total)]
    fn total(&self) -> u64 {
        self.total
    }
}

fn hand_written(node: Builder) -> Builder {
    use by_hand::{Add, Swap, Tip, Total};
    node.entity::<by_hand::Account>(|e| {
        e.handles::<Add>().handles::<Tip>().handles::<Swap>().queries::<Total>()
    })
}

/// Adds 3 with the messages of one version, and repeats a call that added 100. Returns the total.
async fn add_three(node: &Node, has_methods: bool, key: &str) -> Result<u64> {
    let options =
        tumen::CallOptions { idempotency_key: IdempotencyKey::new("once").ok(), ..node.call_options() };
    if has_methods {
        let account = node.entity::<Account>(key);
        assert_eq!(account.with_options(options).deposit(100, 1).await?, 100);
        account.deposit(1, 1).await?;
        account.tip(1).await?;
        account.swap(3, 2).await?;
        return account.total().await;
    }
    let account = node.entity::<by_hand::Account>(key);
    assert_eq!(account.call_with(by_hand::Add { n: 100 }, options).await?, 100);
    account.call(by_hand::Add { n: 1 }).await?;
    account.call(by_hand::Tip(1)).await?;
    account.call(by_hand::Swap(3, 2)).await?;
    account.query(by_hand::Total).await
}

/// With `sends_paths`, nodes send the ids that 0.1.1 knows.
#[tokio::test]
async fn a_hand_written_entity_gets_methods_and_goes_back() -> Result<()> {
    let version = move |has_methods: bool| {
        move |node: Builder| {
            if has_methods { node.register::<Account>() } else { hand_written(node) }
        }
    };
    let cluster = TestCluster::new(3).seed(1).start(version(false)).await;
    let mut has_methods = [false; 3];
    let mut total = 100;
    for (restarted, methods) in [(0, true), (1, true), (2, true), (0, false), (1, false), (2, false)] {
        cluster.deploy(version(methods));
        cluster.stop(restarted).await;
        cluster.restart(restarted).await;
        cluster.settle().await;
        has_methods[restarted] = methods;
        for (node, has_methods) in has_methods.into_iter().enumerate() {
            total += 3;
            for key in KEYS {
                assert_eq!(add_three(&cluster.node(node), has_methods, key).await?, total, "{key} at {node}");
            }
        }
    }
    cluster.assert_invariants();
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The next version of `Counter`.
#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[tumen::entity("counter")]
impl Tally {
    const STATE_VERSION: u32 = 1;

    #[was(add)]
    fn raise(&mut self, #[default(1)] by: u64) -> u64 {
        self.0 += by;
        self.0
    }

    fn migrate(_version: u32, state: tumen::worker::StoredState<'_>) -> Result<Self> {
        Ok(Self(10 * state.read::<Counter>()?.0))
    }
}

#[tokio::test]
async fn a_method_is_renamed_and_gains_a_parameter() -> Result<()> {
    assert_eq!(name_of(&Counter::MESSAGES.add()), "counter.add");
    let cluster = TestCluster::new(3).seed(1).start(Builder::register::<Counter>).await;
    crate::assert_fails(cluster.node(0).entity::<Tally>("a").raise(5).await, "doesn't know `by`");
    assert_eq!(
        cluster.node(0).entity::<Tally>("a").raise(1).await?,
        1,
        "the old version accepts the default"
    );
    cluster.deploy(Builder::register::<Tally>);
    cluster.rolling_restart().await;
    assert_eq!(cluster.node(0).entity::<Counter>("a").add().await?, 11);
    assert_eq!(cluster.node(0).entity::<Tally>("a").raise(5).await?, 16);
    Ok(())
}

fn name_of<M: Message>(_: &M) -> &'static str {
    M::name()
}
