//! Effects, a projection and calls that share the limit `db`, and a record of how each node has served them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen::entity::Projected;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::{Builder, EffectContext};

thread_local! {
    /// True if the program that starts next has the projection.
    static PROJECTS: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sort {
    Call,
    Effect,
    Projection,
    Rebuild,
}

/// One piece of work, with the key of its entity.
pub(crate) type Job = (Sort, String);

/// The connections of one node to a database. An effect of a key with `locked` hangs, and that for one with `broken` fails.
#[derive(Clone)]
pub(crate) struct Pool {
    takes: Duration,
    pub(crate) jobs: Arc<Mutex<Jobs>>,
}

#[derive(Default)]
pub(crate) struct Jobs {
    /// Each with the time since which it is ready.
    pub(crate) waiting: BTreeMap<Job, Instant>,
    pub(crate) running: Vec<Job>,
    /// Each with the time from then until its end.
    pub(crate) ended: BTreeMap<Job, Duration>,
    /// The time at which the work of a sort has last begun for a tenant.
    pub(crate) begun_at: BTreeMap<(Sort, String), Instant>,
}

/// Ends a job, also one that is dropped.
struct Running<'a>(&'a Pool, Job);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Item;

#[tumen::entity("item")]
impl Item {
    type Event = ();

    pub(crate) fn write(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Pool>()?.expect(Sort::Projection, cx.key());
        cx.emit(&())
    }

    /// As `write`, for a program without the projection.
    pub(crate) fn create(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.emit(&())
    }

    pub(crate) fn order(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Pool>()?.expect(Sort::Effect, cx.key());
        cx.effect().ship()
    }

    pub(crate) fn expect_rebuild(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Pool>()?.expect(Sort::Rebuild, cx.key());
        Ok(())
    }

    #[effect]
    #[limit("db")]
    async fn ship(cx: &EffectContext) -> Result<()> {
        cx.get::<Pool>()?.run(Sort::Effect, cx.key()).await
    }

    #[projection(enabled = PROJECTS.get(), first_pause = Duration::from_secs(60))]
    #[limit("db")]
    async fn rows(cx: &EffectContext, _changes: Vec<Projected<Self>>) -> Result<()> {
        let pool = cx.get::<Pool>()?;
        let is_live = pool.jobs.lock().waiting.contains_key(&(Sort::Projection, cx.key().to_owned()));
        pool.run(if is_live { Sort::Projection } else { Sort::Rebuild }, cx.key()).await
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report;

#[tumen::entity("report")]
impl Report {
    #[limit("db")]
    pub(crate) async fn read(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Pool>()?.run(Sort::Call, cx.key()).await
    }
}

pub(crate) fn tenant_of(key: &str) -> &str {
    key.split_once(':').map_or(key, |(tenant, _)| tenant)
}

impl Pool {
    pub(crate) fn new(takes: Duration) -> Self {
        Self { takes, jobs: Arc::default() }
    }

    /// Adds the items to a node. No call names the limit unless [`Report`] is registered too.
    pub(crate) fn set_up(&self, node: Builder, limit: Limit, projects: bool) -> Builder {
        PROJECTS.set(projects);
        node.limit("db", limit.tenant_from_key(tenant_of)).provide(self.clone()).register::<Item>()
    }

    fn expect(&self, sort: Sort, key: &str) {
        self.jobs.lock().waiting.entry((sort, key.to_owned())).or_insert_with(Instant::now);
    }

    async fn run(&self, sort: Sort, key: &str) -> Result<()> {
        if key.contains("broken") {
            return Err(Error::failed("the row violates a constraint"));
        }

        let job = (sort, key.to_owned());
        let ready_at = self.begin(&job);
        let running = Running(self, job);
        if key.contains("locked") && sort != Sort::Call {
            std::future::pending::<()>().await;
        }
        sleep(self.takes).await;
        self.jobs.lock().ended.insert(running.1.clone(), ready_at.elapsed());
        Ok(())
    }

    /// Returns the time since which the job was ready.
    fn begin(&self, job: &Job) -> Instant {
        let mut jobs = self.jobs.lock();
        jobs.running.push(job.clone());
        jobs.begun_at.insert((job.0, tenant_of(&job.1).to_owned()), Instant::now());
        jobs.waiting.remove(job).unwrap_or_else(Instant::now)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.jobs.lock().running.retain(|job| *job != self.1);
    }
}
