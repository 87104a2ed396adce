//! Deploys and rollbacks among all forms of one job, mixed with pauses, manual runs, steps of the clocks and faults.
//!
//! No two invocations overlap, except different shards. That includes their blocking work. The declared form runs after each
//! step, no saved state is lost, no finished run begins again, and each due run succeeds or appears in the history with its
//! reason. No node is frozen, because a frozen process can't drop a future.
//!
//! `upstream` checks that tumen's own decisions don't stop a job that works.

mod operator;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::shards::Shard;
use tumen::tasks::{ScheduledRun, TaskContext};
use tumen::testing::TestCluster;
use tumen_harness::{quick_or_long, storm_seeds};

use self::operator::Operator;
use crate::SECOND;

const PERIOD_MS: u64 = 5000;
const SHARDS: u32 = 3;
/// Time for which blocking work continues after the stop signal. It exceeds the stop time and the wait of a successor.
const BLOCKS_FOR: Duration = Duration::from_secs(9);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Singleton,
    Sharded,
    Scheduled,
    Undeclared,
}

/// What the functions have observed.
#[derive(Default)]
struct Ledger {
    /// The invocations whose futures exist, each with its shard.
    running: Vec<(Form, Option<u32>)>,
    violations: Vec<String>,
    invocations: u64,
    /// The last acknowledged save of each shard, and of the forms without shards.
    saved: BTreeMap<Option<u32>, u64>,
    first_due: Option<u64>,
    succeeded: BTreeSet<u64>,
    /// True if the endless functions do blocking work.
    blocks: bool,
}

type SharedLedger = Arc<Mutex<Ledger>>;

/// Records an invocation until the guard is dropped, and saves its number.
async fn begin<T>(cx: &TaskContext<T>, form: Form, shard: Option<u32>) -> Result<impl Send + use<T>> {
    let ledger = SharedLedger::clone(&*cx.node_handle().resource()?);
    let found: u64 = cx.saved()?.unwrap_or(0);
    let number = {
        let mut ledger = ledger.lock().unwrap();
        if ledger.running.iter().any(|(_, other)| shard.is_none() || other.is_none() || *other == shard) {
            let violation = format!("{form:?} {shard:?} began beside {:?}", ledger.running);
            ledger.violations.push(violation);
        }
        if ledger.saved.get(&shard).is_some_and(|saved| found < *saved) {
            ledger.violations.push(format!("{form:?} {shard:?} has lost its saved state"));
        }
        ledger.running.push((form, shard));
        ledger.invocations += 1;
        ledger.invocations
    };
    let guard = scopeguard::guard(ledger, move |ledger| {
        let running = &mut ledger.lock().unwrap().running;
        running.remove(running.iter().position(|it| *it == (form, shard)).unwrap());
    });

    cx.save(&number).await?;
    guard.lock().unwrap().saved.insert(shard, number);
    Ok(guard)
}

/// Stands for `cx.spawn_blocking`, which takes no virtual time. Like a thread, the work outlives the function's future, but
/// not the process.
async fn block<T: 'static>(cx: &TaskContext<T>, guard: impl Send + 'static) {
    let tracked = cx.track_blocking_work();
    let stopping = cx.stopping();
    let node = cx.node_handle().clone();
    let thread = tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = node.ended() => {}
            () = stopping.then(|()| sleep(BLOCKS_FOR)) => {}
        }
        drop(guard);
        drop(tracked);
    });
    thread.await.unwrap();
}

async fn run_endless<T: 'static>(cx: TaskContext<T>, form: Form, shard: Option<u32>) -> Result<()> {
    let guard = begin(&cx, form, shard).await?;
    if cx.node_handle().resource::<SharedLedger>()?.lock().unwrap().blocks {
        block(&cx, guard).await;
        return Ok(());
    }

    cx.stopping().await;
    // The successor has to wait for a slow stop.
    sleep(SECOND).await;
    Ok(())
}

