//! A singleton with a durable schedule, which continues through moves and crashes. Cron requires tumen's feature `cron`.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example scheduler
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/children/scheduler/scheduler/last_run
//! ```

use tumen::config::LogFormat;
use tumen::prelude::*;

#[derive(Default)]
struct Scheduler {
    last_run: Option<String>,
}

#[tumen::child("scheduler")]
impl Scheduler {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        // Each second, and each day at 04:30 UTC.
        cx.schedule("report", "* * * * * *").work()?;
        cx.schedule("cleanup", "30 4 * * *").work()?;
        Ok(Self::default())
    }

    fn work(&mut self, cx: &mut ChildContext<Self>) {
        let Some(run) = cx.scheduled_run() else { return };

        // The work belongs here. After a crash it is repeated with the same id, so use that as an idempotency key.
        tracing::info!(job = run.schedule(), id = run.id(), "job runs");
        self.last_run = Some(run.id().to_owned());
    }

    /// The id of this instance's last run.
    #[http]
    fn last_run(&self) -> Option<String> {
        self.last_run.clone()
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Scheduler>().singleton::<Scheduler>("scheduler", ())
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    application(Node::builder("jobs", "node-1")).env().start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/scheduler.rs"]
mod tests;
