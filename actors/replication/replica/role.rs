//! The owner of a replica's log: the replica itself, or its primary.

use bytes::Bytes;
use tumen_core::check;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::partitions::replication::{
    AckPolicy, Action, Config, DeferredReply, DiskWrite, Phase, ReplicaLog, WriteNumber,
};
use tumen_core::partitions::request::CallError;
use tumen_core::time::MonotonicTime;

use super::primary::PrimaryState;
use super::{Freshness, PrimaryStatus};
use crate::replication::phases::ReplicationStats;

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

    /// Handles a request from another node's primary.
    #[inline]
    pub(super) fn handle_request(
        &mut self,
        now: MonotonicTime,
        config: &Config,
        request: Request<Bytes>,
        actions: &mut Vec<Action<Bytes>>,
    ) -> DeferredReply<Bytes> {
        match self {
            Self::Secondary(replica_log) => replica_log.handle_request(now, config, request),
            Self::Primary(primary) => {
                let (response, more) = primary.logic.handle_request(now, request);
                actions.extend(more);
                response
            }
            Self::Changing => unreachable!("seen from outside the lock"),
        }
    }

    /// Called once this write and all earlier ones are on disk.
    pub(super) fn handle_written(
        &mut self,
        now: MonotonicTime,
        ticket: WriteNumber,
        actions: &mut Vec<Action<Bytes>>,
    ) {
        match self {
            Self::Secondary(replica_log) => replica_log.handle_written(ticket),
            Self::Primary(primary) => {
                primary.note_time(now);
                actions.extend(primary.logic.handle_written(now, ticket));
            }
            Self::Changing => {}
        }
    }

    /// Called once the state of this position is on disk. Returns whether the log refers to that state from now on.
    pub(super) fn handle_state_written(
        &mut self,
        now: MonotonicTime,
        position: LogPosition,
        keep: u64,
        actions: &mut Vec<Action<Bytes>>,
    ) -> bool {
        // The same state may have other files than before.
        let is_same = position == self.replica_log().snapshot_position() && position != LogPosition::ZERO;
        match self {
            Self::Secondary(replica_log) if is_same => {
                replica_log.request_write();
                true
            }
            Self::Primary(primary) if is_same => {
                primary.logic.request_write();
                true
            }
            Self::Secondary(replica_log) => replica_log.handle_state_snapshot_saved(position, keep),
            Self::Primary(primary) => match primary.logic.handle_state_snapshot_saved(now, position) {
                Ok(more) => {
                    actions.extend(more);
                    true
                }
                Err(_) => false,
            },
            Self::Changing => false,
        }
    }

    /// Trims the log, keeping only `kept_len` bytes of saved entries. The state at `applied` counts as saved.
    pub(super) fn drop_saved_entries(
        &mut self,
        now: MonotonicTime,
        applied: Option<LogPosition>,
        kept_len: usize,
        actions: &mut Vec<Action<Bytes>>,
    ) {
        match self {
            Self::Secondary(replica_log) => {
                if let Some(applied) = applied {
                    replica_log.handle_state_snapshot_saved(applied, 0);
                }
                replica_log.drop_saved_entries(kept_len, u64::MAX);
            }
            Self::Primary(primary) => {
                if let Some(applied) = applied {
                    actions
                        .extend(primary.logic.handle_state_snapshot_saved(now, applied).unwrap_or_default());
                }
                actions.extend(primary.logic.drop_saved_entries(now, kept_len));
            }
            Self::Changing => {}
        }
    }

    /// Reports a broken invariant in tumen's own tests, and does nothing elsewhere.
    #[inline]
    pub(super) fn check_invariants(&self) {
        match self {
            Self::Secondary(replica_log) => check!(replica_log),
            Self::Primary(primary) => check!(primary.logic),
            Self::Changing => {}
        }
    }

    /// Fence and phase as primary.
    #[inline]
    pub(super) fn status(&self) -> PrimaryStatus {
        match self {
            Self::Primary(primary) => {
                PrimaryStatus { fence: Some(*primary.logic.fence()), phase: Some(primary.logic.phase()) }
            }
            Self::Secondary(_) | Self::Changing => PrimaryStatus::default(),
        }
    }

    /// Returns when the log certainly had the newest commit index.
    pub(super) fn freshness(&self, now: MonotonicTime) -> Freshness {
        match self {
            Self::Primary(primary) if primary.logic.may_serve(primary.logic.fence()) => Freshness::Primary,
            // A primary that can't open, because too few replicas are left, still has the state from before.
            Self::Primary(_) | Self::Secondary(_) => self
                .replica_log()
                .last_contact()
                .map_or(Freshness::Unknown, |at| Freshness::ConfirmedAt(at.min(now))),
            Self::Changing => Freshness::Unknown,
        }
    }

    /// Adds this replica to the node's statistics.
    pub(super) fn add_to_stats(&self, stats: &mut ReplicationStats) {
        match self {
            Self::Primary(primary) if primary.logic.phase() < Phase::Serving => stats.opening += 1,
            Self::Primary(primary) => {
                let lag =
                    primary.logic.own_replica().last().sequence.saturating_sub(primary.logic.quorum_index());
                stats.primaries += 1;
                stats.lag += lag;
                stats.lag_max = stats.lag_max.max(lag);
            }
            Self::Secondary(_) | Self::Changing => stats.replicas += 1,
        }
    }

    /// Returns whether this is a primary that has every acknowledged entry. A primary that is still opening may be
    /// missing some.
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Self::Primary(primary) if matches!(primary.logic.phase(), Phase::Serving | Phase::Releasing))
    }
}
