//! The owner of a replica's log: the replica itself, or its primary.

use bytes::Bytes;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::{AckPolicy, DiskWrite, ReplicaLog};
use tumen_core::partitions::request::CallError;

use super::primary::PrimaryState;

pub(super) enum Role {
    Secondary(Box<ReplicaLog<Bytes>>),
    Primary(Box<PrimaryState>),
    /// Placeholder during a change of role. It is never visible outside the lock.
    Changing,
}

impl Role {
    pub(super) fn primary(&mut self) -> Option<&mut PrimaryState> {
        match self {
            Self::Primary(primary) => Some(primary),
            Self::Secondary(_) | Self::Changing => None,
        }
    }

    /// See [`PrimaryState::serving`].
    pub(super) fn serving(&mut self, fence: &Fence) -> Result<&mut PrimaryState, CallError> {
        PrimaryState::serving(self.primary(), fence)
    }

    pub(super) fn replica_log(&self) -> &ReplicaLog<Bytes> {
        match self {
            Self::Secondary(replica_log) => replica_log,
            Self::Primary(primary) => primary.logic.own_replica(),
            Self::Changing => unreachable!("seen from outside the lock"),
        }
    }

    pub(super) fn request_whole_write(&mut self) {
        match self {
            Self::Secondary(replica_log) => replica_log.request_whole_write(),
            Self::Primary(primary) => primary.logic.request_whole_write(),
            Self::Changing => {}
        }
    }

    pub(super) fn take_write(&mut self) -> Option<DiskWrite<Bytes>> {
        match self {
            Self::Secondary(replica_log) => replica_log.take_write(),
            Self::Primary(primary) => primary.logic.take_write(),
            Self::Changing => None,
        }
    }

    pub(super) fn set_acks(&mut self, acks: AckPolicy) {
        match self {
            Self::Secondary(replica_log) => replica_log.set_acks(acks),
            Self::Primary(primary) => primary.logic.set_acks(acks),
            Self::Changing => {}
        }
    }
}
