//! A singleton with a cron expression. It runs on one node, and on another one after a failure.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example scheduler
//! curl http://127.0.0.1:8101/entities/job/report
//! ```
//!
//! Your own program needs tumen's feature `cron`. A singleton has no stored state, so an entity records the runs.

use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

use tumen::config::LogFormat;
use tumen::prelude::*;

/// Number of runs that a job remembers.
const RUNS_KEPT: usize = 100;

struct Scheduler;

#[derive(Default, Serialize, Deserialize)]
struct Job {
    runs: VecDeque<Run>,
}

#[derive(Serialize, Deserialize)]
struct Due {
    job: String,
}

#[derive(Serialize, Deserialize)]
struct Run {
    second: u64,
    fence: u64,
    node: String,
}

impl Message for Due {
    type Reply = ();
}

impl Child for Scheduler {
    const KIND: &'static str = "scheduler";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        // Each second, and each day at 04:30 UTC.
        for (job, times) in [("report", "* * * * * *"), ("cleanup", "30 4 * * *")] {
            cx.cron(job, times, Due { job: job.into() })?;
        }
        Ok(Self)
    }
}

impl Receive<Due> for Scheduler {
    async fn receive(&mut self, Due { job }: Due, cx: &mut ChildContext<Self>) -> Result<()> {
        let node = cx.node_handle();
        let second = node.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let run = Run { second, fence: cx.fence().0, node: node.name().to_string() };
        if node.entity::<Job>(&job).claim(run).await? {
            // The work belongs here.
            tracing::info!(job, "job runs");
        }
        Ok(())
    }
}

#[tumen::entity("job")]
impl Job {
    /// Returns false if the job has run at this time, or under a later scheduler.
    fn claim(&mut self, run: Run) -> bool {
        // A scheduler that froze in its handler continues after it was replaced.
        if self.runs.back().is_some_and(|last| run.second <= last.second || run.fence < last.fence) {
            return false;
        }
        if self.runs.len() == RUNS_KEPT {
            self.runs.pop_front();
        }
        self.runs.push_back(run);
        true
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info").map_err(Error::rejected)?;
    let node = Node::builder("jobs", "node-1")
        .mode(Mode::Sync)
        .env()
        .register::<Job>()
        .child::<Scheduler>(|c| c)
        .singleton::<Scheduler>("scheduler", ());
    node.start().await?.run_until_signal().await
}
