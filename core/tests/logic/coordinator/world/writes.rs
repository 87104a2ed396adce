//! Writes of the leader to the cluster's own configuration, which the voters commit.

use std::time::Duration;

use tumen_core::cluster::configuration::Write;
use tumen_core::cluster::consensus::control::{Command, CommandOutcome};
use tumen_core::ids::NodeBoot;

use super::{Event, World};

impl World {
    pub(super) fn commit_write(&mut self, me: &NodeBoot, write: &Write, leads: bool) {
        let key = write.key.clone();
        let unknown = self.chance(1000) < self.unknown_outcomes;
        // Half of the writes with an unknown outcome were carried out.
        if !leads || unknown && self.chance(2) == 0 {
            return self.post_in(me, Duration::from_millis(300), Event::ConfigureOutcome(key, None));
        }
        let outcome = self.control.apply(&Command::Configure(write.clone()));
        assert!(matches!(outcome, CommandOutcome::Configured(Ok(_))), "{outcome:?}");
        let control = self.control.clone();
        for id in self.alive().collect::<Vec<_>>() {
            self.send(&id, Event::Control(control.clone()));
        }
        let wait = Duration::from_millis(if unknown { 300 } else { 4 });
        self.post_in(me, wait, Event::ConfigureOutcome(key, (!unknown).then_some(outcome)));
    }
}
