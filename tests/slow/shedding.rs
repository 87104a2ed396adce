//! Compares load shedding with doing nothing, on workloads that follow from a seed.
//!
//! A tenant whose calls all succeed without shedding, with a fifth of their time to spare, must lose none with it. All
//! tenants together must gain from it. Some workloads also have [`background`] work, whose rule holds in both cases.

mod background;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::random::SeededRng;
use tumen_harness::storm_seeds;

use self::background::{Background, Pool};
use crate::SECOND;

const MILLI: Duration = Duration::from_millis(1);
/// No tenant begins calls for longer.
const CALLS_FOR: Duration = Duration::from_secs(25);

thread_local! {
    /// The shared pool, and then one for each tenant. The application declares none of them.
    static POOLS: RefCell<Vec<Arc<Semaphore>>> = RefCell::default();
}

#[derive(Debug)]
struct Workload {
    nodes: usize,
    pool_sizes: Vec<usize>,
    tenants: Vec<Tenant>,
    background: Background,
}

#[derive(Clone, Copy, Debug)]
struct Tenant {
    number: usize,
    has_identity: bool,
    target: Target,
    keys: Keys,
    /// The actor that its handlers call, which then does the work.
    nested: Option<Target>,
    deadline: Duration,
    cost: Cost,
    pool: Option<usize>,
    begins_after: Duration,
    /// Zero for a burst.
    gap: Duration,
    calls: u32,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Target {
    sort: Sort,
    is_first_method: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Sort {
    Entity,
    Worker,
    Shard,
    /// The kind of entity that nested calls reach, so that they close no cycle.
    Inner,
}

#[derive(Clone, Copy, Debug)]
enum Keys {
    /// One that all such tenants call.
    Shared,
    Own(u32),
    OneForEachCall,
}

#[derive(Clone, Copy, Debug)]
enum Cost {
    Even(Duration),
    /// From zero to twice this.
    Uneven(Duration),
    /// From zero to three quarters of the deadline.
    LongPoll,
}

/// What the handlers of one call do.
#[derive(Clone, Serialize, Deserialize)]
struct Job {
    key: String,
    nested: Option<Target>,
    pool: Option<usize>,
    takes: Duration,
}

/// The outcomes of one tenant's calls.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    /// Answered with a fifth of their time to spare.
    early: u32,
    just_in_time: u32,
    failed: u32,
}

macro_rules! actor {
    (#[$kind:meta] $name:ident, $context:ident) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name;

        #[$kind]
        impl $name {
            async fn first(&mut self, cx: &mut $context<Self>, job: Job) -> Result<()> {
                job.run(cx.node_handle(), cx.deadline()).await
            }

            async fn second(&mut self, cx: &mut $context<Self>, job: Job) -> Result<()> {
                job.run(cx.node_handle(), cx.deadline()).await
            }
        }
    };
}

actor!(
    #[tumen::entity("entity")]
    AnEntity,
    EntityContext
);
actor!(
    #[tumen::entity("inner")]
    Inner,
    EntityContext
);
actor!(
    #[tumen::worker("worker")]
    AWorker,
    Context
);
actor!(
    #[tumen::child("child")]
    AChild,
    ChildContext
);

#[tokio::test]
async fn a_tenant_with_time_to_spare_loses_no_call_to_shedding() {
    let mut failed_seeds = Vec::new();
    let mut protected = 0;
    let mut answers_without = 0;
    let mut answers_with = 0;
    let mut background_jobs = 0;

    for seed in storm_seeds(1, 100) {
        let workload = Workload::draw(seed);
        let (without, background_without) = workload.run(seed, false).await;
        let (with, background_with) = workload.run(seed, true).await;

        match background_without.and(background_with) {
            Ok(jobs) => background_jobs += jobs,
            Err(violation) => {
                eprintln!("seed {seed}: {violation} in {:?}", workload.background);
                failed_seeds.push(seed);
            }
        }

        for ((tenant, without), with) in workload.tenants.iter().zip(without).zip(with) {
            let has_time_to_spare = without.early == tenant.calls;
            protected += u32::from(has_time_to_spare);
            answers_without += without.early + without.just_in_time;
            answers_with += with.early + with.just_in_time;
            if has_time_to_spare && with.failed > 0 {
                eprintln!("seed {seed}: tenant {} has {with:?} in {workload:?}", tenant.number);
                failed_seeds.push(seed);
            }
        }
    }

    failed_seeds.dedup();
    eprintln!("{protected} tenants had time to spare; {answers_with} answers against {answers_without}");
    eprintln!("{background_jobs} jobs have run in the background");
    assert!(failed_seeds.is_empty(), "{} seeds have failed: {failed_seeds:?}", failed_seeds.len());
    assert!(answers_with > answers_without + answers_without / 100, "shedding has gained less than 1 %");
}

/// The test above has only one seed unless it runs long.
#[tokio::test]
async fn background_work_takes_turns() {
    for seed in [4, 6, 12, 19, 65] {
        let mut workload = Workload::draw(seed);
        workload.tenants.clear();
        let (_, jobs) = workload.run(seed, true).await;
        assert!(jobs.as_ref().is_ok_and(|jobs| *jobs > 0), "seed {seed}: {jobs:?} in {workload:?}");
    }
}

impl Workload {
    fn draw(seed: u64) -> Self {
        let mut random = SeededRng(seed);
        let count = *random.pick(&[3, 4, 6]);
        Self {
            nodes: *random.pick(&[1, 2]),
            pool_sizes: (0..=count).map(|_| *random.pick(&[1, 5, 20])).collect(),
            tenants: (0..count).map(|number| Tenant::draw(number, &mut random)).collect(),
            background: Background::draw(&mut random),
        }
    }

