//! Sends encoded requests to the users' partitions, and turns their rejections into the errors of the API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::backup::{KEYS, RENEW};
use tumen_core::cluster::backup::restore::{CONFIRM, Clear, Confirm};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::Encoding;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::messages::requests::DROP_ALL;
use tumen_core::entities::requests::RESTORE;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, Reply, after_doubt};
use tumen_core::partitions::routing::RouteError;
use tumen_core::{ConfigVersion, Epoch, GroupId, Kind, PartitionId};

use super::message_names::is_unknown_type;
use super::partition::Partition;
use crate::error::{Error, Result};
use crate::message::backup::write_id;
use crate::message::{check_key, decode, encode};
use crate::node::membership::unavailability::{self, Explained};

/// Maximum time to wait for a partition that is not served. It is longer than a cluster needs to replace a primary.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The part of a node through which the others reach partitions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PartitionClient {
    runtime: Runtime,
    call_deadline: Duration,
}

impl PartitionClient {
    pub(crate) const fn new(runtime: Runtime, call_deadline: Duration) -> Self {
        Self { runtime, call_deadline }
    }

    #[inline]
    pub(crate) const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    pub(crate) fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.runtime.snapshots().newest()
    }

    #[inline]
    pub(crate) fn call_options(&self) -> CallOptions {
        CallOptions { within: self.call_deadline, ..CallOptions::default() }
    }

    pub(crate) fn partition_of(&self, key: &[u8]) -> Result<PartitionId> {
        check_key(key)?;
        if let Ok(partition) = self.runtime.router().routing_table().partition_of(GroupId::Users, key) {
            return Ok(partition);
        }
        self.partition_in_snapshot(key)
    }

    /// The snapshot may be newer than the routing table, and it explains a failure.
    #[cold]
    fn partition_in_snapshot(&self, key: &[u8]) -> Result<PartitionId> {
        let snapshot = self.snapshot().ok_or(RouteError::NoPlan).explained(&self.runtime)?;
        Ok(Partition::for_key(&*snapshot, key)?.id)
    }

    /// The partitions of the users.
    pub(crate) fn of_users(&self) -> Vec<PartitionId> {
        let count = self.snapshot().map_or(0, |snapshot| snapshot.users().spec.partitions);
        (0..count).map(PartitionId::user).collect()
    }

    /// The name directories that are not lost.
    pub(crate) fn directories(&self) -> Vec<PartitionId> {
        let count = self.snapshot().and_then(|it| Some(it.group(GroupId::Names)?.spec.partitions));
        let lost = self.runtime.lost_partitions();
        let all = (0..count.unwrap_or(0)).map(|index| PartitionId { group: GroupId::Names, index });
        all.filter(|id| !lost.contains_key(id)).collect()
    }

    /// Rejects a partition that the known snapshot does not contain.
    pub(crate) fn check_partition(&self, partition: PartitionId) -> Result<()> {
        if self.snapshot().is_some_and(|snapshot| snapshot.assignment(partition).is_none()) {
            return Err(Error::NotFound(format!("there is no partition {partition}")));
        }
        Ok(())
    }

    /// Calls the worker of a key with an encoded message.
    #[cfg(feature = "entities")]
    pub(crate) async fn call_encoded(
        &self,
        key: &[u8],
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Bytes> {
        self.check_served(|| self.partition_of(key))?;
        let reply = self.runtime.router().call(key, message, body, options).await;
        self.check_cause(&reply, || self.partition_of(key))?;
        Ok(reply?)
    }

    /// Retries a request until the partition has a primary that responds. The request must be idempotent. Returns the
    /// reply with its position.
    pub(crate) async fn call_until_served(
        &self,
        kind: &str,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<(Bytes, LogPosition)> {
        let mut is_in_doubt = false;
        let result = self.repeat_call(kind, partition, message, body, &mut is_in_doubt).await;
        if is_in_doubt { result.map_err(after_write) } else { result }
    }

    /// Sets `is_in_doubt` if it retries a call that may have changed something.
    async fn repeat_call(
        &self,
        kind: &str,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
        is_in_doubt: &mut bool,
    ) -> Result<(Bytes, LogPosition)> {
        let begun = Instant::now();
        let position = Mutex::default();
        loop {
            self.check_not_lost(|| Ok(partition))?;
            if ![RESTORE, RESTORE_ONE, DROP_ALL, CONFIRM, KEYS, RENEW, write_id(kind)].contains(&message)
                && !Clear::is_id(message)
            {
                self.check_not_restoring()?;
            }

            let options = CallOptions { idempotent: true, ..self.call_options() };
            let reply = self
                .runtime
                .router()
                .call_partition_with_position(partition, message, body.clone(), options, &position)
                .await;

            match reply {
                Ok(reply) => {
                    return Ok((reply, position.into_inner()));
                }
                Err(failure) if is_unknown_type(&failure) => {
                    let name =
                        self.snapshot().and_then(|snapshot| Partition::of(&*snapshot, partition.index));
                    let name = name.map_or_else(|| partition.to_string(), |partition| partition.name);
                    return Err(Error::runtime_rejection(format!(
                        "the node that serves {name} runs a program that cannot back up or rewrite {kind}; update all nodes, then retry"
                    )));
                }
                Err(failure) if is_transient(&failure) && begun.elapsed() < RETRY_TIMEOUT => {
                    *is_in_doubt |= failure.maybe_changed();
                    tracing::debug!(%kind, %partition, %failure, "partition did not respond, retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(failure) => return Err(failure).explained(&self.runtime),
            }
        }
    }

    /// Retries a write until a write quorum has it. In the mode `async` a failover could otherwise lose it.
    pub(crate) async fn write_durably(
        &self,
        kind: &Kind,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<Bytes> {
        let begun = Instant::now();
        let mut has_written = false;
        while begun.elapsed() < 2 * RETRY_TIMEOUT {
            let result = self.call_until_served(kind.as_str(), partition, message, body.clone()).await;
            let (reply, LogPosition { epoch, sequence }) =
                if has_written { result.map_err(after_write)? } else { result? };
            has_written = true;

            if self
                .confirm(partition, Confirm { version: ConfigVersion::ZERO, epoch, sequence })
                .await
                .map_err(after_write)?
                == epoch
            {
                return Ok(reply);
            }
        }
        Err(CallError::Timeout { maybe_applied: true }.into())
    }

    /// Waits for the confirmation of a partition's primary, and returns its epoch.
    pub(crate) async fn confirm(&self, partition: PartitionId, request: Confirm) -> Result<Epoch> {
        let body = encode(&request, Encoding::Positional).map_err(Error::runtime_rejection)?;
        let (reply, _) = self.call_until_served("a restore", partition, CONFIRM, body).await?;
        decode(&reply, Encoding::Positional).map(Epoch).map_err(Error::failed)
    }

    /// Returns an error if the partition is lost, or if a restore is writing its records.
    #[inline]
    pub(crate) fn check_served(&self, partition: impl FnOnce() -> Result<PartitionId>) -> Result<()> {
        self.check_not_restoring()?;
        self.check_not_lost(partition)
    }

    /// Returns an error if a restore is writing its records.
    #[inline]
    pub(crate) fn check_not_restoring(&self) -> Result<()> {
        if self.runtime.lease_guard().restore_pause().blocks_calls() { Err(Error::Restoring) } else { Ok(()) }
    }

    /// Returns an error if the partition is lost.
    #[inline]
    pub(crate) fn check_not_lost(&self, partition: impl FnOnce() -> Result<PartitionId>) -> Result<()> {
        if !self.runtime.has_lost_partitions() {
            return Ok(());
        }
        match partition() {
            Ok(partition) if self.runtime.lost_partitions().contains_key(&partition) => {
                let name = self.snapshot().and_then(|snapshot| Partition::of(&*snapshot, partition.index));
                Err(Error::Lost(name.map_or_else(|| partition.to_string(), |partition| partition.name)))
            }
            // The lookup of the key reports its own errors.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the cause of a failed call that changed nothing, if it has an error of its own.
    pub(crate) fn check_cause(
        &self,
        reply: &Reply,
        partition: impl FnOnce() -> Result<PartitionId>,
    ) -> Result<()> {
        let Err(failure) = reply else { return Ok(()) };
        if matches!(
            RejectReason::of(failure),
            Some(
                RejectReason::KeysFull
                    | RejectReason::BacklogFull
                    | RejectReason::NodeFull
                    | RejectReason::NotRunning
            )
        ) {
            return Err(failure.clone().into());
        }
        if let Some(outage) = unavailability::caused_by_arbiter(&self.runtime, failure.code()) {
            return Err(outage);
        }
        if failure.maybe_changed() || failure.maybe_unseen() { Ok(()) } else { self.check_served(partition) }
    }
}

/// Converts the error of a request that followed a write which may have taken effect.
pub(crate) fn after_write(last: Error) -> Error {
    match last {
        Error::Call(last) => after_doubt(last.into()).into(),
        other => after_doubt(CallError::Rejected(other.to_string().into())).into(),
    }
}

/// Returns whether the same call may succeed a little later.
pub(crate) const fn is_transient(failure: &CallError) -> bool {
    match failure {
        CallError::Stale { .. }
        | CallError::NotReady
        | CallError::NoQuorum
        | CallError::Fenced { .. }
        | CallError::Overloaded
        | CallError::Timeout { .. } => true,
        CallError::NoPartition(_) | CallError::Rejected(_) | CallError::WorkerFailed(_) => false,
    }
}