async fn run_once(cx: TaskContext<ScheduledRun>) -> Result<()> {
    let ledger = cx.node_handle().resource::<SharedLedger>()?;
    let due = cx.scheduled_run().due().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    {
        let mut ledger = ledger.lock().unwrap();
        ledger.first_due.get_or_insert(due);
        // A later attempt follows if the success of an attempt was lost with its node.
        if cx.scheduled_run().attempt() == 1 && ledger.succeeded.contains(&due) {
            ledger.violations.push(format!("the finished run that was due at {due} began again"));
        }
    }
    let _guard = begin(&cx, Form::Scheduled, None).await?;
    sleep(2 * SECOND).await;

    // Some runs fail once, and some at each attempt.
    let number = due / PERIOD_MS;
    if number.is_multiple_of(11) || (number.is_multiple_of(3) && cx.scheduled_run().attempt() == 1) {
        return Err(Error::failed("no database"));
    }
    ledger.lock().unwrap().succeeded.insert(due);
    Ok(())
}

fn setup(ledger: &SharedLedger, form: Form) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
    let ledger = Arc::clone(ledger);
    move |node| {
        let node = node.partitions(1).provide(Arc::clone(&ledger));
        match form {
            Form::Singleton => node.singleton_task("job", move |cx| run_endless(cx, form, None)),
            Form::Sharded => node.sharded_task("job", SHARDS, move |cx: TaskContext<Shard>| {
                let index = cx.shard().index();
                run_endless(cx, form, Some(index))
            }),
            Form::Scheduled => node.scheduled_task("job", Duration::from_millis(PERIOD_MS), run_once),
            Form::Undeclared => node,
        }
    }
}

struct Storm<'a> {
    cluster: &'a TestCluster,
    ledger: SharedLedger,
    operator: &'a Operator,
    form: Form,
    is_paused: bool,
}

