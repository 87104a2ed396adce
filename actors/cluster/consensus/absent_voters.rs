//! Keeps openraft from retrying a voter with which there is no session. openraft logs several errors for each attempt,
//! which would flood the application's logs while a node is down.
//!
//! openraft sleeps for a fixed time between attempts, and a long sleep would delay a voter that returns. So the backoff
//! stores the voter in a task-local, and the next sleep of that task lasts until the voter is connected again. openraft
//! can still close the replication stream during the sleep.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::ids::NodeName;

use super::rpc::RaftPort;
use crate::maintenance_timer;

/// Interval at which a sleep checks for the session.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Longest delay between two attempts. It is bounded because openraft doesn't purge entries that an attempt is about to
/// send.
const PAUSE_MAX: Duration = Duration::from_secs(60);

tokio::task_local! {
    static AWAITED: RefCell<Option<AwaitedVoter>>;
}

#[derive(Clone)]
struct AwaitedVoter {
    port: Arc<dyn RaftPort>,
    node: NodeName,
    until: Instant,
}

/// Runs one of openraft's tasks.
pub(super) fn scope<F: Future>(task: F) -> impl Future<Output = F::Output> {
    AWAITED.scope(RefCell::new(None), task)
}

/// Makes the task's next sleep wait for this voter.
pub(super) fn await_in_next_sleep(port: Arc<dyn RaftPort>, node: NodeName) {
    let voter = AwaitedVoter { port, node, until: maintenance_timer::now() + PAUSE_MAX };
    // Outside openraft's tasks there is no task-local, and the sleep keeps its normal length.
    let _ = AWAITED.try_with(|awaited| awaited.replace(Some(voter)));
}

/// Waits until the awaited voter, if any, has a session. openraft restarts its sleep after each event, so the voter
/// stays in the task-local until this function completes.
pub(super) async fn wait_for_session() {
    let Ok(Some(voter)) = AWAITED.try_with(|awaited| awaited.borrow().clone()) else { return };
    while !voter.port.is_connected(&voter.node) && maintenance_timer::now() < voter.until {
        maintenance_timer::sleep(CHECK_EVERY).await;
    }
    AWAITED.with(RefCell::take);
}
