//! Each way in which an application is busy meets each fault, with disks and with an arbiter. No process exits unless a job's code is
//! executing, no job overlaps, and the cluster serves again while the load lasts.

mod application;

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use self::application::{
    HAS_ARBITER, HOST, LOAD, LOGS_TO_STDOUT, LONG_BLOCK, Load, OVERLAP, ROUND, outage_file, run_node,
};
use crate::supervised_children::{application_program, use_program};

const LOADS: [Load; 6] = [
    Load::DeepRunQueue,
    Load::OneThreadBlocked,
    Load::AllThreadsBlocked,
    Load::FullBlockingPool,
    Load::StalledStdout,
    Load::SlowState,
];
const EVENTS: [Event; 6] = [
    Event::None,
    Event::PeerKilled,
    Event::PeersFrozen,
    Event::HostIsolated,
    Event::HostTerminated,
    Event::ArbiterOutage,
];
/// The clusters mostly wait.
const CONCURRENT_CELLS: usize = 6;

/// A fault. The *host* is the node that runs the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    None,
    PeerKilled,
    PeersFrozen,
    HostIsolated,
    HostTerminated,
    ArbiterOutage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Storage {
    /// Three nodes.
    Disks,
    /// Two pods.
    Arbiter,
}

type Cell = (Load, Event, Storage);

struct Trial {
    cluster: Cluster,
    round: u32,
    /// True if the job blocks a thread, so that its process may have to exit.
    job_blocks: bool,
}

impl Trial {
    fn start(program: &Path, count: usize, storage: Storage, variables: &[(&str, &str)]) -> Self {
        let mut cluster = Cluster::prepare(count, Options::default().automatic_lease().proxies());
        use_program(&mut cluster, program);
        for number in 0..count {
            let node = cluster.node_mut(number);
            node.envs.extend(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
            node.envs.push(match storage {
                Storage::Disks => ("TUMEN_DATA_DIR".to_owned(), node.data_dir().display().to_string()),
                Storage::Arbiter => (HAS_ARBITER.to_owned(), "1".to_owned()),
            });
            node.envs.push(("TUMEN_BOOTSTRAP_EXPECT".to_owned(), count.to_string()));
        }
        cluster.start_all();
        cluster.wait_until_settled();

        let mut trial = Self { cluster, round: 0, job_blocks: false };
        trial.wait_until_serving(&Vec::from_iter(0..count));
        trial
    }

    fn run(program: &Path, (load, event, storage): Cell) {
        let count = if storage == Storage::Disks { 3 } else { 2 };
        // A write passes through the run queues of several nodes about ten times, and waits for a second each time.
        let variables = if load == Load::DeepRunQueue { &[("TUMEN_CALL_DEADLINE", "60s")][..] } else { &[] };
        let mut trial = Self::start(program, count, storage, variables);
        trial.begin_load(load);

        let serving = trial.apply(event);
        if load == Load::AllThreadsBlocked {
            trial.pass(LONG_BLOCK);
        }
        trial.wait_until_serving(&serving);
        trial.pass(Duration::from_secs(3));
    }

    fn begin_load(&mut self, load: Load) {
        self.job_blocks = load == Load::StalledStdout;
        self.write_load(LOAD, load);
    }

    fn begin_load_on(&mut self, number: usize, load: Load) {
        self.write_load(&format!("{LOAD}-{}", self.cluster.node(number).name), load);
    }

    fn write_load(&mut self, file: &str, load: Load) {
        fs::write(self.cluster.dir().join(file), serde_json::to_vec(&load).unwrap()).unwrap();
        self.pass(Duration::from_secs(2));
    }

    /// Returns the nodes that have to serve afterwards.
    fn apply(&mut self, event: Event) -> Vec<usize> {
        let all = Vec::from_iter(0..self.cluster.len());
        let host = self.host();
        let peers = Vec::from_iter(all.iter().copied().filter(|number| *number != host));

        match event {
            Event::None => all,
            Event::PeerKilled => {
                self.cluster.kill9(peers[0]);
                self.cluster.awake()
            }
            Event::PeersFrozen => {
                peers.iter().for_each(|peer| self.cluster.freeze(*peer));
                self.pass(Duration::from_secs(5));
                peers.iter().for_each(|peer| self.cluster.thaw(*peer));
                all
            }
            Event::HostIsolated => {
                self.cluster.cut(host, &peers);
                self.set_outage(host, true);
                peers
            }
            Event::HostTerminated => {
                self.cluster.node(host).terminate();
                let status = self.cluster.node_mut(host).wait_for_end(PATIENCE);
                assert!(status.success() || self.job_blocks, "the stopping node exited with {status}");
                peers
            }
            Event::ArbiterOutage => {
                all.iter().for_each(|number| self.set_outage(*number, true));
                self.pass(Duration::from_secs(15));
                all.iter().for_each(|number| self.set_outage(*number, false));
                all
            }
        }
    }

    fn set_outage(&self, number: usize, is_out: bool) {
        let file = outage_file(self.cluster.dir(), &self.cluster.node(number).name);
        if is_out { fs::write(file, "").unwrap() } else { fs::remove_file(file).unwrap() }
    }

    fn host(&self) -> usize {
        self.cluster.number_of(&self.read(HOST))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.cluster.dir().join(file)).unwrap_or_default()
    }

