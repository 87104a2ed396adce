//! One comparison of a replica's state with a source, and the repair.
//!
//! ```text
//!  pin ─▶ the source's hash, at its position ─▶ apply up to there ─▶ own hash ─ equal ─▶ record the lineage
//!                                                                       └ differs
//!  pin ─▶ the source's state, at its position ─▶ apply up to there ─▶ replace ─▶ write a state snapshot
//! ```
//!
//! The source never waits for the replica. It is ahead, and the replica is pinned until it knows how far.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::sleep;
use tumen_core::encoding::StateHash;
use tumen_core::ids::NodeName;
use tumen_core::partitions::anti_entropy::{
    Cause, Lineage, Origin, Sample, StateReply, StateRequest, Unavailable, Wanted,
};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};

use super::{AntiEntropy, Fork, Subject};
use crate::replication::leadership::state::{LoadedWorker, WorkerData};
use crate::replication::perform::Perform;
use crate::replication::replica::PinnedState;
use crate::{codec, maintenance_timer, task};

/// Maximum wait for a position, a pin or a lock, and the interval at which it is checked.
const STEP_WITHIN: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(2);
/// Interval at which a comparison checks that its primary is still the present one.
const FENCE_CHECK_EVERY: Duration = Duration::from_millis(20);
/// Timeout for a lineage, for which a new primary's worker waits.
const LINEAGE_WITHIN: Duration = Duration::from_millis(500);
/// Timeout for a part of a state. A request that reads the whole state gets another second for so many bytes.
const REPLY_WITHIN: Duration = Duration::from_secs(10);
const READ_PER_SECOND: u64 = 4 << 20;

/// The state that a replica should have.
pub(super) enum Source {
    /// The committed state of another node, if it has at least this lineage.
    Node(NodeName, Lineage),
    /// The worker that runs on this replica.
    Fork(Arc<Fork>),
}

/// A source's state, at whose position the own state is pinned.
pub(super) struct Reading {
    pub(super) pinned: PinnedState,
    pub(super) sample: Sample,
    /// Set if the whole state was requested.
    pub(super) data: Option<WorkerData>,
}

