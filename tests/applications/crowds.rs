//! Overload that is spread over many actors of each kind, with a declared limit and without one.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

const MILLI: Duration = Duration::from_millis(1);
/// Number of actors of a sort, except for entities.
const ACTORS: u32 = 128;
/// One actor serves 25 of these a second.
const CREDIT: Job = Job::Pause(Duration::from_millis(40));

thread_local! {
    /// When the pool has served all that wait for it.
    static POOL_FREE_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// What a handler does.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Job {
    /// The pool serves 50 calls a second.
    UsePool,
    /// Calls the entity with this number twice, which uses the declared pool each time.
    UsePoolTwice(u32),
    Pause(Duration),
    /// Debits the entity with this number, and credits the first actor of this sort.
    Transfer(u32, Sort),
}

impl Job {
    async fn run(self, node: &Node) -> Result<()> {
        match self {
            Self::UsePool => {
                let end = POOL_FREE_AT.get().max(Some(Instant::now())).unwrap() + 20 * MILLI;
                POOL_FREE_AT.set(Some(end));
                sleep_until(end).await;
            }
            Self::UsePoolTwice(number) => {
                Sort::OtherEntity.call_limited(node, number, Self::UsePool).await?;
                Sort::OtherEntity.call_limited(node, number, Self::UsePool).await?;
            }
            Self::Pause(time) => sleep(time).await,
            Self::Transfer(from, to) => {
                node.entity::<Other>(&format!("account {from}")).work(Self::Pause(MILLI)).await?;
                to.call(node, 0, CREDIT).await?;
            }
        }
        Ok(())
    }
}

macro_rules! actor {
    (#[$kind:meta] $name:ident, $context:ident, $($more:item)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name;

        #[$kind]
        impl $name {
            $($more)*

            #[deadline(Duration::from_secs(1))]
            async fn work(&mut self, cx: &mut $context<Self>, job: Job) -> Result<()> {
                job.run(cx.node_handle()).await
            }

            #[deadline(Duration::from_secs(1))]
            #[limit("pool")]
            async fn limited(&mut self, cx: &mut $context<Self>, job: Job) -> Result<()> {
                job.run(cx.node_handle()).await
            }
        }
    };
}

actor!(
    #[tumen::entity("entity")]
    AnEntity,
    EntityContext,
);
actor!(
    #[tumen::entity("other")]
    Other,
    EntityContext,
);
actor!(
    #[tumen::worker("plain")]
    Plain,
    Context,
);
actor!(
    #[tumen::worker("logged", replicated)]
    Logged,
    Context,
    fn apply(&mut self, _: u8) {}
);
actor!(
    #[tumen::child("child")]
    AChild,
    ChildContext,
);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Sort {
    Entity,
    OtherEntity,
    Worker,
    ReplicatedWorker,
    /// A shard is a child.
    Shard,
}

const SORTS: [Sort; 4] = [Sort::Entity, Sort::Worker, Sort::ReplicatedWorker, Sort::Shard];

impl Sort {
    async fn call(self, node: &Node, number: u32, job: Job) -> Result<()> {
        let key = number.to_string();
        let key = key.as_str();
        match self {
            Self::Entity => node.entity::<AnEntity>(key).work(job).await,
            Self::OtherEntity => node.entity::<Other>(key).work(job).await,
            Self::Worker => node.worker::<Plain>(key).work(job).await,
            Self::ReplicatedWorker => node.worker::<Logged>(key).work(job).await,
            Self::Shard => node.shard::<AChild>("set", key).work(job).await,
        }
    }

    async fn call_limited(self, node: &Node, number: u32, job: Job) -> Result<()> {
        let key = number.to_string();
        let key = key.as_str();
        match self {
            Self::Entity => node.entity::<AnEntity>(key).limited(job).await,
            Self::OtherEntity => node.entity::<Other>(key).limited(job).await,
            Self::Worker => node.worker::<Plain>(key).limited(job).await,
            Self::ReplicatedWorker => node.worker::<Logged>(key).limited(job).await,
            Self::Shard => node.shard::<AChild>("set", key).limited(job).await,
        }
    }
}

async fn start() -> TestCluster {
    let setup = |node: tumen::Builder| {
        let node = node.partitions(ACTORS).register::<AnEntity>().register::<Other>().register::<AChild>();
        let node = node.limit("pool", Limit::concurrent(1));
        node.register::<Plain>().register::<Logged>().shards::<AChild>("set", ACTORS, ())
    };
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    cluster
}

#[derive(Debug, Default)]
struct Tally {
    answered: u32,
    refused: u32,
    failed: u32,
}

