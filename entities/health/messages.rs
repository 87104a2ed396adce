//! Reports between nodes about sent messages that are stuck or dead. A topic retains every node's last report.

use parking_lot::Mutex;
use tumen_actors::cluster::pubsub::Hub;
use tumen_actors::node::health::retained_report::RetainedReport;
use tumen_actors::restore_pause::RestorePause;
use tumen_core::UnixMillis;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::messages::requests::Backlog;

use super::projections::{ProjectionReports, STUCK_AFTER};
use crate::kind::EntityKinds;

pub(crate) struct MessageReports {
    kinds: EntityKinds,
    pause: RestorePause,
    retained: RetainedReport<Backlog>,
    /// The sum of the reports of all members.
    total: Mutex<Backlog>,
    projections: ProjectionReports,
}

impl MessageReports {
    pub(crate) fn new(kinds: EntityKinds, pause: RestorePause, hub: &Hub) -> Self {
        let projections = ProjectionReports::new(kinds.clone(), hub);
        Self {
            kinds,
            pause,
            retained: RetainedReport::new(hub, "stuck-messages"),
            total: Mutex::default(),
            projections,
        }
    }

    /// Publishes this node's report and collects those of the members. Returns true if the reasons have changed.
    pub(crate) fn refresh(&self, snapshot: &Snapshot, now: UnixMillis) -> bool {
        self.publish(now);
        let total: Backlog = self.retained.collect(|it| snapshot.names(it)).map(|(_, backlog)| backlog).sum();
        let has_changed = std::mem::replace(&mut *self.total.lock(), total) != total;
        self.projections.refresh(snapshot, now, self.pause.holds_effect(true)) || has_changed
    }

    fn publish(&self, now: UnixMillis) {
        let per_node = &self.kinds.per_node;
        let mut all = per_node.backlogs.total();
        if self.pause.effects_hold().is_some() {
            // Count only sent messages, because effects that an operator has paused are not stuck.
            all.oldest = per_node.backlogs.oldest_message();
        }
        all.full += per_node.message_budget.full_count() as u64;
        let is_stuck = all.full > 0 || all.age(now) >= STUCK_AFTER;
        let own = if is_stuck { all } else { Backlog { dead: all.dead, ..Backlog::default() } };
        self.retained.publish(own);
    }

    /// The reasons for the health monitor.
    pub(crate) fn reasons(&self, now: UnixMillis) -> impl Iterator<Item = Reason> {
        let total = *self.total.lock();
        let Backlog { waiting: messages, full, dead: letters, .. } = total;
        let stuck = Reason::MessagesStuck { messages, seconds: total.age(now).as_secs(), full };
        (messages > 0 || full > 0)
            .then_some(stuck)
            .into_iter()
            .chain((letters > 0).then_some(Reason::DeadLetters { letters }))
            .chain(self.projections.reasons(now))
    }
}
