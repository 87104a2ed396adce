//! Applies [`WriteLimits`] to this node's primaries. While no member is short of capacity, a write costs only two
//! atomic loads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tumen_core::cluster::replication::capacity::{CHECK_EVERY, WriteLimits};
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::CallError;
use tumen_core::storage::Pressure;

/// Longest wait of a worker after one write. Its reads and a handover wait with it.
const WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct WriteGate {
    has_limits: AtomicBool,
    limits: ArcSwap<WriteLimits>,
    /// Number of bytes that may still be written in this check.
    credit: AtomicI64,
    /// These two flags are set from [`Pressure::High`] and from [`Pressure::Critical`] on, respectively.
    is_pressed: AtomicBool,
    is_critical: AtomicBool,
}

impl WriteGate {
    pub(crate) fn set_limits(&self, limits: WriteLimits) {
        let has_limits = !limits.partitions.is_empty();
        self.limits.store(Arc::new(limits));
        if self.has_limits.swap(has_limits, Ordering::Relaxed) != has_limits {
            self.credit.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_pressure(&self, pressure: Pressure) {
        self.is_pressed.store(pressure >= Pressure::High, Ordering::Relaxed);
        self.is_critical.store(pressure == Pressure::Critical, Ordering::Relaxed);
    }

    /// Returns whether the checkpoints lag so far that replicas accept no entries.
    pub(crate) fn is_critical(&self) -> bool {
        self.is_critical.load(Ordering::Relaxed)
    }

    /// Adds the allowance of one check. Unused credit expires, and so do debts that waiting can't pay.
    pub(crate) fn refill(&self) {
        let allowance = i64::try_from(self.limits.load().allowance).unwrap_or(i64::MAX);
        let debt_max = allowance.saturating_mul(WAIT_MAX.div_duration_f32(CHECK_EVERY) as i64);
        let debt = self.credit.swap(0, Ordering::Relaxed).clamp(-debt_max, 0);
        self.credit.fetch_add(allowance + debt, Ordering::Relaxed);
    }

    /// Returns an error for a write that needs more space, if the partition depends on a replica on a full node.
    #[inline]
    pub(crate) fn check_capacity(&self, partition: PartitionId) -> Result<(), CallError> {
        if self.has_limits.load(Ordering::Relaxed)
            && let Some(Some(rejection)) = self.limits.load().partitions.get(&partition)
        {
            return Err(RejectReason::NodeFull.error(rejection.to_string()));
        }
        Ok(())
    }

    /// Counts written bytes. Returns true if their writer has to [wait](Self::wait_for_credit).
    #[inline]
    pub(crate) fn charge(&self, partition: PartitionId, len: usize) -> bool {
        let is_paced = self.has_limits.load(Ordering::Relaxed)
            && len > 0
            && self.limits.load().partitions.contains_key(&partition)
            && self.credit.fetch_sub(len as i64, Ordering::Relaxed) < len as i64;
        is_paced || len > 0 && self.is_pressed.load(Ordering::Relaxed) && partition.group == GroupId::Users
    }

    pub(crate) async fn wait_for_credit(&self) {
        let deadline = tokio::time::Instant::now() + WAIT_MAX;
        let lacks_credit =
            || self.has_limits.load(Ordering::Relaxed) && self.credit.load(Ordering::Relaxed) <= 0;
        while (lacks_credit() || self.is_pressed.load(Ordering::Relaxed))
            && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(CHECK_EVERY / 4).await;
        }
    }
}
