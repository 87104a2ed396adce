//! The promises that each step keeps, one function for each.

use super::application::{DRAFT, WINDOW};
use super::model::{Events, Jump, Values};
use super::plan::{Loss, Service, Terms};
use super::rest::within;
use super::{Life, Platform};

/// An error says what is wrong.
pub(super) type Verdict = Result<(), String>;

/// One step, once the cluster has come to rest.
pub(super) struct Outcome {
    pub(super) platform: Platform,
    pub(super) terms: Terms,
    /// True if the arbiter's database has returned to a dump.
    pub(super) is_store_restored: bool,
    pub(super) events: Events,
    pub(super) saved_before: Values,
    /// The last loss in the arbiter's record before the step.
    pub(super) previous_loss: Option<String>,
}

impl Life {
    pub(super) async fn check_promises(&self, outcome: &Outcome) -> Verdict {
        outcome.nothing_runs_twice()?;
        outcome.saved_state_stays()?;
        outcome.schedules_stay()?;
        outcome.no_message_fails()?;
        outcome.no_actor_is_away_for_long()?;
        within(WINDOW, async || self.health_names_losses(outcome)).await?;
        self.streams_complete().await?;

        // The next drop needs a report of its own.
        if outcome.terms.loss == Loss::Draft {
            self.cluster.any_node().admin().dismiss_dropped_states().await.unwrap();
        }
        Ok(())
    }

    fn health_names_losses(&self, outcome: &Outcome) -> Verdict {
        let Some(jump) = outcome.events.jumps.first() else { return Ok(()) };
        let health = self.health();
        let has_reason = |text: &str| health.iter().any(|reason| reason.contains(text));
        let is_named = match (outcome.terms.loss, self.platform) {
            (Loss::Draft, _) => has_reason("actor_state_dropped") && has_reason(DRAFT),
            (_, Platform::Disks) => has_reason("writes_maybe_lost"),
            // The notice of an earlier loss doesn't count.
            (_, Platform::Pods) => {
                has_reason("arbiter_takeover") && self.last_loss() != outcome.previous_loss
            }
        };
        if is_named { Ok(()) } else { Err(format!("health doesn't name {jump:?}: {health:?}")) }
    }

    pub(super) fn health(&self) -> Vec<String> {
        let health = self.cluster.any_node().health();
        health.reasons.iter().map(|reason| format!("{}: {reason}", reason.code())).collect()
    }

    pub(super) fn last_loss(&self) -> Option<String> {
        if self.platform == Platform::Disks {
            return None;
        }
        let record = self.cluster.arbiter().record()?;
        record.split(' ').find(|field| field.starts_with("loss_time=")).map(str::to_owned)
    }
}

impl Outcome {
    fn nothing_runs_twice(&self) -> Verdict {
        expect_none("something ran twice", &self.events.doubles)?;
        if self.terms.loss == Loss::LastChanges {
            return Ok(());
        }
        expect_none("something ran twice", &self.events.repeats)
    }

    fn saved_state_stays(&self) -> Verdict {
        expect_none("saved state changed", self.events.jumps.iter().filter(|jump| !self.allows(jump)))
    }

    fn allows(&self, jump: &Jump) -> bool {
        let is_in_memory =
            self.platform == Platform::Pods && ["account", "ledger"].contains(&jump.id.as_str());
        let before = self.saved_before.get(&jump.id).copied().unwrap_or_default();
        match self.terms.loss {
            Loss::Nothing => false,
            Loss::Draft => jump.id == DRAFT && jump.found == 0,
            Loss::Memory => is_in_memory,
            // The arbiter's copy has every acknowledged save. One that failed may be seen, and then be lost.
            Loss::LastChanges if self.platform == Platform::Pods && !self.is_store_restored => {
                is_in_memory || (jump.acknowledged.max(before)..jump.stored).contains(&jump.found)
            }
            Loss::LastChanges => is_in_memory || (before..jump.stored).contains(&jump.found),
        }
    }

    fn schedules_stay(&self) -> Verdict {
        expect_none("schedules lost their progress", &self.events.new_schedules)
    }

    fn no_actor_is_away_for_long(&self) -> Verdict {
        if self.terms.service != Service::Full {
            return Ok(());
        }
        expect_none("actors were away", &self.events.absences.too_long)
    }

    fn no_message_fails(&self) -> Verdict {
        if self.terms.service == Service::Interrupted {
            return Ok(());
        }
        expect_none("calls failed", &self.events.failed_calls)?;
        expect_none("casts are missing", &self.events.open_casts)
    }
}

fn expect_none<T: std::fmt::Debug>(what: &str, cases: impl IntoIterator<Item = T>) -> Verdict {
    let first: Vec<T> = cases.into_iter().take(6).collect();
    if first.is_empty() { Ok(()) } else { Err(format!("{what}: {first:?}")) }
}
