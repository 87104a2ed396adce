//! Effects, projections and rebuilds under a declared limit, alongside the calls of a workload.
//!
//! No permit stays free while ready work may use it, and no tenant or sort of work takes all.

#[path = "../../applications/limits/background/application.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod application;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::random::SeededRng;

pub(super) use self::application::Pool;
use self::application::{Item, Job, Jobs, Report, Sort, tenant_of};
use super::MILLI;
use crate::SECOND;

/// No cost is a multiple of it, so the samples don't keep hitting the moment at which a permit changes hands.
const SAMPLE_EVERY: Duration = Duration::from_millis(23);
/// A permit that is free for this long has not been changing hands.
const FREE_FOR_MAX: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct Background {
    permits: usize,
    per_tenant: Option<usize>,
    takes: Duration,
    /// One for each tenant. Most workloads have none.
    imports: Vec<Import>,
}

#[derive(Clone, Copy, Debug)]
struct Import {
    sort: Sort,
    entities: u32,
    begins_after: Duration,
}

impl Background {
    pub(super) fn draw(random: &mut SeededRng) -> Self {
        let tenants = *random.pick(&[0, 0, 0, 0, 2, 4]);
        let mut import = |_| Import {
            sort: *random.pick(&[Sort::Effect, Sort::Projection, Sort::Rebuild]),
            entities: *random.pick(&[3, 30, 90]),
            begins_after: *random.pick(&[0, 1, 3]) * SECOND,
        };
        Self {
            imports: (0..tenants).map(&mut import).collect(),
            permits: *random.pick(&[2, 5, 20]),
            per_tenant: *random.pick(&[None, Some(2), Some(4)]),
            takes: *random.pick(&[100, 250]) * MILLI,
        }
    }

    pub(super) fn has_rebuild(&self) -> bool {
        self.imports.iter().any(|import| import.sort == Sort::Rebuild)
    }

    pub(super) fn new_pool(&self) -> Pool {
        Pool::new(self.takes)
    }

    /// Returns the function that adds this work to the program of a node.
    pub(super) fn program(&self, projects: bool) -> impl Fn(Builder, &Pool) -> Builder + use<> {
        let limit = Limit::concurrent(self.permits as u32);
        let limit = self.per_tenant.map_or(limit, |permits| limit.per_tenant(permits as u32));
        move |node, pool| pool.set_up(node, limit, projects).register::<Report>()
    }

    /// Creates the entities of the rebuilds, while the program doesn't have the projection.
    pub(super) async fn prepare(&self, node: &Node) {
        let items = self.items_to_rebuild(node);
        try_join_all(items.iter().map(|item| item.create())).await.unwrap();
        node.admin().hold_effects().await.unwrap();
    }

    fn items_to_rebuild(&self, node: &Node) -> Vec<EntityRef<Item>> {
        let rebuilds = self.imports.iter().enumerate().filter(|(_, import)| import.sort == Sort::Rebuild);
        rebuilds.flat_map(|(tenant, import)| import.items(tenant, node)).collect()
    }

    /// Runs all work to its end. Returns the number of jobs, or the first violation of the rule.
    pub(super) async fn run(&self, cluster: &TestCluster, pools: &[Pool]) -> Result<usize, String> {
        if self.imports.is_empty() {
            return Ok(0);
        }
        let node = cluster.node(0);
        if self.has_rebuild() {
            let items = self.items_to_rebuild(&node);
            try_join_all(items.iter().map(|item| item.expect_rebuild())).await.unwrap();
            node.admin().release_effects().await.unwrap();
            // Held effects notice their release within half a second.
            sleep(SECOND).await;
        }

        let imports =
            join_all(self.imports.iter().enumerate().map(|(tenant, import)| import.run(tenant, &node)));
        let checks = try_join_all(pools.iter().map(|pool| self.watch(pool)));
        let (_, checked, called) = tokio::join!(biased; imports, checks, self.call(&node));
        checked.and(called)?;

        let ended =
            pools.iter().map(|pool| pool.jobs.lock().ended.keys().filter(|job| job.0 != Sort::Call).count());
        let ended = ended.sum();
        assert_eq!(ended, self.imports.iter().map(|import| import.entities as usize).sum::<usize>());
        Ok(ended)
    }

