//! Shares failure streaks between nodes. A table covers one sort of background work for one kind of actor.
//!
//! A child that keeps crashing tries one node after the other. No node sees all its failures, and the nodes that it has
//! left would never see its recovery. So a node announces each change, and all nodes continue the same streak:
//!
//! ```text
//!  node-1: failure (version 1) ─▶ node-2: failure (version 2) ─▶ node-3: success (version 3) ─▶ the streak ends on all nodes
//! ```

use serde::{Deserialize, Serialize};

use super::{FailingWork, SUCCEEDED_AFTER, WorkStreak};
use crate::SortedMap;
use crate::time::MonotonicTime;

/// Number of failing methods that are remembered. Timers and tasks can have any number of names.
const METHODS_MAX: usize = 256;
/// Number of failing actors that are remembered for one method.
const ACTORS_MAX: usize = 64;
/// Number of reports in which each change is included, so that every node sees it.
const REPORTS: u8 = 3;

/// Whether other nodes continue a streak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// Shared between nodes: the streak of one worker or child.
    Cluster,
    /// Not shared: the streak of all entities on this node.
    Local,
}

/// The streaks of one sort of work and one kind, by method and actor. `H` tells whether an actor is still on this node.
#[derive(Debug)]
pub struct StreakTable<H> {
    methods: SortedMap<String, SortedMap<String, TrackedStreak<H>>>,
}

#[derive(Debug)]
struct TrackedStreak<H> {
    /// `None` if the streak is over. The entry stays for a while, so that a late report can't bring the streak back.
    streak: Option<WorkStreak>,
    /// Increases with each change, on whichever node.
    version: u64,
    changed_at: MonotonicTime,
    sharing: Sharing,
    reports_left: u8,
    host: Option<H>,
}

/// The present state of one streak. Other nodes decode this type, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreakUpdate {
    method: String,
    actor: String,
    version: u64,
    streak: Option<WorkStreak>,
}

impl<H> Default for StreakTable<H> {
    fn default() -> Self {
        Self { methods: SortedMap::new() }
    }
}

impl<H> StreakTable<H> {
    /// Returns the streak to which the caller adds a failure, which is `new` if the actor has none. `None`: the table is full.
    pub fn record_failure(
        &mut self,
        now: MonotonicTime,
        method: &str,
        actor: &str,
        sharing: Sharing,
        host: Option<H>,
        new: WorkStreak,
    ) -> Option<&mut WorkStreak> {
        let tracked = self.entry(now, method, actor)?;
        tracked.sharing = sharing;
        tracked.host = host;
        tracked.count_change(now);
        Some(tracked.streak.get_or_insert(new))
    }

    /// Clears the streak of an actor. Returns whether it had one.
    pub fn record_success(&mut self, now: MonotonicTime, method: &str, actor: &str) -> bool {
        let tracked = self.methods.get_mut(method).and_then(|actors| actors.get_mut(actor));
        let Some(tracked) = tracked.filter(|it| it.streak.is_some()) else { return false };
        tracked.end(now);
        true
    }

    /// Takes another node's streak, unless this node knows a later version.
    pub fn handle_update(&mut self, now: MonotonicTime, update: StreakUpdate) {
        let Some(tracked) = self.entry(now, &update.method, &update.actor) else { return };
        // Of two concurrent changes the success wins, because persistent failures soon begin another streak.
        if (update.version, update.streak.is_none()) > (tracked.version, tracked.streak.is_none()) {
            tracked.streak = update.streak.map(|streak| streak.received_at(now));
            tracked.version = update.version;
            tracked.changed_at = now;
            tracked.host = None;
        }
    }

    /// Clears the streaks whose actors have left, and forgets the streaks that are over.
    pub fn expire(&mut self, now: MonotonicTime, has_left: impl Fn(&H) -> bool) {
        self.methods.retain(|_, actors| {
            actors.retain(|_, tracked| {
                if tracked.host.as_ref().is_some_and(&has_left) {
                    tracked.end(now);
                }
                // Each node notices this independently, so it needs no new version.
                tracked.streak.take_if(|streak| streak.is_over(now));
                tracked.streak.is_some() || now.since(tracked.changed_at) < SUCCEEDED_AFTER
            });
            !actors.is_empty()
        });
    }

    /// Puts all shared streaks into the next reports, because a node has joined.
    pub fn announce_all(&mut self) {
        for tracked in self.methods.values_mut().flat_map(SortedMap::values_mut) {
            tracked.announce();
        }
    }

    /// Returns up to `limit` changes for the next report. The other changes wait for a later report.
    pub fn take_updates(&mut self, now: MonotonicTime, limit: usize) -> Vec<StreakUpdate> {
        let mut updates = Vec::new();
        for (method, actors) in self.methods.iter_mut() {
            for (actor, tracked) in actors.iter_mut() {
                if tracked.reports_left == 0 || updates.len() == limit {
                    continue;
                }
                tracked.reports_left -= 1;
                let streak = tracked.streak.as_ref().map(|streak| streak.sent_at(now));
                updates.push(StreakUpdate {
                    method: method.clone(),
                    actor: actor.clone(),
                    version: tracked.version,
                    streak,
                });
            }
        }
        updates
    }

