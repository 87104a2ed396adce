//! The program of the busy nodes. They share a working directory, and the test controls them through its files.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;
use tumen::arbiter::{Answer, Arbiter, CopyStore, Record};
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::tasks::TaskContext;

/// Once this file exists, the nodes are busy in the way that it names. `load-NODE` does the same for one node.
pub(super) const LOAD: &str = "load";
/// Has a number. A node copies it to `written-NODE` after writes that began later, and the job to `saved-NODE` after a save.
pub(super) const ROUND: &str = "round";
/// Has the node of the job's last start.
pub(super) const HOST: &str = "host";
/// Exists if two calls of the job have overlapped.
pub(super) const OVERLAP: &str = "overlap";
/// The variable that gives a node an arbiter.
pub(super) const HAS_ARBITER: &str = "BUSY_HAS_ARBITER";
/// The variable that sends the log to stdout, through a subscriber that blocks.
pub(super) const LOGS_TO_STDOUT: &str = "BUSY_LOGS_TO_STDOUT";

const THREADS: usize = 2;
const BLOCKING_THREADS: usize = 16;
/// Longer than the time after which a blocked node gives its work away.
pub(super) const LONG_BLOCK: Duration = Duration::from_secs(16);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A way in which an application is busy. The threads sleep instead of computing, so that many clusters fit on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Load {
    DeepRunQueue,
    OneThreadBlocked,
    /// For [`LONG_BLOCK`].
    AllThreadsBlocked,
    AllThreadsBlockedForever,
    FullBlockingPool,
    /// The job blocks in `println!`.
    StalledStdout,
    /// A worker's state takes [`LONG_BLOCK`] to load.
    SlowState,
}

fn present_load() -> Option<Load> {
    let own = format!("{LOAD}-{}", std::env::var("NODE_ID").ok()?);
    serde_json::from_slice(&fs::read(LOAD).or_else(|_| fs::read(own)).ok()?).ok()
}

fn block_forever() {
    loop {
        thread::park();
    }
}

fn apply_load(runtime: &Handle) {
    let load = loop {
        match present_load() {
            Some(load) => break load,
            None => thread::sleep(CHECK_EVERY),
        }
    };

    match load {
        Load::DeepRunQueue => (0..2000).for_each(|_| drop(runtime.spawn(stay_runnable()))),
        Load::OneThreadBlocked => drop(runtime.spawn(async { block_forever() })),
        Load::AllThreadsBlocked => block_all_threads(runtime, LONG_BLOCK),
        Load::AllThreadsBlockedForever => block_all_threads(runtime, Duration::MAX),
        Load::FullBlockingPool => (0..2500).for_each(|_| drop(runtime.spawn_blocking(block_forever))),
        Load::StalledStdout => {
            let _lock = io::stdout().lock();
            block_forever();
        }
        Load::SlowState => {}
    }
}

fn block_all_threads(runtime: &Handle, time: Duration) {
    let barrier = Arc::new(Barrier::new(THREADS));
    for _ in 0..THREADS {
        let barrier = Arc::clone(&barrier);
        runtime.spawn(async move {
            barrier.wait();
            thread::sleep(time);
        });
    }
}

async fn stay_runnable() {
    loop {
        thread::sleep(Duration::from_millis(1));
        tokio::task::yield_now().await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    #[serde(deserialize_with = "load_slowly")]
    count: u64,
}

fn load_slowly<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    if present_load() == Some(Load::SlowState) {
        thread::sleep(LONG_BLOCK);
    }
    u64::deserialize(from)
}

#[tumen::worker("tally", replicated)]
impl Tally {
    fn apply(&mut self, added: u64) {
        self.count += added;
    }

    fn add(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, 1)
    }
}

async fn write_rounds(node: Node) {
    loop {
        let round = fs::read(ROUND).unwrap_or_default();
        let add = async |key: u32| node.worker::<Tally>(key.to_string()).add().await;
        match futures_util::future::try_join_all((0..12).map(add)).await {
            Ok(_) => fs::write(format!("written-{}", node.name()), round).unwrap(),
            Err(error) => tracing::warn!(%error, "the application's write failed"),
        }
        tokio::time::sleep(5 * CHECK_EVERY).await;
    }
}