    /// Waits until each of these nodes has written to all partitions, and one of them runs the job.
    fn wait_until_serving(&mut self, nodes: &[usize]) {
        self.round += 1;
        let round = self.round.to_string();
        fs::write(self.cluster.dir().join(ROUND), &round).unwrap();

        let names = Vec::from_iter(nodes.iter().map(|number| self.cluster.node(*number).name.clone()));
        wait_until("the cluster serves", 2 * PATIENCE, || {
            self.supervise();
            let has_round = |file: &str, name: &String| self.read(&format!("{file}-{name}")) == round;
            check(names.iter().all(|name| has_round("written", name)), || "writes fail".to_owned())?;

            // A job that blocks saves nothing more.
            let has_saved = self.job_blocks || names.iter().any(|name| has_round("saved", name));
            check(has_saved && names.contains(&self.read(HOST)), || "the job doesn't run".to_owned())
        });
    }

    fn pass(&mut self, time: Duration) {
        let begun = Instant::now();
        while begun.elapsed() < time {
            self.supervise();
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks the exits and the job, and restarts a process that had a reason to exit.
    fn supervise(&mut self) {
        assert!(!self.cluster.dir().join(OVERLAP).exists(), "two calls of the job overlapped");

        for number in self.cluster.awake() {
            let node = self.cluster.node_mut(number);
            let Some(status) = node.ended_by_itself() else { continue };
            assert!(self.job_blocks, "{} exited with {status}, although no job was executing", node.name);
            node.wait_for_end(PATIENCE);
            self.cluster.launch(number);
        }
    }
}

fn run_cells(cells: Vec<Cell>) {
    let (_dir, program) = application_program(run_node);
    let count = cells.len();
    let waiting = Mutex::new(cells);
    let failures = Mutex::new(Vec::new());

    let run_next = || {
        let cell = waiting.lock().unwrap().pop()?;
        if let Err(panic) = std::panic::catch_unwind(|| Trial::run(&program, cell)) {
            let text =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            failures.lock().unwrap().push(format!("{cell:?}: {}", text.unwrap_or_default()));
        }
        Some(())
    };
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_CELLS {
            scope.spawn(|| while run_next().is_some() {});
        }
    });

    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{} of {count} cells failed:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn a_busy_application_takes_no_node_down() {
    run_cells(vec![
        (Load::DeepRunQueue, Event::PeersFrozen, Storage::Disks),
        (Load::FullBlockingPool, Event::HostIsolated, Storage::Disks),
        (Load::SlowState, Event::PeerKilled, Storage::Disks),
        (Load::AllThreadsBlocked, Event::PeersFrozen, Storage::Arbiter),
    ]);
}

/// `TUMEN_CELLS` selects the cells whose names contain its text, such as `SlowState, PeerKilled`.
#[test]
#[ignore = "slow: .ci/full busy runs it"]
fn each_load_meets_each_event() {
    let mut cells = Vec::new();
    // In this order, few deep run queues compete for the machine at a time.
    for event in EVENTS {
        for load in LOADS {
            cells.push((load, event, Storage::Arbiter));
            if event != Event::ArbiterOutage {
                cells.push((load, event, Storage::Disks));
            }
        }
    }

    let filter = std::env::var("TUMEN_CELLS").unwrap_or_default();
    cells.retain(|cell| format!("{cell:?}").contains(&filter));
    assert!(!cells.is_empty(), "no cell matches {filter:?}");
    run_cells(cells);
}

#[test]
fn a_blocking_job_exits_its_process_although_the_log_blocks_too() {
    let (_dir, program) = application_program(run_node);
    let mut trial = Trial::start(&program, 3, Storage::Disks, &[(LOGS_TO_STDOUT, "1")]);
    let host = trial.host();

    // The other nodes keep their stdout.
    let peers = Vec::from_iter((0..3).filter(|number| *number != host));
    trial.begin_load_on(host, Load::StalledStdout);

    trial.cluster.cut(host, &peers);
    assert_eq!(trial.cluster.node_mut(host).wait_for_end(PATIENCE).code(), Some(1));
    trial.wait_until_serving(&peers);
}

#[test]
fn a_lone_node_survives_a_blocked_runtime() {
    let (_dir, program) = application_program(run_node);
    let mut trial = Trial::start(&program, 1, Storage::Disks, &[]);

    trial.begin_load(Load::AllThreadsBlocked);
    trial.pass(LONG_BLOCK);
    trial.wait_until_serving(&[0]);
}

#[test]
fn a_node_that_stays_blocked_gives_its_work_away() {
    let (_dir, program) = application_program(run_node);
    for (count, storage) in [(3, Storage::Disks), (2, Storage::Arbiter)] {
        let mut trial = Trial::start(&program, count, storage, &[]);
        let host = trial.host();
        let peers = Vec::from_iter((0..count).filter(|number| *number != host));

        trial.begin_load_on(host, Load::AllThreadsBlockedForever);
        trial.wait_until_serving(&peers);

        let probe =
            trial.cluster.http.get_within(Duration::from_secs(1), &trial.cluster.node(host).http, "/health");
        assert!(probe.is_err(), "the liveness probe passes");
        trial.supervise();
    }
}

#[test]
#[ignore = "slow: .ci/full busy runs it"]
fn a_deep_run_queue_costs_no_lease_when_a_peer_is_lost() {
    let (_dir, program) = application_program(run_node);
    let variables = [("TUMEN_CALL_DEADLINE", "60s"), ("TUMEN_LEASE", "1.5s")];
    let mut trial = Trial::start(&program, 3, Storage::Disks, &variables);
    let leader = trial.cluster.leader(0);
    let [lost, follower] = [1, 2].map(|next| (leader + next) % 3);
    let lapses = |trial: &Trial| {
        [leader, follower].map(|it| trial.cluster.node(it).log().matches("lease expired").count())
    };
    let before = lapses(&trial);

    trial.begin_load(Load::DeepRunQueue);
    trial.cluster.kill9(lost);
    trial.wait_until_serving(&[leader, follower]);
    assert_eq!(lapses(&trial), before);
}
