//! The log lines that show how a schedule was understood. Their number is limited, because a million actors may set one.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::Value;

/// Log target of these lines. The filter for repeated failures passes them, so that each warning names its schedule.
pub(crate) const TARGET: &str = "tumen::schedules";
/// Number of runs that a line shows.
pub(crate) const RUNS_SHOWN: usize = 3;
/// Time after which the quotas begin again.
const WINDOW: Duration = Duration::from_secs(600);

/// What the author of a cron expression should know about it.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "cron"), expect(dead_code, reason = "only cron expressions have remarks"))]
pub(crate) enum Remark {
    /// This rule gives it other days than the plain reading of older nodes.
    Changed(&'static str),
    /// It is rejected, unless a schedule is stored with it already.
    Rejected(String),
}

/// A node's lines about schedules. Those beyond a quota have the level `debug`.
pub(crate) struct ScheduleLog {
    #[cfg_attr(not(feature = "entities"), expect(dead_code, reason = "only entities use it"))]
    entities: Quota,
    children: Quota,
    warnings: Quota,
}

/// A schedule or cron timer of a child.
pub(crate) struct ChildSchedule<'a> {
    pub(crate) child: &'a str,
    pub(crate) schedule: &'a str,
    pub(crate) times: &'a str,
    pub(crate) remark: Option<&'a Remark>,
}

impl ScheduleLog {
    pub(crate) fn new() -> Self {
        Self { entities: Quota::new(3, 32), children: Quota::new(32, 256), warnings: Quota::new(32, 256) }
    }

    /// An entity has set a schedule that first runs after `delay`. `period` is zero if it has none.
    #[cfg(feature = "entities")]
    pub(crate) fn entity_has_set(
        &self,
        kind: &str,
        key: &str,
        schedule: &str,
        delay: Duration,
        period: Duration,
    ) {
        let next = || {
            let count = if period.is_zero() { 1 } else { RUNS_SHOWN };
            let waits =
                (0..).take(count).map(|nth| show_wait(delay.saturating_add(period.saturating_mul(nth))));
            waits.collect::<Vec<_>>().join(", ")
        };
        if self.entities.admit((kind, schedule)) {
            tracing::info!(target: TARGET, kind, key, schedule, next = next(), "schedule set");
        } else {
            tracing::debug!(target: TARGET, kind, key, schedule, next = next(), "schedule set");
        }
    }

    /// A child has set new times. `next` shows their next runs.
    pub(crate) fn child_has_set(&self, set: &ChildSchedule<'_>, next: &dyn Fn() -> String) {
        let ChildSchedule { child: name, schedule, times, remark } = *set;
        let rule = match remark {
            Some(Remark::Changed(rule)) => Some(*rule),
            _ => None,
        };
        if !self.children.admit(times) {
            tracing::debug!(target: TARGET, name, schedule, times, rule, next = next(), "schedule set");
            return;
        }

        let next = next();
        if next.is_empty() {
            tracing::warn!(target: TARGET, name, schedule, times, "schedule will not run, all its dates have passed");
        } else {
            tracing::info!(target: TARGET, name, schedule, times, rule, next, "schedule set");
        }
    }

    /// Warns of an expression that needs a look. `was_stored_plain`: an older node has stored the same one.
    pub(crate) fn warn_of_remark(&self, set: &ChildSchedule<'_>, was_stored_plain: bool) {
        let ChildSchedule { child: name, schedule, times, remark } = *set;
        let (event, reason) = match remark {
            Some(Remark::Changed(rule)) if was_stored_plain => {
                ("stored schedule runs on other days than before tumen 0.1.8", *rule)
            }
            Some(Remark::Rejected(reason)) => {
                ("stored schedule keeps its times, but a new one like it is refused", reason.as_str())
            }
            Some(Remark::Changed(_)) | None => return,
        };
        if self.warnings.admit(times) {
            tracing::warn!(target: TARGET, name, schedule, times, why = reason, "{event}");
        } else {
            tracing::debug!(target: TARGET, name, schedule, times, why = reason, "{event}");
        }
    }
}

/// Shows the time until a run. From a minute on, it leaves out the milliseconds.
pub(crate) fn show_wait(wait: Duration) -> String {
    let wait = if wait.as_secs() < 60 { wait } else { Duration::from_secs(wait.as_secs()) };
    format!("in {}", wait.show())
}

/// The number of lines within one [`WINDOW`].
struct Quota {
    alike_max: u32,
    total_max: u32,
    used: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    since: Option<Instant>,
    total: u32,
    /// By the hash of what the lines have in common.
    alike: HashMap<u64, u32>,
}

impl Quota {
    fn new(alike_max: u32, total_max: u32) -> Self {
        Self { alike_max, total_max, used: Mutex::default() }
    }

    /// Counts a line, if the limit allows it.
    fn admit(&self, common: impl Hash) -> bool {
        let mut hasher = DefaultHasher::new();
        common.hash(&mut hasher);
        let now = Instant::now();

        let used = &mut *self.used.lock();
        if used.since.is_none_or(|since| now - since >= WINDOW) {
            *used = Used { since: Some(now), ..Used::default() };
        }
        if used.total == self.total_max {
            return false;
        }
        let alike = used.alike.entry(hasher.finish()).or_default();
        if *alike == self.alike_max {
            return false;
        }

        *alike += 1;
        used.total += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_uses_only_its_own_share_of_the_lines() {
        let quota = Quota::new(3, 32);
        assert_eq!((0..1000).filter(|_| quota.admit("daily")).count(), 3);
        assert_eq!((0..1000).filter(|order| quota.admit(order)).count(), 29);
        assert_eq!(quota.used.lock().alike.len(), 30);

        tokio::time::advance(WINDOW).await;
        assert!(quota.admit("daily"));
    }
}