/// Locks a file until the future is dropped or the process exits. So the operating system detects an overlap.
async fn run_job(cx: TaskContext) -> anyhow::Result<()> {
    let lock = File::create("job.lock")?;
    if lock.try_lock().is_err() {
        fs::write(OVERLAP, "")?;
    }
    let node = cx.node_handle().name();
    fs::write(HOST, node.as_str())?;
    // This work is no reason for an exit. It returns in time, or never begins because the pool is full.
    let own = cx.clone();
    drop(cx.spawn_blocking(move || {
        while !own.is_stopping() {
            thread::sleep(CHECK_EVERY);
        }
    }));

    let work = async {
        loop {
            let round = fs::read(ROUND).unwrap_or_default();
            if cx.save(&round).await.is_ok() {
                fs::write(format!("saved-{node}"), round).unwrap();
                drop(writeln!(io::stdout(), "saved"));
            }
            tokio::time::sleep(5 * CHECK_EVERY).await;
        }
    };
    tokio::select! {
        () = cx.stopping() => Ok(()),
        () = work => Ok(()),
    }
}

/// An arbiter in a file. It fails for a node while the file `outage-NODE` exists.
struct FileArbiter {
    path: PathBuf,
    outage: PathBuf,
}

impl FileArbiter {
    /// Waits for a timer, as a client of a real store waits for its socket.
    async fn connect(&self) -> io::Result<(File, String)> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        if self.outage.exists() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }

        let mut file = File::options().create(true).read(true).append(true).open(&self.path)?;
        file.lock()?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok((file, text))
    }
}

impl Arbiter for FileArbiter {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async {
            let (_, text) = self.connect().await?;
            Ok((!text.is_empty()).then(|| Record::new(&text, &text)))
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let (_lock, present) = self.connect().await?;
            if present != expected.unwrap_or_default() {
                return Ok(false);
            }
            // One write without a truncation before it, because the process may be killed at any time.
            let mut file = File::options().write(true).open(&self.path)?;
            file.write_all(text.as_bytes())?;
            file.set_len(text.len() as u64)?;
            Ok(true)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let copy = Self { path: self.path.with_extension("copy"), outage: self.outage.clone() };
        Some(CopyStore::new(copy, 1 << 20))
    }
}

pub(super) fn outage_file(dir: &Path, node: &str) -> PathBuf {
    dir.join(format!("outage-{node}"))
}

pub(super) fn run_node(_: &str) {
    if std::env::var_os(LOGS_TO_STDOUT).is_some() {
        tracing_subscriber::fmt().with_ansi(false).with_env_filter("warn").init();
    } else {
        tumen::logs::init(LogFormat::Text, "warn,tumen=info,tumen_actors=info,openraft=off").unwrap();
    }
    thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(io::stdin().read_line(&mut String::new()));
        std::process::abort();
    });

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime =
        runtime.worker_threads(THREADS).max_blocking_threads(BLOCKING_THREADS).enable_all().build().unwrap();
    runtime.block_on(async {
        let mut builder = Node::builder("busy", "nameless").partitions(4).env();
        if std::env::var_os(HAS_ARBITER).is_some() {
            let outage = outage_file(Path::new("."), &std::env::var("NODE_ID").unwrap());
            builder = builder
                .own_arbiter(FileArbiter { path: "record".into(), outage })
                .arbiter_may_lose_data(true);
        }
        // Tracing the names of `Tally` would block the start in `load_slowly`.
        let builder = builder.register::<Tally>().without_recorded_types();
        let node = builder.singleton_task("job", run_job).start().await.unwrap();

        let runtime = Handle::current();
        thread::spawn(move || apply_load(&runtime));
        tokio::spawn(write_rounds(node.clone()));
        node.run_until_signal().await.unwrap();
    });

    // An application may have work of its own after the node's stop.
    thread::sleep(Duration::from_secs(2));
    runtime.shutdown_background();
}
