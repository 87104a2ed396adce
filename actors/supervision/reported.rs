//! Problems that an actor's supervisor reports. Each report lasts as long as a guard value, so none outlives its
//! supervisor.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::supervision::{ActorName, Finding, ProblemReport, Trouble, shortened};
use tumen_core::{MonotonicTime, SortedMap};

type StartNow = Arc<dyn Fn() + Send + Sync>;

/// The reported problems of a node. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ReportedProblems(Arc<Mutex<SortedMap<ReportTarget, Entry>>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReportTarget {
    actor: ActorName,
    trouble: Trouble,
}

struct Entry {
    since: MonotonicTime,
    detail: String,
    /// Number of [`Reported`] values.
    holders: usize,
    start_now: Option<StartNow>,
}

impl ReportedProblems {
    pub(super) fn add(
        &self,
        now: MonotonicTime,
        actor: ActorName,
        problem: Trouble,
        detail: &str,
    ) -> Reported {
        let subject = ReportTarget { actor, trouble: problem };
        let mut entries = self.0.lock();
        let new = Entry { since: now, detail: String::new(), holders: 0, start_now: None };
        let entry = entries.entry(subject.clone()).or_insert(new);
        entry.holders += 1;
        entry.detail = shortened(detail);
        Reported { problems: self.clone(), subject }
    }

    /// Summarises these problems together with `others`.
    pub(super) fn report_with(&self, now: MonotonicTime, others: &[Finding<'_>]) -> ProblemReport {
        let entries = self.0.lock();
        let own = entries.iter().map(|(subject, entry)| Finding {
            actor: &subject.actor,
            trouble: subject.trouble,
            detail: &entry.detail,
            age: now.since(entry.since),
        });
        ProblemReport::new(own.chain(others.iter().copied()))
    }

    /// Immediately starts actors that are in backoff or have permanently failed. Returns whether there are any.
    pub(super) fn start_now(&self, is_meant: impl Fn(&ActorName) -> bool) -> bool {
        let entries = self.0.lock();
        let meant = entries.iter().filter(|(subject, _)| is_meant(&subject.actor));
        let starts: Vec<_> = meant.filter_map(|(_, entry)| entry.start_now.clone()).collect();
        // Unlock first, because a start function may withdraw its own report.
        drop(entries);
        starts.iter().for_each(|start| start());
        !starts.is_empty()
    }
}

/// Keeps a problem listed in health and metrics until it is dropped.
#[must_use = "the trouble ends when this is dropped"]
pub struct Reported {
    problems: ReportedProblems,
    subject: ReportTarget,
}

impl Reported {
    /// Sets the function that starts the actor when an operator restarts it.
    pub fn on_restart(self, start_now: impl Fn() + Send + Sync + 'static) -> Self {
        let start_now: StartNow = Arc::new(start_now);
        // A function may own other reports, so it is dropped without the lock.
        let _former = self.problems.0.lock().get_mut(&self.subject).map(|it| it.start_now.replace(start_now));
        self
    }
}

impl Drop for Reported {
    fn drop(&mut self) {
        let mut entries = self.problems.0.lock();
        let Some(entry) = entries.get_mut(&self.subject) else { return };
        entry.holders -= 1;
        if entry.holders == 0 {
            let _ended = entries.remove(&self.subject);
            drop(entries);
        }
    }
}

impl fmt::Debug for Reported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subject.fmt(f)
    }
}
