//! The runtime's view of a kind of effect: bytes in, bytes out.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_actors::overload::limits::ConcurrencyLimit;
use tumen_actors::supervision::StopSignal;
use tumen_actors::table::Table;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::effects::{AttemptId, EffectPolicy};
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::projections::{Change, Delivered, Unread};
use tumen_core::overload::Size;

use crate::decisions::fairness::Rank;

/// A kind of effect that a node runs.
pub struct EffectKind {
    /// Its name on the wire, such as `order.charge`.
    pub name: &'static str,
    /// Number of attempts that have begun on this node.
    pub attempts: AtomicU64,
    /// Number of effects that were rejected or have permanently failed on this node.
    pub failures: AtomicU64,
    /// Its limits.
    pub policy: EffectPolicy,
    pub(crate) code: Box<dyn EffectType>,
    /// One for each attempt that may run. The node's tenants and partitions get them in turn.
    pub(crate) permits: Arc<ConcurrencyLimit>,
    /// Permits for each [`Rank`]. An attempt needs one of these first.
    pub(crate) rank_permits: [Arc<ConcurrencyLimit>; Rank::ALL.len()],
}

impl EffectKind {
    /// Creates a kind of which nothing runs.
    pub fn new(name: &'static str, policy: EffectPolicy, code: Box<dyn EffectType>) -> Self {
        let limit_of = |concurrent| ConcurrencyLimit::new(Size { concurrent, per_tenant: None });
        let permits = limit_of(policy.concurrency.into());
        let rank_permits = Rank::ALL.map(|rank| limit_of(rank.places(&policy) as u32));
        Self {
            name,
            attempts: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            policy,
            code,
            permits,
            rank_permits,
        }
    }

    /// Number of attempts that run on this node.
    pub fn running(&self) -> usize {
        self.permits.report().running as usize
    }
}

/// The code of a kind. All functions may panic.
pub trait EffectType: Send + Sync + 'static {
    /// Runs one attempt. Returns the message that carries the result to the entity, if the entity expects a result.
    fn run<'a>(
        &'a self,
        message: DurableMessage<'a>,
        info: Arc<AttemptInfo>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, EffectError>>;

    /// Returns the message that carries a final error to the entity, if the entity expects a result.
    fn abandon(&self, message: DurableMessage<'_>, error: &EffectError)
    -> Result<Option<Bytes>, EffectError>;
}

/// What an attempt shares with the runtime.
pub struct AttemptInfo {
    /// Its identity.
    pub id: AttemptId,
    /// Raised when its effect is cancelled.
    pub cancelled: StopSignal,
    /// Raised when the attempt has only its kind's stop timeout left.
    pub stop_signal: StopSignal,
    /// The retry delay that the attempt has requested, in case it fails.
    pub next_pause: Mutex<Option<Duration>>,
    /// The source chain of the attempt's error. Operators see it, but the entity doesn't.
    pub details: Mutex<Option<String>>,
    /// The changes that it gets, if it is a projection.
    pub batch: Batch,
}

/// Why an attempt has no result. It travels between nodes.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum EffectError {
    /// This program cannot run the effect. It waits for a deploy.
    #[error("{0}")]
    #[serde(rename = "Refused")]
    Denied(String),
    /// The effect has returned a rejection. That is final.
    #[error("{0}")]
    Rejected(String),
    /// The effect has returned a rejection, but an earlier attempt may have acted.
    #[error("an earlier attempt may have acted, and the last one was rejected: {0}")]
    RejectedInDoubt(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Failed(String),
    /// The effect may have acted, and another attempt would end in the same way.
    #[error("{0}")]
    Fatal(String),
}

/// The changes for one attempt of a projection.
#[derive(Default)]
pub struct Batch {
    /// The changes, in order.
    pub changes: Vec<Unread>,
    /// For [a state](tumen_core::entities::projections::Change::State): the entity, and a table that keeps its items as they were at that moment.
    pub state: Option<(EntityRecord, Table)>,
}

impl Batch {
    /// Returns how delivering this batch advances the cursor. `limit` is the number of changes that the batch was
    /// allowed to have.
    pub(crate) fn delivered(&self, limit: u32) -> Delivered {
        let (position, number) = self.changes.last().map_or((0, 0), |last| (last.position, last.number));
        Delivered { position, number, limit }
    }

    pub(crate) fn has_only_events(&self) -> bool {
        self.changes.iter().all(|unread| matches!(unread.change, Change::Event(_)))
    }
}
