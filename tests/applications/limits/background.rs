//! Effects, projections and rebuilds take turns with each other, and leave permits to calls.

mod application;

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::sleep;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::{Item, Pool, Report, Sort};
use crate::SECOND;

const TAKES: Duration = Duration::from_millis(50);

struct Shop {
    cluster: TestCluster,
    pool: Pool,
}

impl Shop {
    async fn start(partitions: u32, limit: Limit, has_calls: bool) -> Self {
        let pool = Pool::new(TAKES);
        let provided = pool.clone();
        let setup = move |node| {
            let node = provided.set_up(node, limit, true).partitions(partitions);
            if has_calls { node.register::<Report>() } else { node }
        };
        Self { cluster: TestCluster::new(1).seed(1).start(setup).await, pool }
    }

    /// Deploys the projection to a partition that has items with these keys.
    async fn rebuild(limit: Limit, keys: &[String]) -> Self {
        let pool = Pool::new(TAKES);
        let program = |projects| {
            let pool = pool.clone();
            move |node| pool.set_up(node, limit, projects).partitions(1)
        };
        let cluster = TestCluster::new(1).seed(1).disks().start(program(false)).await;
        for keys in keys.chunks(200) {
            let items: Vec<_> = keys.iter().map(|key| cluster.node(0).entity::<Item>(key)).collect();
            try_join_all(items.iter().map(|item| item.create())).await.unwrap();
        }

        cluster.deploy(program(true));
        cluster.rolling_restart().await;
        sleep(SECOND).await;
        Self { cluster, pool }
    }

    fn item(&self, key: &str) -> EntityRef<Item> {
        self.cluster.node(0).entity(key)
    }

    async fn import(&self, tenant: &str, count: u32) {
        let items: Vec<_> = keys(tenant, count).iter().map(|key| self.item(key)).collect();
        try_join_all(items.iter().map(|item| item.write())).await.unwrap();
        try_join_all(items.iter().map(|item| item.order())).await.unwrap();
    }

    /// Returns the time that a write's row or an order's effect takes.
    async fn delay_of(&self, sort: Sort, key: &str) -> Duration {
        let item = self.item(key);
        if sort == Sort::Effect { item.order().await } else { item.write().await }.unwrap();
        for _ in 0..1200 {
            if let Some(took) = self.pool.jobs.lock().ended.remove(&(sort, key.to_owned())) {
                return took;
            }
            sleep(TAKES).await;
        }
        panic!("{sort:?} of {key} has not run within a minute");
    }

    async fn assert_prompt(&self, sort: Sort, key: &str, idle: Duration) {
        let delay = self.delay_of(sort, key).await;
        eprintln!("{sort:?} of {key}: {delay:?}, and {idle:?} on an idle node");
        assert!(delay <= 2 * idle, "{sort:?} of {key}: {delay:?} against {idle:?}");
    }

    fn running(&self) -> usize {
        self.pool.jobs.lock().running.len()
    }
}

fn keys(tenant: &str, count: u32) -> Vec<String> {
    (0..count).map(|number| format!("{tenant}:{number:04}")).collect()
}

#[tokio::test]
async fn an_import_delays_no_other_tenant() {
    for limit in [Limit::concurrent(20).per_tenant(2), Limit::concurrent(4)] {
        let shop = Shop::start(4, limit, false).await;
        let idle = shop.delay_of(Sort::Projection, "quiet:idle").await;
        shop.import("importer", 300).await;

        shop.assert_prompt(Sort::Projection, "quiet:1", idle).await;
        shop.assert_prompt(Sort::Effect, "quiet:2", idle).await;
        assert!(shop.pool.jobs.lock().waiting.len() > 500, "the import has hardly begun");
    }
}

#[tokio::test]
async fn a_tenant_that_waits_in_many_partitions_keeps_no_place_of_its_kind() {
    let shop = Shop::start(80, Limit::concurrent(20).per_tenant(2), false).await;
    let idle = shop.delay_of(Sort::Effect, "quiet:idle").await;
    shop.import("locked", 300).await;

    shop.assert_prompt(Sort::Effect, "quiet:1", idle).await;
    assert_eq!(shop.running(), 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_write_passes_a_rebuild() {
    let limit = Limit::concurrent(4);
    let idle = Shop::rebuild(limit, &[]).await.delay_of(Sort::Projection, "a:0000").await;
    let shop = Shop::rebuild(limit, &keys("a", 1400)).await;

    // The rounds have given the first of these a cursor, and not yet the others.
    for key in ["a:0900", "a:1399", "a:1399", "new:0"] {
        shop.assert_prompt(Sort::Projection, key, idle).await;
    }

    sleep(30 * SECOND).await;
    assert!(shop.cluster.node(0).admin().projections().await.unwrap()[0].has_caught_up());
    assert_eq!(shop.pool.jobs.lock().ended.len(), 1398, "no written entity has started over twice");
}

#[tokio::test]
async fn a_write_passes_a_rebuild_that_fails_or_hangs() {
    for (tenant, count) in [("broken", 1100), ("locked", 10)] {
        let shop = Shop::rebuild(Limit::concurrent(4), &keys(tenant, count)).await;
        shop.assert_prompt(Sort::Projection, "quiet:0", TAKES).await;
    }
}

#[tokio::test]
async fn effects_leave_permits_only_to_calls_that_name_their_limit() {
    let limit = Limit::concurrent(20);
    for (limit, has_calls, running) in [(limit, true, 15), (limit.per_tenant(4), true, 3), (limit, false, 20)]
    {
        let shop = Shop::start(4, limit, has_calls).await;
        shop.import("locked", 40).await;
        sleep(SECOND).await;

        if has_calls {
            let reports =
                keys("locked", 30).into_iter().map(|key| shop.cluster.node(0).entity::<Report>(key));
            try_join_all(reports.map(async |report| report.read().await)).await.unwrap();
        }
        assert_eq!(shop.running(), running);
    }
}
