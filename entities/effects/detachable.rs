//! An attempt of an effect that outlives a graceful move of its partition, so that the move waits for none. It continues as a task
//! of the node, and reports to each later primary. An ordinary attempt gets its stop signal with the move. One that finishes in
//! place gets it only when its node stops.
//!
//! ```text
//!  runs in its host ─ stop signal ─▶ mark in its letter ─▶ task ─ reports ─▶ `Detached` of the present primary
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tumen_actors::codec;
use tumen_actors::partitions::Router;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::supervision::{Part, StopSignal, SupervisedInstance};
use tumen_core::PartitionId;
use tumen_core::entities::effects::{AttemptId, REPORT};
use tumen_core::partitions::request::CallError;

use super::attempt::{Attempt, End, Ended};
use super::detached::{AttemptReport, Instruction, News, SILENT_MAX};
use crate::decisions::ledger::Effect;
use crate::partition::Partition;
use crate::replies::encode_reply;

/// How long an acknowledged report allows the attempt to run, counted from when the report was sent. The extra second
/// covers clock drift (O21).
const CONFIRMED_FOR: Duration = SILENT_MAX.saturating_sub(Duration::from_secs(1));
/// Timeout for one report. It is longer than a primary keeps a report waiting.
const REPORT_WITHIN: Duration = Duration::from_secs(5);
/// Delay before a failed report is retried.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Detachable {
    pub(crate) id: AttemptId,
    future: BoxFuture<'static, Ended>,
    cancelled: StopSignal,
    supervisor: Supervisor,
}

enum Supervisor {
    /// The partition's worker supervises an ordinary attempt, until this sends a successor.
    Worker(oneshot::Sender<SupervisedInstance>),
    /// An attempt that finishes in place is supervised separately, so that stopping the partition doesn't stop it.
    Own(SupervisedInstance, TaskTrackerToken),
}

impl Detachable {
    pub(crate) fn new(attempt: Attempt, partition: &Partition) -> Self {
        let id = attempt.id();
        let cancelled = attempt.cancelled.clone();
        if !attempt.turn.kind.policy.finishes_in_place {
            let (sender, successor) = oneshot::channel();
            let future = attempt.run(partition, partition.supervised.clone(), Some(successor)).boxed();
            return Self { id, future, cancelled, supervisor: Supervisor::Worker(sender) };
        }

        let supervised = part_for(partition, &attempt.effect);
        let counted = partition.records.kinds().per_node.in_place.enter();
        let stop_limit = attempt.turn.entity.supervision.stop_limit();
        let run = attempt.run(partition, supervised.clone(), None).boxed();
        let future = stopping_with_node(partition, supervised.clone(), stop_limit, run);
        Self { id, future, cancelled, supervisor: Supervisor::Own(supervised, counted) }
    }

    pub(super) const fn finishes_in_place(&self) -> bool {
        matches!(self.supervisor, Supervisor::Own(..))
    }

    /// Makes the attempt stop with its partition.
    pub(super) fn into_stopping(self) -> BoxFuture<'static, Ended> {
        if let Supervisor::Own(supervised, _) = &self.supervisor {
            supervised.request_stop();
        }
        self.future
    }

    /// Lets the attempt continue without its host. The effect's stored message must already be marked as detached.
    pub(super) fn detach(self, partition: &Partition, effect: &Effect) {
        let Self { id, mut future, cancelled, supervisor } = self;
        let in_place = &partition.records.kinds().per_node.in_place;
        let (supervised, counted) = match supervisor {
            Supervisor::Own(supervised, counted) => (supervised, counted),
            Supervisor::Worker(successor) => {
                let supervised = part_for(partition, effect);
                future = stopping_with_node(partition, supervised.clone(), Duration::ZERO, future);
                drop(successor.send(supervised.clone()));
                (supervised, in_place.enter())
            }
        };

        supervised.detach();
        let primary = Primary {
            router: partition.router.clone(),
            partition: partition.slot.fence().partition,
            attempt: id,
        };
        in_place.spawn(async move {
            primary.run_attempt(future, &supervised, &cancelled).await;
            drop(counted);
        });
    }
}

impl Future for Detachable {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        self.future.poll_unpin(cx)
    }
}

