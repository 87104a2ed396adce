//! On the leader, finds the [requirements](tumen_core::cluster::deploys::requirements) of the cluster's data.

use std::time::Duration;

use tumen_core::cluster::deploys::requirements::Requirement;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::children::shards::{self, Record};
use tumen_core::names::directories;

use super::Runtime;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::maintenance_timer;

const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Runtime {
    /// Keeps the snapshots' record equal to the data, whether a deploy, a command or a restore has changed that.
    pub(super) async fn record_requirements(self) {
        let directories: Vec<_> = directories().collect();
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            if self.parts.view.leader().as_ref() != Some(&self.id().node) {
                continue;
            }
            let Some(snapshot) = self.snapshots().newest() else { continue };

            let recorded = Requirement::recorded_in(&snapshot);
            // A table that is still loading doesn't prove that the data is gone.
            let keeps_recorded = !recorded.is_empty() && self.check_directories(&directories).is_err();
            let found = self.requirements_of_data(&snapshot);
            let mut wanted = Requirement::ALL.to_vec();
            wanted.retain(|it| found.contains(it) || (keeps_recorded && recorded.contains(it)));
            if wanted != recorded {
                self.parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::Requirements(wanted));
            }
        }
    }

    fn requirements_of_data(&self, snapshot: &Snapshot) -> Vec<Requirement> {
        let sets = self.names().table().select_meta(shards::KEY_PREFIX.as_bytes(), usize::MAX);
        let of_sets = sets.iter().filter_map(|(key, meta)| Record::decode(key, &meta.value)?.requirement());
        let has_projections = snapshot.members.iter().any(|member| member.info.shows(Mark::Projects));
        let has_floor = self.lease_guard().restore_pause().number_floor() > 0;
        let has_paused_job = self.names().table().jobs().iter().any(|job| job.is_paused);
        let others = [
            has_paused_job.then_some(Requirement::PAUSED_JOB),
            has_projections.then_some(Requirement::PROJECTIONS),
            has_floor.then_some(Requirement::NUMBER_FLOOR),
        ];
        of_sets.chain(others.into_iter().flatten()).collect()
    }
}
