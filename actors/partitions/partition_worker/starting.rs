//! Runs a worker's start hooks, but not while a restore writes its records.
//!
//! ```text
//!  created ─▶ not started: only restored records are applied ─ no restore ─▶ started
//!                  ▲──────────── a restore begins: a replicated worker stops ───┘
//! ```
//!
//! So the start hooks of a replicated worker see the whole restored state.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_core::call_chain::CallChain;
use tumen_core::ids::GroupId;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::{PartitionWorker, PartitionWorkerState};
use crate::call_chain;
use crate::partitions::replication::WorkerLog;
use crate::partitions::{ChangeBuffer, RunningWorker, WorkerFactory, WorkerInfo};

/// Time for the stop hooks when a restore begins.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// Takes the place of a worker without a log until that has started.
struct NotStarted;

impl RunningWorker for NotStarted {
    fn handle(&mut self, _: MessageId, _: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async { Err(CallError::NotReady) })
    }
}

/// Creates a worker without running a hook.
pub(super) fn create(
    info: &WorkerInfo,
    log: Option<&WorkerLog>,
) -> Result<Box<dyn RunningWorker>, CallError> {
    Ok(match log {
        Some(log) => log.state_machine()?.into_worker(info.clone(), log.change_buffer()),
        None => Box::new(NotStarted),
    })
}

impl PartitionWorker {
    /// Returns whether [`Self::start_or_stop`] has anything to do.
    #[inline]
    pub(super) fn must_start_or_stop(&self, state: &PartitionWorkerState) -> bool {
        let is_paused =
            self.lease_guard.restore_pause().blocks_calls() && state.info.partition().group == GroupId::Users;
        // A restore doesn't touch a worker without a log, and a stop would lose its state.
        let differs = if state.is_started { is_paused && state.log.is_some() } else { !is_paused };
        differs && state.slot.as_ref().is_none_or(|slot| slot.is_open())
    }

    /// Starts the worker, or stops it if it has started. An error ends its actor.
    pub(super) async fn start_or_stop(&self, state: &mut PartitionWorkerState) -> Result<(), String> {
        if state.is_started {
            state.is_started = false;
            if tokio::time::timeout(STOP_WITHIN, state.worker.stop()).await.is_err() {
                tracing::warn!(worker = &*state.label, within = ?STOP_WITHIN, "stop hook cancelled, a restore begins");
            }
            state.worker = create(&state.info, state.log.as_ref()).map_err(|why| why.to_string())?;
            return Ok(());
        }
        if let WorkerFactory::Unreplicated(starter) = &self.kind.factory {
            state.worker = starter(state.info.clone()).await?;
        }
        if let Some(log) = &state.log {
            call_chain::scope(state.label.clone(), CallChain::EMPTY, state.worker.promote()).await?;
            let changes = state.worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
            if !changes.is_empty() {
                log.append_changes(changes).map_err(|why| why.to_string())?;
            }
        }
        state.is_started = true;
        Ok(())
    }
}
