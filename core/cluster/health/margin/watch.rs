//! Compares the margin with what the nodes allow, and with what they allowed before a loss.
//!
//! A snapshot forgets a lost member after `rebuild_after`. Six nodes in two zones then look as if they had been planned
//! that way, and only this module remembers that there was a third zone.

use std::time::Duration;

use super::facts::Facts;
use super::needs::Needs;
use super::report::{Margin, Shortfall, Tolerance};
use crate::cluster::health::zones;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::snapshot::Snapshot;
use crate::time::MonotonicTime;

/// Time for which the margin from before a loss is expected back. After it, the smaller cluster counts as intended.
const LOSS_REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);

/// One node's view of the margin over time.
#[derive(Debug, Default)]
pub struct Watch {
    last: Option<Assessment>,
    before_loss: Option<BeforeLoss>,
    short_since: Option<MonotonicTime>,
}

/// What follows from one set of facts. It is kept, because its cost grows with the number of partitions.
#[derive(Debug)]
struct Assessment {
    facts: Facts,
    best: Tolerance,
    /// `None`: this node doesn't vote, so it doesn't know which replicas count.
    actual: Option<Actual>,
}

#[derive(Debug)]
struct Actual {
    needs: Needs,
    survives: Tolerance,
    of_quorums: Tolerance,
}

#[derive(Clone, Copy, Debug)]
struct BeforeLoss {
    best: Tolerance,
    lost_at: MonotonicTime,
}

impl Watch {
    /// Takes the present facts. Call it every few seconds, also on a node that doesn't vote, because it may vote next.
    pub fn handle_facts(&mut self, now: MonotonicTime, facts: Facts) {
        if self.last.as_ref().is_none_or(|last| last.facts != facts) {
            self.note_loss(now, &facts);
            self.last = Some(Assessment::of(facts));
        }
        let Some(last) = &self.last else { return };

        self.before_loss.take_if(|before| {
            !last.best.is_below(before.best) || now.since(before.lost_at) >= LOSS_REMEMBERED_FOR
        });

        let is_short = last.actual.as_ref().is_some_and(|it| it.of_quorums.is_below(self.expected(last)));
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
    }

    /// Returns the needs by the last facts. `None`: this node doesn't vote.
    pub fn needs(&self) -> Option<&Needs> {
        Some(&self.last.as_ref()?.actual.as_ref()?.needs)
    }

    /// Returns the margin by the last facts. `None`: this node doesn't vote.
    pub fn margin(&self, now: MonotonicTime) -> Option<Margin> {
        let last = self.last.as_ref()?;
        let actual = last.actual.as_ref()?;
        let snapshot = &last.facts.snapshot;

        let message = match actual.needs.limit(Tolerance { nodes: 1, zones: 0 }) {
            Some(limit) => format!("survives {}: {limit}", actual.survives),
            None => format!("survives {}", actual.survives),
        };
        let missing = last.facts.voters.values().filter(|name| snapshot.member(name.as_str()).is_none());

        Some(Margin {
            survives: actual.survives,
            message,
            shortfall: self.short_since.map(|since| self.shortfall(last, actual, now.since(since))),
            missing_voters: missing.cloned().collect(),
            zone_mistakes: zones::mistakes(snapshot),
        })
    }

    fn shortfall(&self, last: &Assessment, actual: &Actual, age: Duration) -> Shortfall {
        let expected = self.expected(last);
        let after_loss = self.before_loss.is_some();
        let standard = if after_loss {
            "before nodes were lost it could survive"
        } else {
            "with these nodes it should survive"
        };
        let limit = actual.needs.limit(expected).unwrap_or_default();

        Shortfall {
            expected,
            after_loss,
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            message: format!("the cluster survives {}, but {standard} {expected}: {limit}", actual.survives),
        }
    }

    fn expected(&self, last: &Assessment) -> Tolerance {
        self.before_loss.map_or(last.best, |before| before.best.max(last.best))
    }

    fn note_loss(&mut self, now: MonotonicTime, facts: &Facts) {
        let Some(last) = &self.last else { return };
        let lineage = |snapshot: &Snapshot| (snapshot.cluster, snapshot.generation);
        if lineage(&last.facts.snapshot) != lineage(&facts.snapshot) {
            // A recovery has abandoned the missing nodes.
            self.before_loss = None;
            return;
        }

        let mut were_up = last.facts.snapshot.servers().filter(|member| member.status == Status::Up);
        if were_up.any(|member| is_lost(member, facts)) {
            self.before_loss = Some(BeforeLoss { best: self.expected(last), lost_at: now });
        }
    }
}

impl Assessment {
    fn of(facts: Facts) -> Self {
        let needs = (!facts.voters.is_empty()).then(|| Needs::of(&facts));
        let actual = needs.map(|needs| Actual {
            survives: needs.tolerance(),
            of_quorums: needs.tolerance_of_quorums(),
            needs,
        });
        Self { best: facts.best_tolerance(), actual, facts }
    }
}

/// Returns whether a previous member has vanished without a planned departure.
fn is_lost(previous: &Member, facts: &Facts) -> bool {
    let member = facts.snapshot.member(previous.name().as_str());
    member.is_none_or(|member| member.status == Status::Lost)
        && !facts.departures.stops_or_leaves(previous.name())
}
