//! The findings about process crashes that apply on this node: those in the cluster configuration, plus this node's own
//! changes that are not committed yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::cluster::configuration::{Json, Key};
use tumen_core::crashes::{Finding, OwnedWork, Verdicts, Work, outdated};

#[derive(Debug, Default)]
pub(crate) struct Findings {
    committed: Vec<Finding>,
    /// This node's findings that are not in the configuration yet.
    added: Vec<Finding>,
    /// The committed or added findings that no longer apply.
    forgotten: Vec<Finding>,
    observed: Vec<Observation>,
    verdicts: Arc<Verdicts>,
    has_changed: bool,
}

/// The polls of one suspect on this node.
#[derive(Debug)]
struct Observation {
    work: OwnedWork,
    since: Instant,
    busy: Duration,
}

impl Findings {
    pub(crate) fn add(&mut self, findings: &[Finding]) {
        self.added.extend_from_slice(findings);
        self.has_changed = true;
    }

    pub(crate) fn handle_committed(&mut self, committed: Vec<Finding>) {
        self.added.retain(|finding| !committed.contains(finding));
        self.forgotten.retain(|finding| committed.contains(finding) || self.added.contains(finding));
        self.has_changed |= self.committed != committed;
        self.committed = committed;
    }

    /// Marks a finding as committed as soon as its write succeeds. Another node may delete the finding before this node
    /// sees it in the configuration.
    pub(crate) fn handle_written(&mut self, key: &Key) {
        self.committed.extend(self.added.extract_if(.., |finding| finding.key() == *key));
    }

    /// The next change of the configuration: a key, and its value unless it is deleted.
    pub(crate) fn next_write(&self, now: UnixMillis) -> Option<(Key, Option<Json>)> {
        if let Some(added) = self.added.iter().find(|finding| !self.forgotten.contains(finding)) {
            return Some((added.key(), Some(added.value())));
        }
        let forgotten = self.forgotten.iter().find(|finding| self.committed.contains(finding));
        Some((forgotten.or_else(|| outdated(&self.committed, &self.verdicts, now))?.key(), None))
    }

    pub(crate) fn counts(&self, finding: &Finding) -> bool {
        self.counting().any(|counting| counting == finding)
    }

    pub(crate) fn is_committed(&self, finding: &Finding) -> bool {
        self.committed.contains(finding)
    }

    /// Records that a poll of a suspect has returned.
    pub(super) fn handle_polled(&mut self, work: &Work<'_>, began: Instant, has_returned: bool) {
        let known = self.observed.iter().position(|it| it.work.as_work() == *work);
        let Some(found) = self.counting().find(|it| it.work.as_work() == *work).map(|it| it.work.clone())
        else {
            return;
        };
        let at = known.unwrap_or_else(|| {
            self.observed.push(Observation { work: found, since: began, busy: Duration::ZERO });
            self.observed.len() - 1
        });
        let observation = &mut self.observed[at];
        observation.busy += began.elapsed();
        if has_returned && Verdicts::acquits(work, observation.busy, observation.since.elapsed()) {
            tracing::info!(actor = %observation.work.actor, "suspected code has returned, it is no longer suspected");
            self.forget(|found| found == work);
        }
    }

    pub(super) fn forget(&mut self, is_meant: impl Fn(&Work<'_>) -> bool) {
        let meant: Vec<_> = self.counting().filter(|it| is_meant(&it.work.as_work())).cloned().collect();
        self.has_changed |= !meant.is_empty();
        self.forgotten.extend(meant);
    }

    /// Returns the verdicts if they may have changed since the last call.
    pub(super) fn take_new_verdicts(&mut self) -> Option<Arc<Verdicts>> {
        std::mem::take(&mut self.has_changed).then(|| {
            self.verdicts = Arc::new(Verdicts::new(self.counting()));
            self.observed.retain(|it| self.verdicts.turn_of(&it.work.as_work()).is_some());
            Arc::clone(&self.verdicts)
        })
    }

    fn counting(&self) -> impl Iterator<Item = &Finding> {
        self.committed.iter().chain(&self.added).filter(|finding| !self.forgotten.contains(finding))
    }
}