fn part_for(partition: &Partition, effect: &Effect) -> SupervisedInstance {
    let message = effect.sent_message();
    let part = Part::Task { name: message.name.into(), entity: Some(message.from.into()) };
    partition.supervised.watch_part(part, StopSignal::default())
}

/// Raises the attempt's stop signal when only `stop_limit` is left of the node's shutdown, and then drops the attempt.
fn stopping_with_node(
    partition: &Partition,
    supervised: SupervisedInstance,
    stop_limit: Duration,
    mut attempt: BoxFuture<'static, Ended>,
) -> BoxFuture<'static, Ended> {
    let per_node = Arc::clone(&partition.records.kinds().per_node);
    let stop = async move {
        let deadline = per_node.in_place.deadline().await;
        sleep(deadline.saturating_duration_since(Instant::now()).saturating_sub(stop_limit)).await;
        supervised.kill_at(deadline);
    };
    Box::pin(async move {
        tokio::select! {
            biased;
            ended = &mut attempt => ended,
            () = stop => attempt.await,
        }
    })
}

/// The primary of a detached attempt's partition, on whichever node it is.
struct Primary {
    router: Router,
    partition: PartitionId,
    attempt: AttemptId,
}

impl Primary {
    /// Runs the attempt for as long as its primary allows, and reports the outcome.
    async fn run_attempt(
        &self,
        attempt: BoxFuture<'_, Ended>,
        supervised: &SupervisedInstance,
        cancelled: &StopSignal,
    ) {
        tracing::debug!(id = ?self.attempt, partition = %self.partition, "attempt of an effect continues without its partition");
        let end = tokio::select! {
            biased;
            reason = self.follow(cancelled, Instant::now()) => {
                supervised.record_kill(reason);
                End::Dropped
            }
            ended = attempt => ended.end,
        };

        if timeout(SILENT_MAX, self.report(News::Ended(end))).await.is_err() {
            tracing::warn!(partition = %self.partition, "outcome of an effect not delivered, it may run again");
        }
    }

    /// Reports that the attempt runs, and passes a cancellation on. Returns the reason once it may no longer run.
    async fn follow(&self, cancelled: &StopSignal, mut confirmed_at: Instant) -> &'static str {
        loop {
            let (instruction, sent_at) = tokio::select! {
                biased;
                () = sleep_until(confirmed_at + CONFIRMED_FOR) => return "an effect did not reach its partition",
                () = self.wait_until_lost() => return "the node of an effect was lost",
                answered = self.report(News::Running { is_cancelled: cancelled.is_stopping() }) => answered,
            };

            confirmed_at = sent_at;
            match instruction {
                Instruction::Continue => {}
                Instruction::Cancel => cancelled.request(),
                Instruction::End => return "the attempt of an effect was replaced",
            }
        }
    }

    /// Completes when this node is no longer among the serving nodes. A node learns that it was declared lost before it
    /// gets another lease. The attempt is paused while there is no lease, so it never resumes.
    async fn wait_until_lost(&self) {
        let mut versions = self.router.versions();
        let is_serving = || self.router.routing_table().serving_nodes().contains(self.router.own_node());
        while is_serving() && versions.changed().await.is_ok() {}
    }

    /// Retries a report until the primary responds. Also returns when the successful report was sent.
    async fn report(&self, news: News) -> (Instruction, Instant) {
        // A primary rejects an empty report.
        let body = encode_reply(&AttemptReport { from: self.attempt, news }).unwrap_or_default();
        let options = CallOptions { within: REPORT_WITHIN, ..CallOptions::default() };
        loop {
            let sent_at = Instant::now();
            match self.router.call_partition(self.partition, REPORT, body.clone(), options).await {
                Ok(reply) => return (codec::decode_body(&reply).unwrap_or(Instruction::End), sent_at),
                // A node with an older version has taken over the partition, and runs the effect again.
                Err(CallError::Rejected(error)) => {
                    tracing::debug!(partition = %self.partition, %error, "report of an attempt rejected");
                    return (Instruction::End, sent_at);
                }
                Err(error) => {
                    tracing::debug!(partition = %self.partition, %error, "report of an attempt failed, retrying");
                }
            }
            sleep(PAUSE).await;
        }
    }
}
