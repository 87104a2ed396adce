//! What operators see of jobs and do with them, and how jobs behave in deploys.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::tasks::{Job, JobForm, JobState, RunOutcome, ScheduledRun, TaskContext};
use tumen::testing::{Operation, TestCluster};
use tumen::{Builder, Schedule};

use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

const HOUR: Duration = Duration::from_secs(3600);

/// What the functions have done, and what they do next.
#[derive(Clone, Default)]
struct World(Arc<Mutex<WorldState>>);

#[derive(Default)]
struct WorldState {
    /// The names of the instances whose futures exist.
    running: Vec<String>,
    /// The saved value that each instance has found.
    found: Vec<(String, u32)>,
    /// The due time and the number of each attempt.
    attempts: Vec<(SystemTime, u32)>,
    completed: u32,
    run_takes: Duration,
    error: Option<&'static str>,
}

impl World {
    fn with<T>(&self, read: impl FnOnce(&mut WorldState) -> T) -> T {
        read(&mut self.0.lock().unwrap())
    }

    fn running(&self) -> usize {
        self.with(|state| state.running.len())
    }
}

async fn count_starts<T>(cx: TaskContext<T>) -> Result<()> {
    let world = cx.node_handle().resource::<World>()?;
    let name = cx.name().to_string();
    let starts = cx.saved()?.unwrap_or(0);
    world.with(|state| state.found.push((name.clone(), starts)));
    world.with(|state| state.running.push(name.clone()));
    let _guard = scopeguard::guard((), |()| world.with(|state| state.running.retain(|it| *it != name)));

    cx.save(&(starts + 1)).await?;
    cx.stopping().await;
    Ok(())
}

async fn report(cx: TaskContext<ScheduledRun>) -> Result<()> {
    let world = cx.node_handle().resource::<World>()?;
    world.with(|state| state.attempts.push((cx.scheduled_run().due(), cx.scheduled_run().attempt())));
    sleep(world.with(|state| state.run_takes)).await;
    match world.with(|state| state.error) {
        Some("panic") => panic!("out of bounds"),
        Some(error) => return Err(Error::rejected(error)),
        None => world.with(|state| state.completed += 1),
    }
    Ok(())
}

type Declare = fn(Builder) -> Builder;

const SINGLETON: Declare = |node| node.singleton_task("job", count_starts);
const SHARDED: Declare = |node| node.sharded_task("job", 4, count_starts);
const HOURLY: Declare = |node| node.scheduled_task("job", HOUR, report);

fn setup(world: &World, declare: Declare) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
    let world = world.clone();
    move |node| declare(node.partitions(1).provide(world.clone()))
}

async fn start(nodes: usize, declare: Declare) -> (TestCluster, World) {
    let world = World::default();
    let cluster = TestCluster::new(nodes).seed(1).disks().start(setup(&world, declare)).await;
    sleep(5 * SECOND).await;
    (cluster, world)
}

async fn deploy(cluster: &TestCluster, world: &World, declare: Declare) {
    cluster.deploy(setup(world, declare));
    cluster.rolling_restart().await;
    sleep(10 * SECOND).await;
}

fn job(cluster: &TestCluster) -> Job {
    cluster.any_node().admin().job("job").unwrap()
}

fn host(cluster: &TestCluster) -> usize {
    cluster.number_of(&job(cluster).nodes[0].parse().unwrap())
}

fn outcomes(cluster: &TestCluster) -> Vec<RunOutcome> {
    job(cluster).history.iter().map(|run| run.outcome).collect()
}

fn health(cluster: &TestCluster) -> String {
    let reasons = cluster.any_node().health().reasons.clone();
    reasons.iter().map(|reason| format!("{}: {reason}\n", reason.code())).collect()
}