impl AntiEntropy {
    /// Makes a replica's state equal to the source's. Returns the number of bytes that this has read.
    pub(super) async fn follow(&self, subject: &Subject, source: &Source) -> Result<u64, Unavailable> {
        // A replica must not stay pinned for a primary that has failed.
        let replaced = async {
            while subject.replica.sealed_fence() == subject.fence {
                maintenance_timer::sleep(FENCE_CHECK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            followed = Box::pin(self.compare_with(subject, source)) => followed,
            () = replaced => Err(Unavailable::NotYet),
        }
    }

    async fn compare_with(&self, subject: &Subject, source: &Source) -> Result<u64, Unavailable> {
        let Reading { pinned, sample, .. } = self.read(subject, source, Wanted::Hash).await?;
        let state = subject.replica.shared_state();
        let kind = subject.kind;
        let own = on_thread(move || state.lock().hash_worker(kind).ok()).await?;

        let origin = subject.replica.worker_standing(kind).ok_or(Unavailable::Unusable)?.agreement.origin;
        let may_be_foreign =
            origin == Origin::Received || (origin == Origin::Stored && self.is_disk_of_other_program());
        if own == sample.hash || (!may_be_foreign && self.is_unsteady(subject, own).await) {
            self.confirm(subject, &pinned, sample.lineage, None).await?;
            return Ok(own.len);
        }
        drop(pinned);

        let taken = self.take_state(subject, source).await;
        // After a deploy, or under another lineage, a difference is no fault of the program.
        if origin == Origin::Primary(sample.lineage) && !self.unsteady_kinds.lock().contains(&kind) {
            let is_fork = matches!(source, Source::Fork(_));
            self.record_difference(subject, if is_fork { Cause::HandlerOrApply } else { Cause::Apply });
        }
        // Writing, sending, reading and saving a state each take longer than hashing it.
        taken.map(|()| 16 * sample.hash.len)
    }

    async fn take_state(&self, subject: &Subject, source: &Source) -> Result<(), Unavailable> {
        let Reading { pinned, sample, data } = self.read(subject, source, Wanted::State).await?;
        let (mut loaded, hash) = self.load(subject, data.ok_or(Unavailable::Unusable)?).await?;
        if hash != sample.hash {
            self.record_unsteady(subject);
        }

        let is_fork = matches!(source, Source::Fork(_));
        let lineage = if is_fork { sample.lineage.next() } else { sample.lineage };
        self.confirm(subject, &pinned, lineage, Some(&mut loaded)).await?;
        drop(pinned);
        drop(task::spawn_blocking(move || drop(loaded)));

        let Subject { replica, kind, fence } = subject;
        let kind = &self.kind(*kind).name;
        tracing::debug!(partition = %fence.partition, %kind, len = hash.len, "worker's state replaced");
        if is_fork {
            self.driver.drive(replica, |out| replica.prompt_comparisons(self.local.now(), fence, out));
        }
        Ok(())
    }

    /// Reads a source, and brings the own state to the same position.
    async fn read(&self, subject: &Subject, source: &Source, wanted: Wanted) -> Result<Reading, Unavailable> {
        let mut reading = match source {
            Source::Node(node, lineage_min) => self.read_node(subject, node, *lineage_min, wanted).await?,
            Source::Fork(fork) => self.read_fork(subject, fork, wanted).await?,
        };
        let position = reading.sample.position;
        self.poll(|| reading.pinned.advance_to(position)).await?;
        Ok(reading)
    }

    async fn read_node(
        &self,
        subject: &Subject,
        node: &NodeName,
        lineage_min: Lineage,
        wanted: Wanted,
    ) -> Result<Reading, Unavailable> {
        let Subject { replica, fence, .. } = subject;
        let mut pinned = None;
        self.poll(|| {
            pinned = replica.pin(self.local.now(), fence);
            Ok(pinned.is_some())
        })
        .await?;
        let pinned = pinned.ok_or(Unavailable::NotYet)?;

        // If this is a new primary, the source needs its commit index to get as far.
        let disk_lags = self.storage.check_lag();
        self.driver
            .drive(replica, |out| self.driver.run_replica_timers(self.local.now(), replica, disk_lags, out));

        let LogPosition { sequence, .. } = pinned.position;
        let StateReply::Sample(sample) = self.ask(subject, node, lineage_min, sequence, wanted).await? else {
            return Err(Unavailable::NotYet);
        };
        if wanted != Wanted::State {
            return Ok(Reading { pinned, sample, data: None });
        }

        let _charge = self
            .local
            .charge_state(&self.local.arriving_states, sample.hash.len)
            .ok_or(Unavailable::NotYet)?;
        let mut whole = BytesMut::new();
        while whole.len() <= codec::STATE_LEN_MAX {
            let wanted = Wanted::Part(whole.len() as u64);
            let StateReply::Part { bytes, is_last } =
                self.ask(subject, node, lineage_min, sequence, wanted).await?
            else {
                break;
            };
            whole.extend_from_slice(&bytes);
            if is_last {
                return Ok(Reading { pinned, sample, data: WorkerData::decode(whole.freeze()).ok() });
            }
        }
        Err(Unavailable::Unusable)
    }

    pub(super) async fn ask(
        &self,
        subject: &Subject,
        node: &NodeName,
        lineage_min: Lineage,
        sequence_min: u64,
        wanted: Wanted,
    ) -> Result<StateReply, Unavailable> {
        let within = match wanted {
            Wanted::Lineage => LINEAGE_WITHIN,
            Wanted::Part(_) => REPLY_WITHIN,
            Wanted::Hash | Wanted::State => {
                REPLY_WITHIN + Duration::from_secs(subject.replica.serialised_len() / READ_PER_SECOND)
            }
        };
        let kind = self.kind(subject.kind).name.clone();
        let request = StateRequest {
            fence: subject.fence,
            kind,
            program: self.program,
            lineage_min,
            sequence_min,
            wanted,
        };
        match self.peers.ask(node, ReplicaRequest::WorkerState(request), within).await {
            Ok(ReplicaRequestReply::WorkerState(StateReply::Unavailable(reason))) => Err(reason),
            Ok(ReplicaRequestReply::WorkerState(reply)) => Ok(reply),
            Ok(_) | Err(_) => Err(Unavailable::NotYet),
        }
    }

    /// Returns whether this kind's hash changes when the own state, whose hash is `own`, is written and read again.
    async fn is_unsteady(&self, subject: &Subject, own: StateHash) -> bool {
        if self.unsteady_kinds.lock().contains(&subject.kind) {
            return true;
        }

        let state = subject.replica.shared_state();
        let kind = subject.kind;
        let Ok(data) = on_thread(move || state.lock().worker_data(kind)).await else { return false };
        let is_unsteady = self.load(subject, data).await.is_ok_and(|(_, hash)| hash != own);
        if is_unsteady {
            self.record_unsteady(subject);
        }
        is_unsteady
    }

    fn record_unsteady(&self, subject: &Subject) {
        if self.unsteady_kinds.lock().insert(subject.kind) {
            let kind = &self.kind(subject.kind).name;
            tracing::info!(%kind, "replicas of a worker are repaired only after deploys, because equal states serialise differently");
        }
    }

    async fn load(
        &self,
        subject: &Subject,
        data: WorkerData,
    ) -> Result<(LoadedWorker, StateHash), Unavailable> {
        let kind = self.kind(subject.kind).clone();
        on_thread(move || {
            let loaded = data.load(&kind).ok()?;
            let hash = loaded.hash().ok()?;
            Some((loaded, hash))
        })
        .await
    }

    async fn confirm(
        &self,
        subject: &Subject,
        pinned: &PinnedState,
        lineage: Lineage,
        mut loaded: Option<&mut LoadedWorker>,
    ) -> Result<(), Unavailable> {
        let Subject { replica, kind, .. } = subject;
        self.poll(|| {
            self.driver.drive(replica, |out| pinned.confirm(*kind, lineage, loaded.as_deref_mut(), out))
        })
        .await
    }

    /// Repeats a step until it returns `true`.
    pub(super) async fn poll(
        &self,
        mut step: impl FnMut() -> Result<bool, Unavailable>,
    ) -> Result<(), Unavailable> {
        let deadline = self.local.now() + STEP_WITHIN;
        while !step()? {
            if self.local.now() >= deadline {
                return Err(Unavailable::NotYet);
            }
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }
}

/// Runs work that reads a whole state.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Option<T> + Send + 'static,
) -> Result<T, Unavailable> {
    task::spawn_blocking(work).await.ok().flatten().ok_or(Unavailable::Unusable)
}
