//! Decides what the log records about an effect: either its progress, or its completion.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tumen_actors::alarm::LEASE_CHECK_EVERY;
use tumen_actors::clock::random_u64;
use tumen_actors::supervision::{WorkOutcome, WorkRun, catch_panic};
use tumen_core::UnixMillis;
use tumen_core::encoding::Encoding;
use tumen_core::entities::effects::{EffectPolicy, EffectProgress, PREFIX, id_of};
use tumen_core::entities::messages::RESULT_SUFFIX;
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves, Number};
use tumen_core::entities::projections::{Delivered, is_projection, short_name};
use tumen_core::partitions::failure::with_details;
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::Work;

use super::attempt::End;
use crate::decisions::ledger::Effect;
use crate::messages::retries::{self, RETRY_REJECTED_FOR};
use crate::messages::store::{MOVED_AT_ONCE, MOVED_LEN, MessageStore};
use crate::partition::Partition;
use crate::projections::cursors;
use crate::scope::outgoing::after;
use crate::{EffectError, EffectKind};

/// One log entry about an effect.
pub(crate) struct Step {
    number: Number,
    plan: Plan,
    /// When the effect's retry delay is over. `None` if the effect has completed.
    resume_at: Option<UnixMillis>,
}

/// The changes that a step will make. While a step waits to be logged, handlers may change a projection's cursor, so
/// changes to cursors are computed only when they are logged.
enum Plan {
    Moves(Box<Moves>),
    /// A projection has taken a batch.
    Advance(Delivered),
    /// This program doesn't have the projection.
    Abandon,
}

impl Step {
    pub(super) fn removing(number: Number) -> Self {
        Self::ending(number, Moves { removed: [(MessageLocation::Inbox, number)].into(), ..Moves::default() })
    }

    fn ending(number: Number, moves: Moves) -> Self {
        Self { number, plan: Plan::Moves(Box::new(moves)), resume_at: None }
    }

    fn pausing(effect: &Effect, progress: &EffectProgress, until: UnixMillis) -> Self {
        let progress = EffectProgress { detached_on: None, ..progress.clone() };
        Self { resume_at: Some(until), ..Self::ending(effect.number, rewriting(effect, &progress)) }
    }
}

/// Logs the first of these steps and removes it, or returns `false`. Consecutive successes of projections share one
/// entry.
pub(super) fn log_first(
    steps: &mut VecDeque<Step>,
    partition: &Partition,
    messages: &mut MessageStore,
) -> bool {
    let Some(first) = steps.front() else { return true };
    let mut count = 1;
    let logged = match &first.plan {
        Plan::Moves(moves) => {
            let mut moves = (**moves).clone();
            cursors::refresh(messages, &mut moves);
            messages.log_moves(partition, moves, PREFIX)
        }
        Plan::Advance(_) => {
            let moves;
            (moves, count) = advancing_together(steps, partition, messages);
            messages.log_moves(partition, moves, PREFIX)
        }
        Plan::Abandon => {
            let effect = messages.shared.effects().get(first.number).cloned();
            cursors::log_abandoned(partition, messages, effect.as_slice())
        }
    };
    if logged.is_err() {
        return false;
    }

    for step in steps.drain(..count) {
        if let Some(until) = step.resume_at {
            messages.shared.effects().pause(step.number, until);
        }
    }
    true
}

/// Returns the moves of the first steps that advance cursors, and the number of these steps.
fn advancing_together(
    steps: &VecDeque<Step>,
    partition: &Partition,
    messages: &MessageStore,
) -> (Moves, usize) {
    let mut all = Moves::default();
    let mut count = 0;
    let mut len = 0;
    for step in steps.iter().take(MOVED_AT_ONCE) {
        let Plan::Advance(delivered) = step.plan else { break };
        let effect = messages.shared.effects().get(step.number).cloned();
        let moves = effect.map(|effect| cursors::advancing(partition, messages, &effect, delivered));
        let moves = moves.unwrap_or_default();
        len += moves.growth();
        if len > MOVED_LEN && count > 0 {
            break;
        }

        all.removed.extend(moves.removed);
        all.rewritten.extend(moves.rewritten);
        all.marks.position = all.marks.position.max(moves.marks.position);
        count += 1;
    }
    (all, count)
}

fn rewriting(effect: &Effect, progress: &EffectProgress) -> Moves {
    let message = DurableMessage { cause: &progress.encode(), ..effect.sent_message() }.encode();
    Moves { rewritten: vec![(MessageLocation::Inbox, effect.number, message)], ..Moves::default() }
}

/// Counts an attempt before it runs. The retry delay that is stored here applies if no outcome is ever logged.
pub(super) fn of_beginning(partition: &Partition, kind: &EffectKind, effect: &Effect) -> Moves {
    let attempts = effect.progress.attempts + 1;
    let delay = kind.policy.pause(attempts, Duration::ZERO, None, random_u64()).unwrap_or_default();
    let not_before = after(partition.unix(), delay);
    rewriting(effect, &EffectProgress { attempts, not_before, ..effect.progress.clone() })
}

