//! The edits of what a builder declares: jobs are added, removed and renamed, and a worker is no longer replicated.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::tasks::TaskContext;
use tumen::testing::{TestCluster, TestClusterBuilder};

use super::{Outcome, declaring, removals_in, report, try_restart};
use crate::SECOND;
use crate::singletons::application::Backup;

/// The jobs that have started without a saved state: what they do, and their name.
type FreshStarts = Arc<Mutex<BTreeSet<(&'static str, &'static str)>>>;

/// What each job does, and its name.
type Jobs = &'static [(&'static str, &'static str)];

const BEFORE: Jobs = &[("tickets", "tickets"), ("records", "records"), ("stateless", "sweeper")];

/// Each edit, with the jobs after it.
const EDITS: [(&str, Jobs); 6] = [
    ("add", &[("tickets", "tickets"), ("records", "records"), ("stateless", "sweeper"), ("mail", "mail")]),
    ("remove", &[("stateless", "sweeper")]),
    ("replace", &[("mail", "mail"), ("records", "records"), ("stateless", "sweeper")]),
    ("rename a job", &[("tickets", "issues"), ("records", "records"), ("stateless", "sweeper")]),
    ("rename a set", &[("tickets", "tickets"), ("records", "rows"), ("stateless", "sweeper")]),
    ("rename without state", &[("tickets", "tickets"), ("records", "records"), ("stateless", "cleaner")]),
];

async fn work<T>(cx: TaskContext<T>, job: (&'static str, &'static str), starts: FreshStarts) -> Result<()> {
    if job.0 != "stateless" && cx.saved::<u64>()?.is_none() {
        starts.lock().insert(job);
        cx.save(&1_u64).await?;
    }
    cx.stopping().await;
    Ok(())
}

fn with_jobs(mut node: Builder, jobs: Jobs, starts: &FreshStarts) -> Builder {
    for &job in jobs {
        let starts = Arc::clone(starts);
        node = match job {
            ("records", name) => node.sharded_task(name, 2, move |cx| work(cx, job, Arc::clone(&starts))),
            (_, name) => node.singleton_task(name, move |cx| work(cx, job, Arc::clone(&starts))),
        };
    }
    node
}

async fn deploy(cluster: &TestCluster, stops_all: bool) -> Result<(), String> {
    if stops_all {
        futures_util::future::join_all((0..3).map(|number| cluster.stop(number))).await;
        let starts = futures_util::future::join_all((0..3).map(|number| try_restart(cluster, number))).await;
        starts.into_iter().collect::<Result<(), _>>()?;
    } else {
        for number in 0..3 {
            try_restart(cluster, number).await?;
            cluster.settle().await;
        }
    }
    sleep(6 * SECOND).await;
    Ok(())
}

async fn try_jobs(builder: TestClusterBuilder, edit: &str, jobs: Jobs, stops_all: bool) -> Outcome {
    let starts = FreshStarts::default();
    let program = |jobs: Jobs, removed: Vec<String>| {
        let starts = Arc::clone(&starts);
        move |node| declaring(with_jobs(node, jobs, &starts), &removed)
    };
    let cluster = builder.seed(1).start(program(BEFORE, Vec::new())).await;
    sleep(6 * SECOND).await;

    let mut outcome = Outcome::Right;
    let mut after = (jobs, Vec::new());
    cluster.deploy(program(jobs, Vec::new()));
    if let Err(error) = deploy(&cluster, stops_all).await {
        outcome = Outcome::Repaired;
        after = match edit {
            "replace" => (jobs, removals_in(&error)),
            "rename a job" | "rename a set" if error.contains("old name") => (BEFORE, Vec::new()),
            _ => return Outcome::Stuck(error),
        };
    }
    for (jobs, removed) in [after.clone(), (BEFORE, Vec::new()), after] {
        cluster.deploy(program(jobs, removed));
        if let Err(error) = deploy(&cluster, stops_all).await {
            return Outcome::Stuck(error);
        }
    }

    let starts = starts.lock();
    let purposes: BTreeSet<&str> = starts.iter().map(|(purpose, _)| *purpose).collect();
    if purposes.len() < starts.len() {
        return Outcome::SilentlyWrong(format!("these have started from nothing: {starts:?}"));
    }
    outcome
}

#[tokio::test]
#[ignore = "takes a minute: .ci/full nodes runs it"]
async fn of_jobs() {
    let mut failures = Vec::new();
    for (edit, jobs) in EDITS {
        for (storage, builder) in
            [("disks", TestCluster::new(3).disks()), ("arbiter", TestCluster::new(3).arbiter())]
        {
            for stops_all in [false, true] {
                let outcome = try_jobs(builder.clone(), edit, jobs, stops_all).await;
                report(&format!("Jobs {edit} {storage} stops_all={stops_all}"), &outcome, &mut failures);
            }
        }
    }
    assert_eq!(failures, [""; 0]);
}

#[derive(Default, Serialize, Deserialize)]
struct Stock(u64);

#[tumen::worker("stock", replicated)]
impl Stock {
    fn apply(&mut self, count: u64) {
        self.0 += count;
    }

    fn add(&mut self, cx: &mut Context<Self>, count: u64) -> Result<u64> {
        cx.commit(self, count)?;
        Ok(self.0)
    }
}

#[derive(Default)]
struct PlainStock(u64);

#[tumen::worker("stock")]
impl PlainStock {
    fn add(&mut self, count: u64) -> u64 {
        self.0 += count;
        self.0
    }
}

#[tokio::test]
async fn a_worker_with_data_does_not_become_a_plain_one() {
    let mut failures = Vec::new();
    for (storage, builder) in
        [("disks", TestCluster::new(3).disks()), ("arbiter", TestCluster::new(3).arbiter())]
    {
        let cluster = builder.seed(1).start(Builder::register::<Stock>).await;
        cluster.node(0).worker::<Stock>("nails").add(5).await.unwrap();

        cluster.deploy(Builder::register::<PlainStock>);
        let outcome = match deploy(&cluster, false).await {
            Ok(()) => Outcome::SilentlyWrong("the plain worker has started".into()),
            Err(error) => {
                cluster.deploy(move |node| declaring(node.register::<PlainStock>(), &removals_in(&error)));
                deploy(&cluster, false).await.map_or_else(Outcome::Stuck, |()| Outcome::Repaired)
            }
        };
        report(&format!("Worker unreplicated {storage}"), &outcome, &mut failures);
    }
    assert_eq!(failures, [""; 0]);
}

#[tokio::test]
async fn a_backup_gives_a_renamed_job_its_state_and_omits_a_removed_one() {
    let starts = FreshStarts::default();
    let program = |jobs: Jobs| {
        let starts = Arc::clone(&starts);
        move |node| with_jobs(node, jobs, &starts)
    };
    let before = program(&[("tickets", "tickets"), ("mail", "mail")]);
    let cluster = TestCluster::new(1).seed(1).disks().start(before).await;
    sleep(SECOND).await;
    let backup = Backup::take(&cluster).await;
    drop(cluster);

    let after = program(&[("tickets", "issues")]);
    let after = move |node| after(node).renamed_singleton("tickets", "issues").removed("mail");
    let cluster =
        TestCluster::new(1).seed(1).disks().start(move |node| after(node).await_restore(true)).await;
    backup.restore(&cluster).await;
    sleep(6 * SECOND).await;

    assert!(cluster.node(0).lookup("issues").unwrap().is_some());
    assert_eq!(*starts.lock(), BTreeSet::from([("tickets", "tickets"), ("mail", "mail")]));
}
