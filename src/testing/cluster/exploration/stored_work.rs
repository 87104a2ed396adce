//! The wait for sent messages, effects and projections after the end of the faults.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::entities::effects::is_effect;

use super::cluster::ExploredCluster;
use super::saboteur::CLOCK_LEAD_MAX_MS;
use crate::admin::{MessageBacklog, PendingEffect, UndeliveredMessage};
use crate::error::Result;
use crate::testing::cluster::CHECK_EVERY;

/// Longest interval at which the wait checks again.
const ASK_EVERY_MAX: Duration = Duration::from_secs(30);
/// Time that stored work has after the faults. It exceeds the longest default pause between two attempts.
const STORED_WORK_WITHIN: Duration = Duration::from_secs(600);
/// An entity that has begun so many effects of one kind since the end of the faults is taken to continue forever.
const ENDLESS_FROM: u32 = 1000;
/// Number of messages or effects that a failure lists.
const LISTED_MAX: usize = 5;

impl ExploredCluster {
    pub(super) async fn wait_for_stored_work(&self) {
        let begun = Instant::now();
        let mut pause = CHECK_EVERY;
        let mut was_done = false;
        while begun.elapsed() < STORED_WORK_WITHIN {
            // Partitions answer at slightly different moments, so one count can miss a message in flight.
            let is_done = self.has_only_endless_work(begun).await.unwrap_or(false);
            if is_done && was_done {
                return;
            }

            was_done = is_done;
            pause = if is_done { CHECK_EVERY } else { ASK_EVERY_MAX.min(2 * pause) };
            self.skip(pause).await;
        }

        let effects = self.pending_effects().await.unwrap_or_default();
        let backlog = self.any_node().admin().message_backlog().await;
        // The work may have begun on a node whose clock is ahead.
        let later_work_age = begun.elapsed() - Duration::from_millis(CLOCK_LEAD_MAX_MS);
        let has_only_later_work =
            backlog.as_ref().is_ok_and(|backlog| self.is_all_newer(backlog, &effects, later_work_age));
        if has_only_later_work {
            self.endless_effects
                .lock()
                .extend(effects.into_iter().map(|effect| (effect.entity, effect.name)));
            return;
        }

        if !self.allows_dead_letters {
            let failing = self.any_node().admin().failing_messages("", LISTED_MAX).await;
            panic!(
                "{} messages, effects or projections are unfinished {STORED_WORK_WITHIN:?} after the end of the faults\n{}{}If \
                 that is intended, use `allow_dead_letters`.",
                backlog.map_or("some".to_owned(), |backlog| backlog.waiting.to_string()),
                describe_all(failing, "still fails"),
                describe_effects(effects)
            );
        }
    }

    pub(super) async fn assert_no_dead_letters(&self) {
        if self.allows_dead_letters {
            return;
        }

        let dead =
            describe_all(self.any_node().admin().dead_letters("", LISTED_MAX).await, "is a dead letter");
        assert!(dead.is_empty(), "{dead}If that is intended, use `allow_dead_letters`.");
    }

    async fn has_only_endless_work(&self, since: Instant) -> Result<bool> {
        let backlog = self.any_node().admin().message_backlog().await?;
        if backlog.waiting == 0 {
            return Ok(true);
        }

        // An endless effect that began before this wait must finish too, because the test may expect its result.
        let effects = self.pending_effects().await?;
        if !self.is_all_newer(&backlog, &effects, since.elapsed()) {
            return Ok(false);
        }

        let is_endless = |effect: &&PendingEffect| {
            self.saboteur.calm_effects(&effect.entity, &effect.name) >= ENDLESS_FROM
                || self.endless_effects.lock().contains(&(effect.entity.clone(), effect.name.clone()))
        };
        let endless = effects.iter().filter(is_endless).count();
        Ok(backlog.waiting <= endless as u64)
    }

    /// Returns whether all unfinished work is younger than `age`, and none of it fails.
    fn is_all_newer(&self, backlog: &MessageBacklog, effects: &[PendingEffect], age: Duration) -> bool {
        // The backlog's own age leaves out the effects that are running.
        let now = self.any_node().runtime().lease_guard().clock().unix().0;
        let effect_ages = effects.iter().map(|effect| now.saturating_sub(effect.since_unix_ms));
        backlog.failing == 0 && Duration::from_millis(effect_ages.fold(backlog.oldest_ms, u64::max)) < age
    }

    async fn pending_effects(&self) -> Result<Vec<PendingEffect>> {
        self.any_node().message_client().list_effects(None, "", usize::MAX).await
    }
}

/// Returns one line for each of the oldest effects that have not failed.
fn describe_effects(mut effects: Vec<PendingEffect>) -> String {
    effects.retain(|effect| effect.error.is_none());
    effects.sort_by_key(|effect| effect.since_unix_ms);
    let describe = |PendingEffect { name, entity, is_running, .. }| {
        format!("{name} of {entity} {}\n", if is_running { "is still running" } else { "is still waiting" })
    };
    effects.into_iter().take(LISTED_MAX).map(describe).collect()
}

/// Returns one line for each message.
fn describe_all(messages: Result<Vec<UndeliveredMessage>>, fate: &str) -> String {
    let messages =
        messages.unwrap_or_else(|reason| panic!("the undelivered messages can't be listed: {reason}"));
    let describe = |UndeliveredMessage { name, to, from, error, returned, .. }| match returned {
        Some(reason) => {
            let from = from.unwrap_or_default();
            format!(
                "{name} from {to} {fate}: {from} has rejected it ({reason}), and its return has failed: {error}\n"
            )
        }
        None if is_effect(&to) => format!("{name} of {} {fate}: {error}\n", from.unwrap_or_default()),
        None => format!("{name} to {to} {fate}: {error}\n"),
    };
    messages.into_iter().map(describe).collect()
}