/// Undoes the count for an attempt that has not run.
pub(super) fn of_false_start(partition: &Partition, before: &Effect) -> Step {
    Step::pausing(before, &before.progress, after(partition.unix(), LEASE_CHECK_EVERY))
}

/// Tells later primaries that the attempt continues.
pub(super) fn of_detachment(partition: &Partition, effect: &Effect) -> Moves {
    let detached_on = Some(partition.router.own_node().to_string());
    rewriting(effect, &EffectProgress { detached_on, ..effect.progress.clone() })
}

pub(super) fn of_interruption(effect: &Effect) -> Step {
    Step::pausing(effect, &effect.progress, effect.progress.not_before)
}

/// Returns the step for a finished attempt. `kind` is `None` if the attempt was detached, and only the program on its
/// node has the kind.
pub(super) fn of_attempt(
    partition: &Partition,
    messages: &MessageStore,
    kind: Option<&EffectKind>,
    before: &Effect,
    end: End,
) -> Option<Step> {
    let mut effect = messages.shared.effects().get(before.number)?.clone();
    // The first attempt of a projection is counted only now, and only if it has not succeeded.
    if is_projection(effect.sent_message().name) {
        effect.progress.attempts = effect.progress.attempts.max(1);
    }

    record_work(partition, &effect, &end);
    let (result, next_pause, details) = match end {
        End::FalseStart => return Some(of_false_start(partition, before)),
        End::Dropped => return Some(of_interruption(&effect)),
        End::Delivered(delivered) => {
            messages.shared.effects().handle_attempt(effect.number, false);
            let resume_at = Some(UnixMillis(0));
            return Some(Step { number: effect.number, plan: Plan::Advance(delivered), resume_at });
        }
        End::Returned { result: Err(EffectError::Denied(reason)), .. } => {
            return Some(of_rejection(partition, messages, before, reason));
        }
        End::Returned { result, next_pause, details } => (result, next_pause, details),
    };

    messages.shared.effects().handle_attempt(effect.number, matches!(result, Err(EffectError::Failed(_))));
    Some(match (result, kind) {
        (Ok(response), _) => answering(partition, &effect, response.as_ref()),
        (Err(_), None) => of_interruption(&effect),
        (Err(EffectError::Failed(error)), Some(kind)) => {
            of_failure(partition, messages, kind, &effect, &error, details.as_deref(), next_pause)
        }
        // A rejection describes only this attempt, and an earlier attempt may have acted (O18).
        (Err(EffectError::Rejected(reason)), Some(kind)) if before.progress.may_have_run() => {
            giving_up(partition, messages, kind, &effect, &EffectError::RejectedInDoubt(reason), None)
        }
        (Err(error), Some(kind)) => giving_up(partition, messages, kind, &effect, &error, None),
    })
}

fn record_work(partition: &Partition, effect: &Effect, end: &End) {
    let outcome = match end {
        End::Delivered(_) | End::Returned { result: Ok(_), .. } => WorkOutcome::Succeeded,
        End::FalseStart | End::Dropped => return,
        End::Returned { .. } if effect.is_cancelled() => return,
        End::Returned { result: Err(EffectError::Rejected(reason)), .. } => {
            WorkOutcome::Rejected(reason.clone())
        }
        End::Returned { result: Err(error), details, .. } => {
            WorkOutcome::Failed(with_details(&error.to_string(), details.as_deref()))
        }
    };

    let DurableMessage { from: entity, name, .. } = effect.sent_message();
    let run = if is_projection(name) {
        WorkRun::of_entity(Work::Projection, entity, short_name(name))
    } else {
        WorkRun::of_entity(Work::Effect, entity, name)
    };
    partition.supervised.record_work(run, &outcome);
}

fn of_failure(
    partition: &Partition,
    messages: &MessageStore,
    kind: &EffectKind,
    effect: &Effect,
    text: &str,
    details: Option<&str>,
    named_pause: Option<Duration>,
) -> Step {
    let now = partition.unix();
    let since = effect.progress.failing_since.unwrap_or(now);
    let attempts = effect.progress.attempts;
    let DurableMessage { from: entity, name, .. } = effect.sent_message();
    let error = with_details(text, details);
    let Some(delay) = kind.policy.pause(attempts, between(since, now), named_pause, random_u64()) else {
        tracing::warn!(?entity, effect = name, attempts, error, "effect failed, no further attempt follows");
        let reason = format!("the effect {name} was given up after attempt {attempts}: {text}");
        return giving_up(partition, messages, kind, effect, &EffectError::Fatal(reason), details);
    };

    tracing::warn!(?entity, effect = name, attempts, error, "effect failed, it runs again later");
    let not_before = after(now, delay);
    Step::pausing(
        effect,
        &EffectProgress { failing_since: Some(since), not_before, error, ..effect.progress.clone() },
        not_before,
    )
}

