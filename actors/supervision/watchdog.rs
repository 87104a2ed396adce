//! Finds the handlers that are stuck or block their thread, and logs when each problem begins and clears.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::supervision::{Case, Finding, ProblemReport, Trouble, UnhealthyKind};

use super::actor_tracker::ActorTracker;
use super::part::Part;
use super::supervised_instance::Instance;

/// A poll of this length counts as blocking its thread. A node whose threads are all blocked closes its sessions after
/// 10 s, and the report must be sent before that.
const BLOCKING_AFTER: Duration = Duration::from_secs(3);
/// Number of actors of one kind that one check logs.
const LINES_MAX: usize = 5;

/// Checks the actors of one node. It must run on a thread that the application cannot block.
pub struct Watchdog {
    actor_tracker: ActorTracker,
    /// The polls that ran at the last check, at most one for each thread.
    polls: Vec<SeenPoll>,
    last: Arc<ProblemReport>,
}

struct SeenPoll {
    instance: Arc<Instance>,
    number: u64,
    /// Counted in checks, so that a frozen process blames no handler.
    age: Duration,
}

impl Watchdog {
    /// Interval between two checks.
    pub const CHECK_EVERY: Duration = Duration::from_millis(500);

    /// Creates a watchdog that has seen nothing yet.
    pub fn new(actor_tracker: ActorTracker) -> Self {
        Self { actor_tracker, polls: Vec::new(), last: Arc::default() }
    }

    /// Returns the node's current problems, and logs what has changed.
    pub fn check(&mut self) -> Arc<ProblemReport> {
        let busy = self.actor_tracker.instances(Instance::is_busy);
        self.follow_polls(&busy);
        let now = self.actor_tracker.0.clock.now();
        let mut found = self.actor_tracker.0.ledger.lock().problems(now);
        found.extend(self.blocking().map(|case| (Trouble::Blocking, case)));
        found.extend(self.stuck(&busy).into_iter().map(|case| (Trouble::Stuck, case)));
        let findings: Vec<_> = found
            .iter()
            .map(|(problem, Case { actor, detail, age })| Finding {
                actor,
                trouble: *problem,
                detail,
                age: *age,
            })
            .collect();
        let report = Arc::new(self.actor_tracker.0.reported.report_with(now, &findings));
        log_changes(&self.last, &report);
        self.last = Arc::clone(&report);
        report
    }

    fn follow_polls(&mut self, busy: &[Arc<Instance>]) {
        let previous = std::mem::take(&mut self.polls);
        for instance in busy {
            let Some(number) = instance.polls.present() else { continue };
            let same = previous.iter().find(|it| Arc::ptr_eq(&it.instance, instance) && it.number == number);
            let age = same.map_or(Duration::ZERO, |it| it.age + Self::CHECK_EVERY);
            self.polls.push(SeenPoll { instance: Arc::clone(instance), number, age });
        }
    }

    fn blocking(&self) -> impl Iterator<Item = Case> {
        self.polls.iter().filter(|it| it.age >= BLOCKING_AFTER).map(|SeenPoll { instance, age, .. }| Case {
            actor: instance.name_of(instance.polls.entity().as_ref()),
            detail: self.actor_tracker.describe(instance.polls.activity()),
            age: *age,
        })
    }

    fn stuck(&self, busy: &[Arc<Instance>]) -> Vec<Case> {
        let now = Instant::now();
        let mut cases = Vec::new();
        // A task may wait for as long as its owner lives.
        for instance in
            busy.iter().filter(|it| it.link.as_ref().is_none_or(|link| matches!(link.part, Part::Linked(_))))
        {
            for (_, waiter) in &instance.waiting.lock().waiters {
                let age = waiter.age(now);
                if age >= waiter.stuck_limit {
                    let detail = self.actor_tracker.describe(waiter.activity);
                    cases.push(Case { actor: instance.name_of(waiter.entity.as_ref()), detail, age });
                }
            }
        }
        cases
    }
}

fn log_changes(before: &ProblemReport, after: &ProblemReport) {
    for kind in &after.kinds {
        let previous = before.kinds.iter().find(|it| it.has_subject_of(kind));
        // Don't log these two problems again, because the actors that they list keep changing.
        if previous.is_some() && matches!(kind.trouble, Trouble::KeepsFailing | Trouble::Overloaded) {
            continue;
        }
        let is_new = |case: &&Case| previous.is_none_or(|it| it.cases().all(|it| it.actor != case.actor));
        kind.cases().filter(is_new).take(LINES_MAX).for_each(|case| log_case(kind, case));
    }
    for ended in before.kinds.iter().filter(|kind| !after.kinds.iter().any(|it| it.has_subject_of(kind))) {
        let actor = &ended.oldest.actor;
        tracing::info!(role = %actor.role, kind = actor.kind, problem = ended.trouble.as_str(), "actors' problem cleared");
    }
}

fn log_case(
    UnhealthyKind { trouble: problem, actors, .. }: &UnhealthyKind,
    Case { actor, detail, age }: &Case,
) {
    let for_ms = age.as_millis() as u64;
    // Use a separate call site for each problem. The log is rate-limited by call site, and a flood of one problem must
    // not hide another.
    match problem {
        Trouble::Blocking => tracing::warn!(%actor, detail, for_ms, actors, "actor blocks its thread"),
        Trouble::Stuck => tracing::warn!(%actor, detail, for_ms, actors, "actor is stuck"),
        Trouble::DelaysMove => tracing::info!(%actor, detail, actors, "actor delays a rebalance"),
        Trouble::GivenUp | Trouble::LacksKind | Trouble::CrashesNode => {
            tracing::error!(%actor, detail, actors, "actor {problem}");
        }
        _ => tracing::warn!(%actor, detail, for_ms, actors, "actor {problem}"),
    }
}