    /// Also returns the result of [`Background::run`].
    async fn run(&self, seed: u64, sheds: bool) -> (Vec<Tally>, Result<usize, String>) {
        let pools: Vec<Pool> = (0..self.nodes).map(|_| self.background.new_pool()).collect();
        let cluster = self.start(seed, &pools).await;
        cluster.wait_for_shards().await;
        cluster.node(0).admin().set_shedding(None, sheds).await.unwrap();
        POOLS.set(self.pool_sizes.iter().map(|size| Arc::new(Semaphore::new(*size))).collect());
        sleep(SECOND).await;

        let mut calls = JoinSet::new();
        let mut random = SeededRng(seed);
        for &tenant in &self.tenants {
            for nth in 0..tenant.calls {
                let node = cluster.node(tenant.number % self.nodes);
                calls.spawn(tenant.call(node, nth, tenant.job(nth, &mut random)));
            }
        }

        let (answers, background) =
            tokio::join!(biased; calls.join_all(), self.background.run(&cluster, &pools));
        let mut tallies = vec![Tally::default(); self.tenants.len()];
        for (tenant, answered_after) in answers {
            let tally = &mut tallies[tenant.number];
            match answered_after {
                Some(took) if took <= tenant.deadline * 4 / 5 => tally.early += 1,
                Some(_) => tally.just_in_time += 1,
                None => tally.failed += 1,
            }
        }
        (tallies, background)
    }