/// Returns the step for an effect with no attempts left, because its last attempt was interrupted or a deploy has
/// lowered the limit.
pub(super) fn of_exhaustion(
    partition: &Partition,
    messages: &MessageStore,
    kind: &EffectKind,
    effect: &Effect,
) -> Step {
    let attempts = effect.progress.attempts;
    let reason =
        format!("the effect {} was given up after attempt {attempts}, which may have acted", kind.name);
    giving_up(partition, messages, kind, effect, &EffectError::Fatal(reason), None)
}

pub(super) fn of_cancellation(
    partition: &Partition,
    messages: &MessageStore,
    kind: Option<&EffectKind>,
    effect: &Effect,
) -> Step {
    if effect.drops_result {
        return Step::removing(effect.number);
    }
    let Some(kind) = kind else { return of_unknown_kind(partition, messages, effect) };

    let error = if effect.progress.may_have_run() {
        EffectError::Fatal(format!("the effect {} was cancelled, but an attempt may have acted", kind.name))
    } else {
        EffectError::Rejected(format!("the effect {} was cancelled before its first attempt", kind.name))
    };
    giving_up(partition, messages, kind, effect, &error, None)
}

pub(super) fn of_unknown_kind(partition: &Partition, messages: &MessageStore, effect: &Effect) -> Step {
    let name = effect.sent_message().name;
    if is_projection(name) {
        return Step { number: effect.number, plan: Plan::Abandon, resume_at: None };
    }
    let reason =
        format!("this program has no effect {name}; deploy one that has it, with #[was] if it was renamed");
    of_rejection(partition, messages, effect, reason)
}

/// Returns the step for an effect that this program can't run. Like a message of an unknown type, it waits for a
/// deploy. The wait doesn't count as an attempt.
fn of_rejection(partition: &Partition, messages: &MessageStore, effect: &Effect, error: String) -> Step {
    let now = partition.unix();
    let waited = between(messages.shared.effects().handle_rejected(now, effect.number), now);
    if waited >= RETRY_REJECTED_FOR {
        return burying(partition, effect, error);
    }

    let DurableMessage { from: entity, name, .. } = effect.sent_message();
    tracing::warn!(?entity, effect = name, error, "effect cannot run, it waits for a deploy");
    // This delay is not stored, because the next primary may already run the new version.
    let pause = waited.clamp(EffectPolicy::DEFAULT.first_pause, EffectPolicy::DEFAULT.longest_pause);
    Step::pausing(effect, &EffectProgress { error, ..effect.progress.clone() }, after(now, pause))
}

fn giving_up(
    partition: &Partition,
    messages: &MessageStore,
    kind: &EffectKind,
    effect: &Effect,
    error: &EffectError,
    details: Option<&str>,
) -> Step {
    let response = match catch_panic(|| kind.code.abandon(effect.sent_message(), error)) {
        Ok(Ok(response)) => response,
        Ok(Err(reason)) => return of_rejection(partition, messages, effect, reason.to_string()),
        Err(panic) => return of_rejection(partition, messages, effect, format!("it panicked: {panic}")),
    };

    if !effect.is_cancelled() {
        kind.failures.fetch_add(1, Ordering::Relaxed);
        if response.is_none() {
            return burying(partition, effect, with_details(&error.to_string(), details));
        }
    }
    answering(partition, effect, response.as_ref())
}

/// Replaces the effect with its result in one entry. With two entries, a failover could leave no result, or two (O14).
fn answering(partition: &Partition, effect: &Effect, response: Option<&Bytes>) -> Step {
    let mut moves = Moves { removed: [(MessageLocation::Inbox, effect.number)].into(), ..Moves::default() };
    if !effect.drops_result
        && let Some(body) = response
    {
        let durable_message = effect.sent_message();
        let name = &format!("{}{RESULT_SUFFIX}", durable_message.name);
        let message = MessageId::of(name).in_encoding(Encoding::Named);
        // The result has no sender, so it becomes a dead letter if the entity rejects it.
        let id = id_of(durable_message.to);
        let result = DurableMessage {
            to: durable_message.from,
            from: "",
            message,
            name,
            since: partition.unix(),
            body,
            id,
            ..durable_message
        };
        moves.added.push((MessageLocation::Inbox, result.encode()));
    }
    Step::ending(effect.number, moves)
}

/// Turns the effect into a dead letter. If there is no capacity for one, it remains a failing effect. So does a
/// projection, whose later changes would otherwise be lost.
fn burying(partition: &Partition, effect: &Effect, error: String) -> Step {
    if !is_projection(effect.sent_message().name)
        && let Some(moves) = retries::burying(partition, effect.number, &effect.sent_message(), &error)
    {
        return Step::ending(effect.number, moves);
    }
    let now = partition.unix();
    let failing_since = effect.progress.failing_since.or(Some(now));
    let until = after(now, EffectPolicy::DEFAULT.longest_pause);
    Step::pausing(effect, &EffectProgress { failing_since, error, ..effect.progress.clone() }, until)
}

const fn between(earlier: UnixMillis, later: UnixMillis) -> Duration {
    Duration::from_millis(later.0.saturating_sub(earlier.0))
}