/// Makes calls at this rate per second, whether or not replies come. Counts those that begin in these seconds.
async fn offer(rate: u32, seconds: std::ops::Range<u32>, call: impl AsyncFn(u32) -> Result<()>) -> Tally {
    let calls = (0..rate * seconds.end).map(async |number| {
        sleep(SECOND * number / rate).await;
        Box::pin(call(number)).await
    });

    let mut tally = Tally::default();
    for result in &join_all(calls).await[(rate * seconds.start) as usize..] {
        match result {
            Ok(()) => tally.answered += 1,
            Err(Error::Call(CallError::Overloaded)) => tally.refused += 1,
            Err(_) => tally.failed += 1,
        }
    }
    eprintln!("{rate} a second in {seconds:?}: {tally:?}");
    tally
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn actors_that_share_a_declared_pool_keep_its_rate_from_the_start() {
    let cluster = start().await;
    let node = cluster.node(0);
    for sort in SORTS {
        let pooled = async |number| sort.call_limited(&node, number, Job::UsePool).await;
        let other = async |number| Sort::OtherEntity.call(&node, number, Job::Pause(20 * MILLI)).await;

        let (peak, beside) = tokio::join!(offer(100, 0..4, pooled), offer(5, 0..4, other));
        assert!(peak.answered >= 200, "{sort:?}: {peak:?}");
        assert!(peak.refused >= 140, "{sort:?}: {peak:?}");
        assert_eq!(beside.answered, 20, "{sort:?}");
        assert_eq!(offer(25, 0..2, pooled).await.answered, 50, "{sort:?}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_last_resort_lets_an_undeclared_pool_recover() {
    let cluster = start().await;
    let node = cluster.node(0);
    let pooled = async |number| Sort::Entity.call(&node, number, Job::UsePool).await;

    let peak = offer(100, 30..40, pooled).await;
    assert!(peak.answered >= 350, "{peak:?}");
    let limits = node.admin().top(Default::default()).await.unwrap().limits;
    let imposed = limits.iter().find(|limit| limit.last_resort_for.is_some()).unwrap();
    assert_eq!(imposed.name, "entity.work");
    assert!(imposed.refused_per_second > 0.0, "{imposed:?}");

    sleep(62 * SECOND).await;
    let limits = node.admin().top(Default::default()).await.unwrap().limits;
    assert!(limits.iter().all(|limit| limit.last_resort_for.is_none()), "{limits:?}");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_import_through_its_own_pool_costs_the_other_callers_of_its_method_nothing() {
    let cluster = start().await;
    let node = cluster.node(0);
    let import = async |number| Sort::Entity.call(&node, 1000 + number, Job::UsePool).await;
    let other = async |number| Sort::Entity.call(&node, number, Job::Pause(20 * MILLI)).await;

    let (import, others) = tokio::join!(offer(250, 0..5, import), offer(4, 0..30, other));
    assert!(import.failed > 1000, "{import:?}");
    assert_eq!(others.answered, 120);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn long_polls_that_begin_together_get_no_later_one_rejected() {
    let cluster = start().await;
    let node = cluster.node(0);
    let poll = async |number: u32| {
        let waits = Job::Pause(25 * MILLI * (number * 7 % 1000));
        node.entity::<AnEntity>(number.to_string()).within(30 * SECOND).work(waits).await
    };

    let (first, later) =
        tokio::join!(join_all((0..1000).map(&poll)), offer(10, 0..30, async |it| poll(1000 + it).await));
    assert!(first.iter().all(Result::is_ok));
    assert_eq!(later.answered, 300);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_nearly_full_pool_answers_again_after_a_hang() {
    let cluster = start().await;
    let node = cluster.node(0);
    let call = async |number| {
        if number == 50 {
            POOL_FREE_AT.set(Some(Instant::now() + 2 * SECOND));
        }
        Sort::Entity.call(&node, number, Job::UsePool).await
    };

    // Unaided, the pool would need 25 s until a reply is in time.
    assert_eq!(offer(48, 18..21, call).await.answered, 144);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn handlers_with_two_calls_keep_the_rate_of_a_declared_pool() {
    let cluster = start().await;
    let node = cluster.node(0);
    let call = async |number| Sort::Entity.call(&node, number, Job::UsePoolTwice(number)).await;

    let peak = offer(150, 2..6, call).await;
    assert!(peak.answered >= 80, "{peak:?}");
}

#[tokio::test]
async fn a_service_that_turns_slow_gets_no_call_rejected() {
    let cluster = start().await;
    let node = cluster.node(0);
    let call = async |number| {
        let millis = if number < 100 { 20 } else { 900 };
        Sort::Entity.call(&node, number, Job::Pause(millis * MILLI)).await
    };
    assert_eq!(offer(100, 0..5, call).await.answered, 500);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_overloaded_actor_rejects_new_work_before_begun_work() {
    let cluster = start().await;
    let node = cluster.node(0);
    for sort in SORTS {
        let direct = async |_| sort.call(&node, 0, CREDIT).await;
        let transfer =
            async |number| Sort::OtherEntity.call(&node, number, Job::Transfer(number, sort)).await;

        let (direct, transfers) = tokio::join!(offer(125, 0..4, direct), offer(5, 0..4, transfer));
        assert!(direct.refused > 350, "{sort:?}: {direct:?}");
        assert_eq!(transfers.answered, 20, "{sort:?}: {transfers:?}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_limit_rejects_too_many_transfers_before_their_debit() {
    let cluster = start().await;
    let node = cluster.node(0);
    for sort in SORTS {
        let transfer =
            async |number| sort.call_limited(&node, number, Job::Transfer(number, Sort::OtherEntity)).await;
        let transfers = offer(125, 2..5, transfer).await;
        assert!(transfers.answered >= 64, "{sort:?}: {transfers:?}");
        assert!(transfers.failed <= 7, "{sort:?}: {transfers:?}");
        sleep(2 * SECOND).await;
    }
}
