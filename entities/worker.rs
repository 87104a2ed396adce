//! The actor that runs the entities of one partition. The partition manager supervises it like any other worker.

use std::any::Any;
use std::sync::Arc;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tumen_actors::calls::WorkerInfo;
use tumen_actors::extension::WorkerParts;
use tumen_actors::partitions::worker_table::{PartitionWorkerMsg, ServeInbox};
use tumen_actors::replication::WorkerLog;

use super::host::{EntityHost, Now, Partition};
use super::partition::records::Records;
use super::partition::store::EntityStore;

pub(crate) struct EntityWorker {
    pub(crate) parts: WorkerParts,
}

pub(crate) struct EntityWorkerState {
    log: WorkerLog,
    /// `None` until the slot arrives, which is the first message, and after the handover.
    host: Option<EntityHost>,
    /// `None` once the host has them.
    records: Option<Records>,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for EntityWorker {
    type Msg = ServeInbox;
    type State = EntityWorkerState;
    type Arguments = WorkerInfo;

    async fn pre_start(
        &self,
        _: ActorRef<Self::Msg>,
        info: WorkerInfo,
    ) -> Result<Self::State, ActorProcessingErr> {
        let log = self.parts.replication.open_worker_log(info.fence, self.parts.kind_index).await?;
        let store: Box<dyn Any> = log.state_machine().await?;
        let store = store.downcast::<EntityStore>().map_err(|_| "this KIND is reserved for entities")?;
        Ok(EntityWorkerState { records: Some(Records::new(*store, log.kind())), log, host: None })
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        ServeInbox: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        while let Some(message) = self.parts.receiver.next().await {
            self.handle_message(message, state).await?;
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        // Drop the host now, so that waiting callers get their responses. ractor passes the state on to the supervisor,
        // which may drop it much later.
        state.host = None;
        Ok(())
    }
}

impl EntityWorker {
    async fn handle_message(
        &self,
        message: PartitionWorkerMsg,
        state: &mut EntityWorkerState,
    ) -> Result<(), ActorProcessingErr> {
        match (message, &mut state.host) {
            (PartitionWorkerMsg::AssignSlot(slot), host) => {
                slot.handle_started(Some(&state.log));
                let Some(mut records) = state.records.take() else { return Ok(()) };
                let supervised = slot.entity_watched().ok_or("the slot has no worker for entities")?.clone();
                records.store.worker = Some(Arc::new(supervised.actor().clone()));
                let partition = Partition {
                    records,
                    now: Now::read(&self.parts.lease_guard),
                    supervised,
                    log: Arc::new(state.log.clone()),
                    slot,
                    lease_guard: self.parts.lease_guard.clone(),
                    router: self.parts.router.clone(),
                    active_len_max: self.parts.replication.memory_budget().active(),
                };
                let alarm = self.parts.receiver.alarm();
                *host = Some(EntityHost::new(partition, Arc::clone(&self.parts.waiting), alarm));
            }
            (PartitionWorkerMsg::Deliver(batch), Some(host)) => host.handle_batch(batch),
            (PartitionWorkerMsg::Alarm, Some(host)) => host.handle_alarm(),
            (PartitionWorkerMsg::Finish(done), Some(host)) => host.handle_finish(done),
            // No `on_deactivate` runs during a restore, because it could overwrite restored data.
            (PartitionWorkerMsg::NodeStopping(_), _)
                if self.parts.lease_guard.restore_pause().blocks_timers() => {}
            (PartitionWorkerMsg::HandOver(_), host)
                if self.parts.lease_guard.restore_pause().blocks_calls() =>
            {
                *host = None;
            }
            (PartitionWorkerMsg::NodeStopping(done), Some(host)) => host.handle_node_stopping(done),
            (PartitionWorkerMsg::HandOver(done), Some(host)) => {
                host.hand_over().await;
                state.host = None;
                // Dropping `done` reports that the handover is complete, so the host must be dropped first.
                drop(done);
            }
            // A dropped delivery responds with `NotReady`.
            (_, None) | (PartitionWorkerMsg::Inspect(_), _) => {}
        }

        if state.log.must_wait() {
            state.log.wait_for_credit().await;
        }
        Ok(())
    }
}