    /// A rebuild needs a deploy that adds the projection.
    async fn start(&self, seed: u64, pools: &[Pool]) -> TestCluster {
        let program = |projects| {
            let add_background = self.background.program(projects);
            let pools = pools.to_vec();
            let starts = AtomicUsize::new(0);
            move |node: tumen::Builder| {
                // Each node starts once with each program.
                let node = add_background(node, &pools[starts.fetch_add(1, Ordering::Relaxed)]);
                let node =
                    node.partitions(4).register::<AnEntity>().register::<Inner>().register::<AWorker>();
                node.register::<AChild>().shards::<AChild>("set", 16, ())
            }
        };
        let cluster = TestCluster::new(self.nodes).seed(seed);
        if !self.background.has_rebuild() {
            return cluster.start(program(true)).await;
        }

        let cluster = cluster.disks().start(program(false)).await;
        self.background.prepare(&cluster.node(0)).await;
        cluster.deploy(program(true));
        cluster.rolling_restart().await;
        cluster
    }
}

impl Tenant {
    fn draw(number: usize, random: &mut SeededRng) -> Self {
        let sort = *random.pick(&[Sort::Entity, Sort::Entity, Sort::Entity, Sort::Worker, Sort::Shard]);
        let inner = Target::draw(Sort::Inner, random);
        let cost = *random.pick(&[0, 5, 20, 100, 100, 500]) * MILLI;
        let gap = *random.pick(&[0, 10, 50, 200, 1000]) * MILLI;
        let calls_max = (CALLS_FOR.as_millis() / gap.as_millis().max(1)) as u32;
        Self {
            number,
            has_identity: *random.pick(&[false, true]),
            target: Target::draw(sort, random),
            keys: *random.pick(&[Keys::Shared, Keys::Own(8), Keys::OneForEachCall, Keys::OneForEachCall]),
            nested: *random.pick(&[None, None, None, Some(inner)]),
            deadline: *random.pick(&[1, 5, 5, 30]) * SECOND,
            cost: *random.pick(&[Cost::Even(cost), Cost::Even(cost), Cost::Uneven(cost), Cost::LongPoll]),
            pool: *random.pick(&[None, None, Some(0), Some(1 + number)]),
            begins_after: *random.pick(&[0, 0, 2, 8, 20]) * SECOND,
            gap,
            calls: calls_max.min(*random.pick(&[3, 30, 100, 400])),
        }
    }

    fn job(self, nth: u32, random: &mut SeededRng) -> Job {
        let key = match self.keys {
            Keys::Shared => "shared".to_owned(),
            Keys::Own(count) => format!("{}-{}", self.number, nth % count),
            Keys::OneForEachCall => format!("{}-{nth}", self.number),
        };
        let percent = random.below(101) as u32;
        let takes = match self.cost {
            Cost::Even(cost) => cost,
            Cost::Uneven(cost) => 2 * cost * percent / 100,
            Cost::LongPoll => self.deadline * 3 / 4 * percent / 100,
        };
        Job { key, nested: self.nested, pool: self.pool, takes }
    }

    /// Returns the time until the answer, if one has come.
    async fn call(self, node: Node, nth: u32, job: Job) -> (Self, Option<Duration>) {
        sleep(self.begins_after + self.gap * nth).await;
        let begun = Instant::now();
        let call = Box::pin(self.target.call(&node, self.deadline, job));
        let result = if self.has_identity {
            tumen::http::with_identity(&format!("tenant {}", self.number), call).unwrap().await
        } else {
            call.await
        };
        (self, result.ok().map(|()| begun.elapsed()))
    }
}

impl Target {
    fn draw(sort: Sort, random: &mut SeededRng) -> Self {
        Self { sort, is_first_method: *random.pick(&[true, true, false]) }
    }

    async fn call(self, node: &Node, within: Duration, job: Job) -> Result<()> {
        macro_rules! call {
            ($actor:expr) => {{
                let actor = $actor.within(within);
                if self.is_first_method { actor.first(job).await } else { actor.second(job).await }
            }};
        }

        let key = job.key.clone();
        let key = key.as_str();
        match self.sort {
            Sort::Entity => call!(node.entity::<AnEntity>(key)),
            Sort::Inner => call!(node.entity::<Inner>(key)),
            Sort::Worker => call!(node.worker::<AWorker>(key)),
            Sort::Shard => call!(node.shard::<AChild>("set", key)),
        }
    }
}

impl Job {
    async fn run(mut self, node: &Node, deadline: Option<Instant>) -> Result<()> {
        if let Some(target) = self.nested.take() {
            return target.call(node, deadline.unwrap() - Instant::now(), self).await;
        }

        let pool = self.pool.map(|number| POOLS.with_borrow(|pools| Arc::clone(&pools[number])));
        let _connection = match &pool {
            Some(pool) => Some(pool.acquire().await.unwrap()),
            None => None,
        };
        if !self.takes.is_zero() {
            sleep(self.takes).await;
        }
        Ok(())
    }
}