    /// The first tenant's calls, one after the other, wait for no background work.
    async fn call(&self, node: &Node) -> Result<(), String> {
        for _ in 0..10 {
            let begun = Instant::now();
            let answer = node.entity::<Report>("0:report").read().await;
            if answer.is_err() || begun.elapsed() > self.takes + 50 * MILLI {
                return Err(format!("a call has returned {answer:?} after {:?}", begun.elapsed()));
            }
            sleep(SECOND / 3).await;
        }
        Ok(())
    }

    /// Checks the permits of one node until all work has finished.
    async fn watch(&self, pool: &Pool) -> Result<(), String> {
        let begun = Instant::now();
        let mut free_since = BTreeMap::new();
        loop {
            sleep(SAMPLE_EVERY).await;
            let jobs = pool.jobs.lock();
            if begun.elapsed() > 4 * SECOND && jobs.waiting.is_empty() && jobs.running.is_empty() {
                return Ok(());
            }
            self.check(&jobs, &mut free_since)?;
        }
    }

    /// `free_since` has the time since which a tenant's waiting work could have had a permit.
    fn check(&self, jobs: &Jobs, free_since: &mut BTreeMap<String, Instant>) -> Result<(), String> {
        let in_background = jobs.running.iter().filter(|(sort, _)| *sort != Sort::Call).count();
        if in_background >= self.permits {
            return Err(format!("effects hold all permits: {:?}", jobs.running));
        }

        let mut still_free = BTreeMap::new();
        for ((sort, key), ready_at) in &jobs.waiting {
            let tenant = tenant_of(key);
            if self.may_begin(*sort, tenant, &jobs.running) {
                let since = free_since.get(tenant).copied().unwrap_or_else(Instant::now);
                if since.elapsed() > FREE_FOR_MAX {
                    return Err(format!("{sort:?} of {key} waits beside a free permit: {:?}", jobs.running));
                }
                still_free.insert(tenant.to_owned(), since);
            }

            // Each other tenant may have one turn first, and a rebuild one that it has begun.
            let last_turn =
                jobs.begun_at.get(&(*sort, tenant.to_owned())).map_or(*ready_at, |at| *ready_at.max(at));
            let round = self.takes * (self.imports.len() as u32 + 1) + FREE_FOR_MAX;
            if *sort != Sort::Rebuild && last_turn.elapsed() > round {
                return Err(format!("{sort:?} of {key} has had no turn for {:?}", last_turn.elapsed()));
            }
        }
        *free_since = still_free;
        Ok(())
    }

    /// The rule of the reference: effects leave a quarter to calls, and rebuilds a quarter of the rest to live work.
    fn may_begin(&self, sort: Sort, tenant: &str, running: &[Job]) -> bool {
        let most_of = |permits: usize| (permits * 3 / 4).max(1);
        let has_capacity = |jobs: &[&Job], permits: usize| {
            jobs.len() < permits && jobs.iter().filter(|job| job.0 != Sort::Call).count() < most_of(permits)
        };

        let all: Vec<&Job> = running.iter().collect();
        let own: Vec<&Job> = running.iter().filter(|(_, key)| tenant_of(key) == tenant).collect();
        let rebuilds = running.iter().filter(|job| job.0 == Sort::Rebuild).count();
        has_capacity(&all, self.permits)
            && self.per_tenant.is_none_or(|permits| has_capacity(&own, permits))
            && (sort != Sort::Rebuild || rebuilds < most_of(most_of(self.permits)))
    }
}

impl Import {
    fn items(self, tenant: usize, node: &Node) -> Vec<EntityRef<Item>> {
        (0..self.entities).map(|number| node.entity(format!("{tenant}:{number}"))).collect()
    }

    async fn run(self, tenant: usize, node: &Node) {
        sleep(self.begins_after).await;
        let items = self.items(tenant, node);
        match self.sort {
            Sort::Effect => _ = try_join_all(items.iter().map(|item| item.order())).await.unwrap(),
            Sort::Projection => _ = try_join_all(items.iter().map(|item| item.write())).await.unwrap(),
            Sort::Rebuild | Sort::Call => {}
        }
    }
}
