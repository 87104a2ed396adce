//! A singleton and a partition worker with a loop, for the dashboard's buttons to break.

use std::time::Duration;

use tumen::Myself;
use tumen::prelude::*;
use tumen::supervision::Supervision;

const TICK: Duration = Duration::from_secs(1);

/// Counts the rounds of a task, as a singleton that writes reports would.
#[derive(Default)]
pub(super) struct Reporter {
    rounds: u64,
}

#[tumen::child("reporter")]
impl Reporter {
    const SUPERVISION: Supervision =
        Supervision::new().stuck_after(Duration::from_secs(3)).restart_after(Duration::from_secs(20));

    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.spawn("clock", tick(cx.myself()))?;
        Ok(Self::default())
    }

    fn report(&mut self) -> u64 {
        self.rounds += 1;
        self.rounds
    }

    /// Makes the next handler hang or panic. This call itself succeeds.
    #[http]
    fn sabotage(&mut self, cx: &mut ChildContext<Self>, hangs: bool) -> Result<()> {
        cx.myself().cast_message(Self::MESSAGES.export(hangs))
    }

    async fn export(&mut self, hangs: bool) {
        assert!(hangs, "a button has crashed the reporter");
        std::future::pending::<()>().await;
    }
}

async fn tick(reporter: Myself<Reporter>) -> Result<()> {
    while tokio::time::timeout(TICK, reporter.stopping()).await.is_err() {
        reporter.cast_message(Reporter::MESSAGES.report())?;
    }
    Ok(())
}

/// Has a loop for its partition, as the consumer of a queue would.
#[derive(Default)]
pub(super) struct Reader {
    is_poisoned: bool,
}

#[tumen::worker("reader")]
impl Reader {
    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.spawn("follow", follow(cx.myself()))
    }

    /// Makes the loop panic in its next round.
    #[http]
    fn poison(&mut self) {
        self.is_poisoned = true;
    }

    fn is_poisoned(&mut self) -> bool {
        self.is_poisoned
    }
}

async fn follow(reader: Myself<Reader>) -> Result<()> {
    while tokio::time::timeout(TICK, reader.stopping()).await.is_err() {
        // A call fails while the node is isolated, and the next round tries again.
        assert!(!reader.is_poisoned().await.unwrap_or(false), "a button has crashed the loop");
    }
    Ok(())
}
