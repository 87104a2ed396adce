//! What has happened to the actors of each kind: totals for the metrics, and recent failures for health.

use std::time::Duration;

use tumen_core::supervision::{ActorName, Case, Role, Streak, Trouble, shortened};
use tumen_core::{MonotonicTime, SortedMap};

/// Number of kinds per role that are counted separately. Further kinds share the kind [`OTHER_KINDS`].
const KINDS_MAX: usize = 1024;
const OTHER_KINDS: &str = "(other)";
/// Number of overloaded actors per kind that are tracked separately.
const OVERLOADED_MAX: usize = 1024;
/// Each count of each kind may cause [`LINES_MAX`] lines of the log within this time.
const LINES_WINDOW: Duration = Duration::from_secs(10);
const LINES_MAX: u32 = 20;

/// An event that the metrics count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Count {
    /// An actor was restarted.
    Restart,
    /// A start failed.
    FailedStart,
    /// An actor exceeded its limit of restarts.
    PermanentFailure,
    /// An accepted cast was not handled, for this reason.
    DroppedCast(&'static str),
    /// A handler or hook panicked.
    Panic,
    /// A handler or hook exceeded its time limit.
    Timeout,
    /// A handler or hook was aborted because its actor had to stop.
    Kill,
    /// A handler, hook, task or effect was dropped because its node had no lease.
    LeaseDrop,
    /// The bytes of a child's `on_handover` did not reach its next instance.
    LostHandover,
    /// A long-lived task returned while its owner kept running.
    TaskReturn,
}

/// The total of one event for one kind, since the node's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindCount {
    /// Role of the kind.
    pub role: Role,
    /// The kind.
    pub kind: String,
    /// The event.
    pub count: Count,
    /// Number of such events.
    pub total: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    kinds: SortedMap<Role, SortedMap<String, KindRecord>>,
}

#[derive(Default)]
struct KindRecord {
    totals: SortedMap<Count, Total>,
    failures: SortedMap<Trouble, Failures>,
    /// By the name of the actor.
    overloads: SortedMap<String, Streak>,
}

struct Total {
    events: u64,
    window_start: MonotonicTime,
    lines: u32,
}

struct Failures {
    streak: Streak,
    last_name: String,
    last_error: String,
}

impl Ledger {
    /// Adds events. Returns whether they may be logged.
    pub(super) fn count(&mut self, now: MonotonicTime, actor: &ActorName, count: Count, events: u64) -> bool {
        let total = self.record(actor).totals.entry(count).or_insert(Total {
            events: 0,
            window_start: now,
            lines: 0,
        });
        total.events += events;
        if now.since(total.window_start) >= LINES_WINDOW {
            total.window_start = now;
            total.lines = 0;
        }
        total.lines = total.lines.saturating_add(1);
        total.lines <= LINES_MAX
    }

    /// Adds a failure, which is reported as the problem `trouble` if it recurs.
    pub(super) fn add_failure(
        &mut self,
        now: MonotonicTime,
        actor: &ActorName,
        problem: Trouble,
        error: &str,
    ) {
        let first =
            || Failures { streak: Streak::new(now), last_name: String::new(), last_error: String::new() };
        let record = self.record(actor);
        if problem == Trouble::Overloaded {
            record.add_overload(now, &actor.name);
        }

        let all = &mut record.failures;
        if let Some(previous) = all.get_mut(&problem) {
            previous.streak.handle_failure(now);
        }
        let failures = all.entry(problem).or_insert_with(first);
        failures.last_name.clone_from(&actor.name);
        // An overloaded actor comes here for each message, always with the same text.
        if failures.last_error != error {
            failures.last_error = shortened(error);
        }
    }

    fn record(&mut self, actor: &ActorName) -> &mut KindRecord {
        let kinds = self.kinds.entry(actor.role).or_default();
        if kinds.contains_key(&actor.kind) {
            return kinds.get_mut(&actor.kind).expect("it was just found");
        }
        let kind = if kinds.len() < KINDS_MAX { &actor.kind } else { OTHER_KINDS };
        kinds.entry(kind.to_owned()).or_default()
    }

    pub(super) fn counts(&self) -> Vec<KindCount> {
        let mut counts = Vec::new();
        for (&role, kinds) in &self.kinds {
            for (kind, record) in kinds {
                for (&count, total) in &record.totals {
                    counts.push(KindCount { role, kind: kind.clone(), count, total: total.events });
                }
            }
        }
        counts
    }

    /// Returns the actors that are repeatedly overloaded. Other kinds with recurring failures are listed with the actor
    /// that failed last.
    pub(super) fn problems(&mut self, now: MonotonicTime) -> Vec<(Trouble, Case)> {
        let mut found = Vec::new();
        for (&role, kinds) in &mut self.kinds {
            for (kind, record) in kinds {
                record.overloads.retain(|_, streak| !streak.is_calm(now));
                for (&problem, Failures { streak, last_name, last_error }) in &record.failures {
                    let Some(age) = streak.unhealthy_for(now) else { continue };
                    let mut actors =
                        if problem == Trouble::Overloaded { record.overloaded(now) } else { Vec::new() };
                    if actors.is_empty() {
                        actors.push((last_name, age));
                    }

                    for (name, age) in actors {
                        let detail = format!("{last_error} ({} failures of its kind)", streak.failures());
                        found.push((problem, Case { actor: ActorName::new(role, kind, name), detail, age }));
                    }
                }
            }
        }
        found
    }
}

impl KindRecord {
    fn add_overload(&mut self, now: MonotonicTime, name: &str) {
        if let Some(streak) = self.overloads.get_mut(name) {
            streak.handle_failure(now);
        } else if self.overloads.len() < OVERLOADED_MAX {
            self.overloads.insert(name.to_owned(), Streak::new(now));
        }
    }

    /// The names of the overloaded actors, each with how long it has been overloaded.
    fn overloaded(&self, now: MonotonicTime) -> Vec<(&String, Duration)> {
        self.overloads.iter().filter_map(|(name, streak)| Some((name, streak.unhealthy_for(now)?))).collect()
    }
}
