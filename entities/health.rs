//! The health reports about entities, which the nodes exchange on retained topics.

mod kinds;
mod messages;
mod projections;

use tumen_actors::cluster::pubsub::Hub;
use tumen_actors::extension::HealthReports;
use tumen_actors::restore_pause::RestorePause;
use tumen_core::UnixMillis;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::placement::snapshot::Snapshot;

use self::kinds::EntityReports;
use self::messages::MessageReports;
use crate::kind::EntityKinds;

pub(crate) struct Reports {
    messages: MessageReports,
    entities: EntityReports,
}

impl Reports {
    pub(crate) fn new(kinds: &EntityKinds, hub: &Hub, pause: &RestorePause) -> Self {
        Self {
            messages: MessageReports::new(kinds.clone(), pause.clone(), hub),
            entities: EntityReports::new(kinds.clone(), hub),
        }
    }
}

impl HealthReports for Reports {
    fn refresh(&self, snapshot: &Snapshot, now: UnixMillis) -> bool {
        self.entities.refresh(snapshot) | self.messages.refresh(snapshot, now)
    }

    fn reasons(&self, now: UnixMillis) -> Vec<Reason> {
        self.messages.reasons(now).chain(self.entities.reasons()).collect()
    }
}
