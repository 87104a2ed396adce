//! Reports between nodes about sent messages that are stuck or dead. A topic retains every node's last report.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::UnixMillis;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::entities::mail::requests::Backlog;

use crate::cluster::pubsub::Hub;
use crate::entities::EntityKinds;
use crate::{codec, transport};

/// Age at which a waiting message is stuck. A failover takes far less.
const STUCK_AFTER: Duration = Duration::from_secs(30);

pub(super) struct LetterReports {
    kinds: EntityKinds,
    hub: Hub,
    topic: Topic,
    /// This node's last report.
    published: Mutex<Backlog>,
    /// The sum of the reports of all members.
    total: Mutex<Backlog>,
}

impl LetterReports {
    pub(super) fn new(kinds: EntityKinds, hub: Hub) -> Self {
        let topic = Topic::new("stuck-messages").expect("a short name");
        Self { kinds, hub, topic, published: Mutex::default(), total: Mutex::default() }
    }

    /// Publishes this node's report and collects those of the members. Returns true if their sum has changed.
    pub(super) fn refresh(&self, snapshot: &Snapshot, now: UnixMillis) -> bool {
        self.publish(now);
        let reports = self.hub.current(&self.topic);
        let reports = reports.iter().filter(|it| snapshot.names(&it.publisher));
        let total: Backlog = reports
            .filter_map(|it| codec::decode::<Backlog>(&it.body, transport::CONTROL_LEN_MAX).ok())
            .sum();
        std::mem::replace(&mut *lock(&self.total), total) != total
    }

    fn publish(&self, now: UnixMillis) {
        let all = self.kinds.hosting.backlogs.total();
        let is_stuck = all.full > 0 || all.age(now) >= STUCK_AFTER;
        let own = if is_stuck { all } else { Backlog { dead: all.dead, ..Backlog::default() } };
        let mut published = lock(&self.published);
        if *published == own {
            return;
        }
        if own == Backlog::default() {
            self.hub.release(&self.topic);
        } else if let Err(error) = self.hub.retain(&self.topic, codec::pack(&own)) {
            return tracing::debug!(%error, "report about sent messages not published, retrying");
        }
        *published = own;
    }

    /// The reasons for the health monitor.
    pub(super) fn reasons(&self, now: UnixMillis) -> impl Iterator<Item = Reason> {
        let total = *lock(&self.total);
        let Backlog { waiting: messages, full, dead: letters, .. } = total;
        let stuck = Reason::MessagesStuck { messages, seconds: total.age(now).as_secs(), full };
        (messages > 0 || full > 0)
            .then_some(stuck)
            .into_iter()
            .chain((letters > 0).then_some(Reason::DeadLetters { letters }))
    }
}

fn lock(backlog: &Mutex<Backlog>) -> MutexGuard<'_, Backlog> {
    backlog.lock()
}
