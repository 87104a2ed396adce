//! Responds to a replica that compares its state with this node's, or takes it.

use std::time::Duration;

use bytes::Bytes;
use tumen_core::ids::NodeName;
use tumen_core::partitions::anti_entropy::{Sample, StateReply, StateRequest, Unavailable, Wanted};
use tumen_core::partitions::fence::Fence;
use tumen_core::time::MonotonicTime;

use super::AntiEntropy;
use super::following::on_thread;
use crate::overload::queue_budget::Charge;

/// Number of bytes in one reply. They share a connection with calls and log entries, which wait behind them.
const PART_LEN: usize = 256 << 10;
/// Time for which a state is kept after its last part was requested.
const KEPT_FOR: Duration = Duration::from_secs(15);

/// A serialised state that another node is reading.
pub(super) struct Offer {
    bytes: Bytes,
    read_at: MonotonicTime,
    _charge: Charge,
}

impl AntiEntropy {
    pub(in crate::replication) async fn handle_request(
        &self,
        from: NodeName,
        request: StateRequest,
    ) -> StateReply {
        self.respond(from, request).await.unwrap_or_else(StateReply::Unavailable)
    }

    async fn respond(&self, from: NodeName, request: StateRequest) -> Result<StateReply, Unavailable> {
        let StateRequest { fence, kind, program, lineage_min, sequence_min, wanted } = request;
        let index = self.kinds().index_of(&kind).filter(|_| program == self.program);
        let index = index.ok_or(Unavailable::OtherProgram)?;
        let replica = self.replicas.get(fence.partition).ok_or(Unavailable::NotYet)?;
        let standing = || replica.worker_standing(index).ok_or(Unavailable::Unusable);

        // In another generation, the same positions mean other entries.
        let own = standing()?;
        let lineage = own
            .agreement
            .lineage()
            .filter(|it| *it >= lineage_min && own.fence.generation == fence.generation);
        let lineage = lineage.ok_or(Unavailable::NotYet)?;
        match wanted {
            Wanted::Lineage => return Ok(StateReply::Lineage(lineage)),
            Wanted::Part(offset) => return self.read_part(from, &fence, offset),
            Wanted::Hash | Wanted::State => {}
        }

        self.poll(|| Ok(standing()?.position.sequence >= sequence_min)).await?;
        let state = replica.shared_state();
        let kind = self.kind(index).clone();
        let (sample, bytes) = on_thread(move || {
            let mut state = state.lock();
            let sample = Sample { lineage, position: state.applied(), hash: state.hash_worker(index).ok()? };
            let data = if wanted == Wanted::State { Some(state.worker_data(index)?) } else { None };
            drop(state);
            Some((sample, data.map(|data| data.encode(&kind))))
        })
        .await?;
        // The state may have been replaced before it was locked.
        if standing()?.agreement.lineage() != Some(lineage) {
            return Err(Unavailable::NotYet);
        }

        if let Some(bytes) = bytes {
            let key = (fence.partition, from);
            let mut offers = self.offers.lock();
            offers.remove(&key);
            let charge = self.local.charge_state(&self.local.leaving_states, bytes.len() as u64);
            offers.insert(
                key,
                Offer { bytes, read_at: self.local.now(), _charge: charge.ok_or(Unavailable::NotYet)? },
            );
        }
        Ok(StateReply::Sample(sample))
    }

    fn read_part(&self, from: NodeName, fence: &Fence, offset: u64) -> Result<StateReply, Unavailable> {
        let key = (fence.partition, from);
        let mut offers = self.offers.lock();
        let offer = offers.get_mut(&key).ok_or(Unavailable::NotYet)?;
        offer.read_at = self.local.now();

        let len = offer.bytes.len();
        let start = usize::try_from(offset).map_or(len, |offset| offset.min(len));
        let end = len.min(start + PART_LEN);
        let bytes = offer.bytes.slice(start..end);
        if end == len {
            offers.remove(&key);
        }
        Ok(StateReply::Part { bytes, is_last: end == len })
    }

    pub(super) fn expire_offers(&self) {
        let now = self.local.now();
        self.offers.lock().retain(|_, offer| now.since(offer.read_at) < KEPT_FOR);
    }
}