async fn run_by_hand(cluster: &TestCluster) -> RunOutcome {
    let node = cluster.any_node();
    let request = node.admin().run_job("job").await.unwrap();
    node.admin().wait_for_run("job", request).await.unwrap().outcome
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_deploy_changes_the_form_and_a_rollback_finds_the_saved_state() {
    let (cluster, world) = start(3, SHARDED).await;
    assert_eq!(world.running(), 4);

    deploy(&cluster, &world, SINGLETON).await;
    assert_eq!(world.with(|state| state.running.clone()), ["job"]);
    assert_eq!(job(&cluster).form, JobForm::Singleton);
    assert_eq!(health(&cluster), "");

    world.with(|state| state.found.clear());
    deploy(&cluster, &world, SHARDED).await;
    assert_eq!(world.running(), 4);
    assert_eq!(job(&cluster).shards, Some(4));
    deploy(&cluster, &world, SINGLETON).await;

    let found = world.with(|state| state.found.clone());
    assert!(found.iter().all(|(_, starts)| *starts > 0), "{found:?}");
    assert_eq!(world.running(), 1);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pod_with_another_form_passes_the_rollout_probe() {
    for (before, after) in [(SHARDED, SINGLETON), (SINGLETON, SHARDED)] {
        let world = World::default();
        let cluster = TestCluster::new(2).seed(1).fleet().arbiter().start(setup(&world, before)).await;
        sleep(5 * SECOND).await;
        let running = world.running();

        let starts = world.with(|state| state.found.len());

        cluster.deploy(setup(&world, after));
        let client = HttpClient::at(&cluster, cluster.add_node().await);
        // The trials begin with the first probe of a serving node.
        for _ in 0..10 {
            client.send("GET /ready?actors=tried", "").await;
            sleep(SECOND).await;
        }

        let (status, text) = client.send("GET /ready?actors=tried", "").await;
        assert_eq!(status, 200, "{text}");
        assert_eq!(world.running(), running);
        assert_eq!(world.with(|state| state.found.len()), starts, "nothing was interrupted");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_run_in_progress_finishes_during_a_stop() {
    let (cluster, world) = start(3, |node| HOURLY(node).stop_deadline(60 * SECOND)).await;
    world.with(|state| state.run_takes = 30 * SECOND);
    cluster.any_node().admin().run_job("job").await.unwrap();
    sleep(SECOND).await;

    cluster.stop(host(&cluster)).await;
    sleep(5 * SECOND).await;
    assert_eq!(outcomes(&cluster), [RunOutcome::Succeeded]);
    assert_eq!(world.with(|state| state.attempts.len()), 1);
}

#[tokio::test]
async fn an_interrupted_extra_run_is_reported_and_a_held_job_takes_none() {
    let (cluster, world) = start(3, |node| HOURLY(node).task_stop_within("job", SECOND)).await;
    let node = cluster.node(0);
    node.admin().hold_all_work().await.unwrap();
    assert_eq!(job(&cluster).state, JobState::Held);
    assert_fails(node.admin().run_job("job").await, "tumen effects release");
    node.admin().release_effects().await.unwrap();

    world.with(|state| state.run_takes = 600 * SECOND);
    node.admin().run_job("job").await.unwrap();
    sleep(SECOND).await;
    node.admin().move_child("job").await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(outcomes(&cluster), [RunOutcome::GivenUp]);
    assert!(health(&cluster).contains("interrupted"), "{}", health(&cluster));
}

#[tokio::test]
async fn a_run_that_is_aborted_at_its_last_attempt_is_reported() {
    let declare: Declare = |node| HOURLY(node).task_attempts("job", 1).task_stop_within("job", SECOND);
    let (cluster, world) = start(3, declare).await;
    world.with(|state| state.run_takes = 600 * SECOND);
    cluster.advance(HOUR + 10 * SECOND).await;

    cluster.any_node().admin().move_child("job").await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(outcomes(&cluster), [RunOutcome::GivenUp]);
    assert!(health(&cluster).contains("work_failing"), "{}", health(&cluster));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_failing_job_is_reported_through_restarts_until_a_manual_run_succeeds() {
    let (cluster, world) = start(3, HOURLY).await;
    world.with(|state| state.error = Some("no password"));
    cluster.advance(HOUR + 300 * SECOND).await;

    cluster.kill_all().await;
    cluster.restart_all().await;
    sleep(5 * SECOND).await;
    assert!(health(&cluster).contains("no password"), "{}", health(&cluster));
    assert_eq!(job(&cluster).state, JobState::Failing);
    assert_eq!(run_by_hand(&cluster).await, RunOutcome::Failed);

    world.with(|state| state.error = None);
    assert_eq!(run_by_hand(&cluster).await, RunOutcome::Succeeded);
    sleep(3 * SECOND).await;
    assert_eq!(health(&cluster), "");

    // The manual attempts have repeated the failed run, so that run is complete.
    let attempts = world.with(|state| state.attempts.clone());
    assert!(attempts.iter().all(|(due, _)| *due == attempts[0].0), "{attempts:?}");
    assert_eq!(outcomes(&cluster), [RunOutcome::Succeeded]);
    assert_eq!(job(&cluster).history[0].attempts as usize, attempts.len());
}

#[tokio::test]
async fn a_run_that_becomes_too_late_after_a_failure_is_reported() {
    let declare: Declare =
        |node| node.scheduled_task("job", Schedule::every(HOUR).skip_if_later_than(5 * SECOND), report);
    let (cluster, world) = start(1, declare).await;
    world.with(|state| state.error = Some("panic"));
    cluster.advance(HOUR + 60 * SECOND).await;
    sleep(3 * SECOND).await;

    assert_eq!(outcomes(&cluster), [RunOutcome::GivenUp]);
    assert!(health(&cluster).contains("out of bounds"), "{}", health(&cluster));
}

#[tokio::test]
async fn a_manual_run_waits_for_the_present_one_and_shifts_nothing() {
    let (cluster, world) = start(1, HOURLY).await;
    let due = job(&cluster).due_ms;
    world.with(|state| state.run_takes = 10 * SECOND);
    cluster.node(0).admin().run_job("job").await.unwrap();
    sleep(SECOND).await;

    assert_eq!(run_by_hand(&cluster).await, RunOutcome::Succeeded);
    let job = job(&cluster);
    assert_eq!(job.due_ms, due);
    assert_eq!(job.history.len(), 2);
    assert!(job.history[0].end_ms <= job.history[1].start_ms, "{job:?}");

    let (_, metrics) = HttpClient::of(&cluster).send("GET /metrics", "").await;
    let expected = format!("tumen_job_due_timestamp_seconds{{name=\"job\"}} {}", due.unwrap() / 1000);
    assert!(metrics.contains(&expected), "{metrics}");
    assert!(!metrics.contains("work=\"task\""), "{metrics}");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_history_is_bounded_and_a_run_costs_two_writes() {
    let (cluster, world) = start(1, |node| node.scheduled_task("job", SECOND, report)).await;
    let name = tumen::names::Name::new("job").unwrap();
    let directory = tumen_core::names::directory_of(&name);
    let entries = || cluster.node(0).runtime().names().table().position(directory).sequence;

    for error in [None, Some("no password")] {
        world.with(|state| state.error = error);
        let entries_before = entries();
        world.with(|state| state.attempts.clear());
        sleep(40 * SECOND).await;

        let attempts = world.with(|state| state.attempts.len()) as u64;
        // An attempt that fails is stored with the next one, and each fifth gives its run up.
        let expected = if error.is_none() { 2 * attempts } else { attempts + attempts / 5 };
        assert!(entries() - entries_before <= expected + 2, "{} for {attempts}", entries() - entries_before);
    }
    assert_eq!(job(&cluster).history.len(), 10);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pause_survives_a_deploy_and_a_restart_of_all_pods() {
    let world = World::default();
    let cluster = TestCluster::new(2).seed(1).fleet().arbiter().start(setup(&world, SHARDED)).await;
    sleep(5 * SECOND).await;

    let paused = cluster.any_node().admin().pause_job("job").await.unwrap();
    assert_eq!(paused.state, JobState::Paused);
    assert_eq!(world.running(), 0);

    let starts = world.with(|state| state.found.len());
    deploy(&cluster, &world, SINGLETON).await;
    cluster.operate(Operation::RecreateDeploy).await;
    sleep(10 * SECOND).await;
    assert_eq!(world.with(|state| state.found.len()), starts);
    let (_, metrics) = HttpClient::of(&cluster).send("GET /metrics", "").await;
    assert!(metrics.contains("tumen_paused{what=\"job\",name=\"job\"} 1"), "{metrics}");
    assert_eq!(outcomes(&cluster), vec![RunOutcome::Interrupted; starts]);

    let resumed = cluster.any_node().admin().resume_job("job").await.unwrap();
    assert_eq!(resumed.state, JobState::Running);
    assert_eq!(world.running(), 1);
}

#[tokio::test]
async fn the_history_of_an_endless_job_names_each_exit() {
    let (cluster, _) = start(3, SINGLETON).await;
    cluster.any_node().admin().move_child("job").await.unwrap();
    sleep(SECOND).await;
    cluster.crash(host(&cluster)).await;
    sleep(15 * SECOND).await;

    assert_eq!(outcomes(&cluster), [RunOutcome::Interrupted, RunOutcome::NodeLost, RunOutcome::Running]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn only_an_undeclared_job_is_removed_with_the_state_of_all_its_forms() {
    let (cluster, world) = start(3, SHARDED).await;
    deploy(&cluster, &world, SINGLETON).await;
    assert_fails(cluster.any_node().admin().remove_job("job").await, "a member declares the job");

    deploy(&cluster, &world, |node| node).await;
    assert!(health(&cluster).contains("tumen jobs remove job"), "{}", health(&cluster));
    assert_eq!(job(&cluster).state, JobState::Undeclared);

    cluster.any_node().admin().remove_job("job").await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(cluster.any_node().admin().jobs(), []);
    assert_eq!(cluster.any_node().runtime().names().table().select_meta(b"", 10), []);
    assert_eq!(health(&cluster), "");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn every_way_to_stop_a_job_is_one_pause_that_keeps_its_state() {
    let (cluster, world) = start(3, SINGLETON).await;
    cluster.any_node().terminate_child("job").await.unwrap();
    deploy(&cluster, &world, SINGLETON).await;
    assert_eq!((world.running(), job(&cluster).state), (0, JobState::Paused));

    deploy(&cluster, &world, SHARDED).await;
    assert_eq!((world.running(), job(&cluster).state), (0, JobState::Paused));
    cluster.any_node().admin().resume_shards("job").await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!((world.running(), job(&cluster).state), (4, JobState::Running));

    deploy(&cluster, &world, SINGLETON).await;
    assert_eq!(world.with(|state| state.found.pop()), Some(("job".to_owned(), 1)));
    assert_eq!(health(&cluster), "");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_run_beyond_its_time_limit_is_aborted_and_retried() {
    let (cluster, world) = start(3, |node| HOURLY(node).task_run_within("job", 60 * SECOND)).await;
    world.with(|state| state.run_takes = HOUR);
    cluster.advance(HOUR + 40 * SECOND).await;
    world.with(|state| state.run_takes = SECOND);
    sleep(18 * SECOND).await;
    let due = world.with(|state| state.attempts[0].0);
    sleep(20 * SECOND).await;

    assert_eq!(world.with(|state| (state.attempts.clone(), state.completed)), (vec![(due, 1), (due, 2)], 1));
    world.with(|state| state.run_takes = HOUR);
    assert_eq!(run_by_hand(&cluster).await, RunOutcome::GivenUp);
    assert!(job(&cluster).last_error.unwrap().contains("time limit of 60s"), "{:?}", job(&cluster));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_first_run_happens_when_the_job_is_first_declared_and_after_no_deploy() {
    const EAGER: Declare =
        |node| node.scheduled_task("job", Schedule::every(HOUR).first_run_immediately(), report);
    let (cluster, world) = start(3, EAGER).await;
    assert_eq!(world.with(|state| state.completed), 1);
    deploy(&cluster, &world, EAGER).await;
    assert_eq!(world.with(|state| state.completed), 1);
    cluster.advance(HOUR).await;
    assert_eq!(world.with(|state| state.completed), 2);
}

#[derive(Default, Serialize, Deserialize)]
struct Invoices(u32);

#[tumen::entity("invoices")]
impl Invoices {
    fn issue(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_key_of_a_run_lasts_while_the_run_is_retried() {
    async fn bill(cx: TaskContext<ScheduledRun>) -> Result<()> {
        let key = tumen::IdempotencyKey::new(cx.scheduled_run().id()).unwrap();
        let sent = cx.node_handle().entity::<Invoices>("all").with_idempotency_key(key).issue().await?;
        cx.node_handle().resource::<World>()?.with(|state| state.completed = sent);
        Err(Error::failed("no database"))
    }
    let (cluster, world) = start(3, |node| {
        let node = node.register::<Invoices>().set("idempotency_retention", "1m");
        node.scheduled_task("job", Schedule::every(HOUR / 6).first_run_immediately(), bill)
    })
    .await;

    // The next primary must not take the key's time for the present one.
    sleep(100 * SECOND).await;
    cluster.rolling_restart().await;
    sleep(450 * SECOND).await;
    assert!(job(&cluster).history[0].attempts > 8, "{:?}", job(&cluster));
    assert_eq!(world.with(|state| state.completed), 1);
}

#[tokio::test]
async fn impossible_orders_are_rejected() {
    let (cluster, _) = start(1, |node| HOURLY(node).singleton_task("importer", count_starts)).await;
    let node = cluster.node(0);
    assert_fails(node.admin().run_job("importer").await, "has no schedule");
    assert_fails(node.admin().pause_job("nothing").await, "there is no job");
    node.admin().pause_job("job").await.unwrap();
    assert_fails(node.admin().run_job("job").await, "is paused");

    let node = || Node::builder("shop", "node-1").memory_only(true).listen("127.0.0.1:0");
    assert_fails(SINGLETON(node()).task_attempts("job", 3).start().await, "only a `scheduled_task`");
    assert_fails(HOURLY(node()).task_attempts("job", 0).start().await, "at least 1");
    assert_fails(HOURLY(node()).task_requires("job", "two words").start().await, "invalid labels");
    assert_fails(SINGLETON(node()).task_run_within("job", HOUR).start().await, "only a `scheduled_task`");
    assert_fails(HOURLY(node()).task_ready_within("job", HOUR).start().await, "only an endless task");
    assert_fails(node().scheduled_task("job", "0 0 9 1-7 * MON", report).start().await, "1-7 * +MON");
    assert_fails(node().task_never_rebalanced("job").start().await, "is not declared");
}

#[tokio::test]
async fn a_job_runs_only_on_nodes_with_its_labels() {
    let world = World::default();
    let declare: Declare = |node| SHARDED(node).task_requires("job", "gpu");
    let cluster = TestCluster::new(3).seed(1).labels(2, &["gpu"]).start(setup(&world, declare)).await;
    sleep(5 * SECOND).await;

    assert_eq!(world.running(), 4);
    assert_eq!(job(&cluster).nodes, [cluster.node(2).name().to_string()]);
}

#[tokio::test]
async fn the_error_of_a_job_has_its_causes() {
    #[derive(Debug, thiserror::Error)]
    #[error("db error")]
    struct DbError(#[source] std::io::Error);

    async fn log_in(_: TaskContext) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Err(DbError(std::io::Error::other("password authentication failed")).into())
    }
    let (cluster, _) = start(1, |node| node.singleton_task("job", log_in)).await;
    sleep(40 * SECOND).await;

    let expected = "only on node-0): db error: password authentication failed";
    let expected = expected.replace("node-0", cluster.node(0).name().as_str());
    assert!(health(&cluster).contains(&expected), "{}", health(&cluster));
    assert!(!health(&cluster).contains("the worker failed"), "{}", health(&cluster));
    assert_eq!(job(&cluster).state, JobState::Failing);
}

#[tokio::test]
async fn a_job_on_a_lone_node_waits_for_no_predecessor() {
    let world = World::default();
    let cluster = TestCluster::new(1).seed(1).disks().start(setup(&world, SINGLETON)).await;
    sleep(SECOND).await;
    assert_eq!(world.running(), 1);

    cluster.stop(0).await;
    cluster.restart(0).await;
    sleep(SECOND).await;
    assert_eq!(world.running(), 1);
    assert_eq!(world.with(|state| state.found.len()), 2);
}

#[tokio::test]
async fn blocking_work_beyond_the_time_limit_is_reported_and_rejects_a_restart() {
    async fn block(cx: TaskContext<ScheduledRun>) -> Result<()> {
        let work = cx.track_blocking_work();
        tokio::spawn(async move {
            sleep(30 * SECOND).await;
            drop(work);
        });
        std::future::pending().await
    }
    let (cluster, _) =
        start(3, |node| node.scheduled_task("job", HOUR, block).task_run_within("job", SECOND)).await;
    let node = cluster.any_node();
    node.admin().run_job("job").await.unwrap();

    sleep(15 * SECOND).await;
    assert_eq!(job(&cluster).state, JobState::Failing);
    assert!(health(&cluster).contains("its work in `cx.spawn_blocking` continues"), "{}", health(&cluster));
    let restart = node.admin().restart_actor(ActorId::child("job")).await;
    assert_fails(restart, "nothing was changed; restart that node");

    sleep(20 * SECOND).await;
    let detail = job(&cluster).history[0].detail.clone().unwrap();
    assert!(detail.contains("time limit"), "{detail}");
}