impl Storm<'_> {
    async fn run(&mut self) -> Result<(), String> {
        for step in 0..quick_or_long(5, 10) {
            let what = self.take_step().await;
            self.check().await.map_err(|problem| format!("step {step}, {what}: {problem}"))?;
        }

        // The history is shown only while the job is scheduled.
        self.operator.set_paused(self.cluster, false).await;
        self.is_paused = false;
        self.deploy(Form::Scheduled).await;
        self.check().await?;
        self.check_due_runs()
    }

    async fn take_step(&mut self) -> String {
        let cluster = self.cluster;
        let numbers = cluster.numbers();
        let node = numbers[cluster.random(numbers.len())];
        let other = [Form::Singleton, Form::Sharded, Form::Scheduled, Form::Undeclared][cluster.random(4)];
        match cluster.random(11) {
            0..3 => {
                self.deploy(other).await;
                format!("a deploy of {other:?}")
            }
            3 => {
                cluster.deploy(setup(&self.ledger, other));
                let canary = cluster.add_node().await;
                sleep(10 * SECOND).await;
                if cluster.random(2) == 0 {
                    self.crash(node).await;
                }
                cluster.deploy(setup(&self.ledger, self.form));
                cluster.remove_node(canary).await;
                cluster.rolling_restart().await;
                format!("a partial deploy of {other:?} and its rollback")
            }
            4 => {
                self.is_paused = self.operator.set_paused(cluster, !self.is_paused).await;
                format!("paused: {}", self.is_paused)
            }
            5 => {
                self.operator.request_run(cluster).await;
                self.crash(node).await;
                "a manual run and a crash".to_owned()
            }
            6 => {
                self.operator.request_run(cluster).await;
                "a manual run".to_owned()
            }
            7 | 8 => {
                self.is_paused = self.operator.toggle_in_other_ways(cluster, self.is_paused).await;
                cluster.restart(node).await;
                cluster.settle().await;
                format!("stopped as a singleton or a set: {}, and a restart", self.is_paused)
            }
            9 => self.step_clocks(node).await,
            _ => {
                cluster.split(&[node]);
                sleep(12 * SECOND).await;
                cluster.heal();
                self.restart_exited_nodes().await;
                "a network partition".to_owned()
            }
        }
    }

    /// Sets the clock of one node or of all nodes wrong for a few periods.
    async fn step_clocks(&self, node: usize) -> String {
        let cluster = self.cluster;
        let nodes = if cluster.random(2) == 0 { vec![node] } else { cluster.numbers() };
        let step = [3 * SECOND, 40 * SECOND, 3 * 86_400 * SECOND][cluster.random(3)];
        let right = cluster.node(node).now();
        let wrong = if cluster.random(2) == 0 { right + step } else { right - step };

        let begun = Instant::now();
        nodes.iter().for_each(|node| cluster.set_clock(*node, wrong));
        sleep(12 * SECOND).await;
        nodes.iter().for_each(|node| cluster.set_clock(*node, right + begun.elapsed()));
        // The runs that a fast clock has finished early aren't repeated.
        sleep(12 * SECOND).await;
        format!("the clocks of {nodes:?} showed {wrong:?} instead of {right:?}")
    }

    async fn deploy(&mut self, form: Form) {
        self.form = form;
        self.cluster.deploy(setup(&self.ledger, form));
        self.cluster.rolling_restart().await;
    }

    async fn crash(&self, node: usize) {
        self.cluster.crash(node).await;
        sleep(8 * SECOND).await;
        self.cluster.restart(node).await;
        // One of two pods loses its lease with the other.
        sleep(12 * SECOND).await;
        self.restart_exited_nodes().await;
    }

    /// Acts as the process supervisor, and lets the cluster settle. A process exits if its job outlasts a lost lease.
    async fn restart_exited_nodes(&self) {
        for number in self.cluster.numbers() {
            if self.cluster.node(number).runtime().is_ending() {
                assert!(self.ledger.lock().unwrap().blocks, "a job that stops in time ended its process");
                self.cluster.kill(number).await;
                self.cluster.restart(number).await;
            }
        }
        self.cluster.settle().await;
    }

    async fn check(&self) -> Result<(), String> {
        sleep(12 * SECOND).await;
        let invocations = self.ledger.lock().unwrap().invocations;
        sleep(24 * SECOND).await;

        let ledger = self.ledger.lock().unwrap();
        if let Some(violation) = ledger.violations.first() {
            return Err(violation.clone());
        }
        let running = ledger.running.iter().filter(|(form, _)| *form == self.form).count();
        let is_as_declared = match self.form {
            _ if self.is_paused => ledger.running.is_empty() && ledger.invocations == invocations,
            Form::Singleton => running == 1,
            Form::Sharded => running == SHARDS as usize,
            Form::Scheduled => ledger.invocations > invocations && running == ledger.running.len(),
            Form::Undeclared => ledger.running.is_empty(),
        };
        if is_as_declared {
            Ok(())
        } else {
            Err(format!("{:?} is declared, and {:?} run", self.form, ledger.running))
        }
    }

    fn check_due_runs(&self) -> Result<(), String> {
        let ledger = self.ledger.lock().unwrap();
        let (last, first) =
            self.operator.last_due(self.cluster).zip(ledger.first_due).ok_or("no run was due")?;
        // The first run may have been a manual one, so the due times are counted back from the last.
        let mut due_times = (1..=(last - first) / PERIOD_MS).map(|back| last - back * PERIOD_MS);
        match due_times.find(|due| !ledger.succeeded.contains(due) && !self.operator.has_seen_reason(*due)) {
            Some(due) => Err(format!("the run that was due at {due} has left no trace")),
            None => Ok(()),
        }
    }
}

async fn run_storm(seed: u64) -> Result<(), String> {
    let ledger = SharedLedger::default();
    ledger.lock().unwrap().blocks = seed % 4 >= 2;
    let form = [Form::Singleton, Form::Sharded, Form::Scheduled][(seed % 3) as usize];
    let builder = match seed % 2 {
        0 => TestCluster::new(3).disks(),
        _ => TestCluster::new(2).fleet().arbiter(),
    };
    let cluster = builder.seed(seed).start(setup(&ledger, form)).await;
    sleep(5 * SECOND).await;

    let operator = Operator::default();
    let mut storm = Storm { cluster: &cluster, ledger, operator: &operator, form, is_paused: false };
    tokio::select! {
        biased;
        result = storm.run() => result,
        never = operator.watch_history(&cluster) => match never {},
    }
}

#[tokio::test]
async fn one_name_runs_in_one_form_through_any_deploys() {
    let seeds = storm_seeds(1, 50);
    let mut failures = Vec::new();
    // Odd seeds use pods with an arbiter, and two seeds in four block, so even the shortest run has four seeds.
    for seed in seeds.start..seeds.end.max(seeds.start + 4) {
        if let Err(problem) = run_storm(seed).await {
            failures.push(format!("seed {seed}: {problem}"));
        }
    }
    assert!(failures.is_empty(), "{} seeds failed: {failures:#?}", failures.len());
}