    /// Returns the methods that keep failing, among the streaks with this sharing.
    pub fn failing(&self, now: MonotonicTime, kind: &str, sharing: Sharing) -> Vec<FailingWork> {
        let mut failing = Vec::new();
        for (method, actors) in self.methods.iter() {
            let streaks =
                actors.values().filter(|it| it.sharing == sharing).filter_map(|it| it.streak.as_ref());
            failing.extend(FailingWork::merge(streaks.filter_map(|it| it.as_failures(now, kind, method))));
        }
        failing
    }

    /// Returns whether a success could clear a streak.
    pub fn awaits_success(&self) -> bool {
        self.methods.values().flat_map(SortedMap::values).any(|tracked| tracked.streak.is_some())
    }

    /// Returns whether no failure is remembered.
    pub fn is_empty(&self) -> bool {
        self.methods.is_empty()
    }

    /// Only a streak that is over or quiet frees its place. Otherwise many failing actors would displace each other forever.
    fn entry(&mut self, now: MonotonicTime, method: &str, actor: &str) -> Option<&mut TrackedStreak<H>> {
        let is_idle = |tracked: &TrackedStreak<H>| tracked.streak.as_ref().is_none_or(|it| it.is_quiet(now));
        if self.methods.len() >= METHODS_MAX && !self.methods.contains_key(method) {
            let (idle, _) = self.methods.iter().find(|(_, actors)| actors.values().all(is_idle))?;
            self.methods.remove(&idle.clone());
        }

        let actors = self.methods.entry(method.to_owned()).or_default();
        if actors.len() >= ACTORS_MAX && !actors.contains_key(actor) {
            let (idle, _) = actors.iter().find(|(_, tracked)| is_idle(tracked))?;
            actors.remove(&idle.clone());
        }

        Some(actors.entry(actor.to_owned()).or_insert(TrackedStreak {
            streak: None,
            version: 0,
            changed_at: now,
            sharing: Sharing::Cluster,
            reports_left: 0,
            host: None,
        }))
    }
}

impl<H> TrackedStreak<H> {
    fn end(&mut self, now: MonotonicTime) {
        self.host = None;
        if self.streak.take().is_some() {
            self.count_change(now);
        }
    }

    fn count_change(&mut self, now: MonotonicTime) {
        self.version = self.version.saturating_add(1);
        self.changed_at = now;
        self.announce();
    }

    fn announce(&mut self) {
        if self.sharing == Sharing::Cluster {
            self.reports_left = REPORTS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervision::{Recovery, Work};

    type Table = StreakTable<()>;

    fn at(second: u64) -> MonotonicTime {
        MonotonicTime::from_millis(1000 * second)
    }

    fn fail(table: &mut Table, second: u64, node: &str) {
        let new = WorkStreak::new(Work::Task, Recovery::Success, at(second));
        let streak = table.record_failure(at(second), "consume", "feed", Sharing::Cluster, None, new);
        streak.unwrap().handle_failure(at(second), "feed", "401", Some(node));
    }

    fn tell(from: &mut Table, to: &mut Table, second: u64) {
        from.take_updates(at(second), 8).into_iter().for_each(|it| to.handle_update(at(second), it));
    }

    fn failing(table: &Table, second: u64) -> Vec<FailingWork> {
        table.failing(at(second), "feed", Sharing::Cluster)
    }

    #[test]
    fn a_streak_continues_and_ends_on_other_nodes() {
        let mut first = Table::default();
        let mut second = Table::default();
        fail(&mut first, 0, "node-1");
        tell(&mut first, &mut second, 1);
        fail(&mut second, 31, "node-2");
        tell(&mut second, &mut first, 32);
        assert_eq!(failing(&first, 33)[0].count, 2);
        assert_eq!(failing(&first, 33)[0].node, None);

        first.record_success(at(34), "consume", "feed");
        // The report of the last failure is repeated, and must not undo the success.
        tell(&mut second, &mut first, 34);
        tell(&mut first, &mut second, 35);
        assert_eq!(failing(&first, 35), []);
        assert_eq!(failing(&second, 35), []);
    }

    #[test]
    fn a_new_node_learns_a_streak_that_is_older_than_its_clock() {
        let mut old = Table::default();
        fail(&mut old, 1000, "node-1");
        fail(&mut old, 1100, "node-1");
        while !old.take_updates(at(1100), 8).is_empty() {}

        let mut new = Table::default();
        old.announce_all();
        old.take_updates(at(1110), 8).into_iter().for_each(|it| new.handle_update(at(1), it));
        assert_eq!(failing(&new, 1), failing(&old, 1110));
        assert_eq!(failing(&new, 1)[0].node.as_deref(), Some("node-1"));
    }
}
