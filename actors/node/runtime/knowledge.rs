//! Decides whether something that is missing in this node's tables is missing in the cluster.

use std::sync::Arc;

use tumen_core::cluster::deploys::stored_names::{NameRecord, ProgramNames};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::PartitionId;
use tumen_core::names::directories;
use tumen_core::partitions::identity::LogPosition;

use super::Runtime;
use crate::node::arbiter::outage;
use crate::node::deploys::name_guard;

/// Why a node can't know whether the cluster has something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uninformed {
    /// It is no member.
    NotJoined,
    /// It has had no lease for longer than an election takes.
    NoLease,
    /// This name directory is lost.
    Lost(PartitionId),
    /// It has joined, and still receives the data.
    Loading,
}

impl Runtime {
    /// Checks that this node's table has the names, children and metadata of these directories.
    ///
    /// # Errors
    /// The reason why some of them may be missing.
    pub fn check_directories(&self, directories: &[PartitionId]) -> Result<(), Uninformed> {
        let parts = &self.parts;
        let snapshot = self.joined_snapshot()?;
        if self.is_isolated() {
            return Err(Uninformed::NoLease);
        }

        if self.has_lost_partitions() {
            let lost = self.lost_partitions();
            if let Some(directory) = directories.iter().find(|directory| lost.contains_key(directory)) {
                return Err(Uninformed::Lost(*directory));
            }
        }

        // Each log begins with an entry, so an empty directory has a position too.
        let is_loaded = |directory: &PartitionId| {
            self.names().table().position(*directory) > LogPosition::ZERO
                && parts.runtime.replication.completeness().has_caught_up_in(&snapshot, *directory)
        };
        if directories.iter().all(is_loaded) && !self.names().table().awaits_copy() {
            Ok(())
        } else {
            Err(Uninformed::Loading)
        }
    }

    /// Checks that this node has the cluster's configuration. The voters keep that current without the arbiter.
    ///
    /// # Errors
    /// The reason why a value may be missing.
    pub fn check_configuration(&self) -> Result<(), Uninformed> {
        let snapshot = self.snapshots().newest().ok_or(Uninformed::NotJoined)?;
        if self.is_isolated() && !outage::is_paused(&self.parts) {
            return Err(Uninformed::NoLease);
        }
        if self.parts.configuration.is_up_to_date(snapshot.cluster) {
            Ok(())
        } else {
            Err(Uninformed::Loading)
        }
    }

    /// Returns whether the singletons, jobs and sets of this node's program may run. `None`: the node doesn't know the name
    /// directories yet. If the program seems to have renamed one that has state, the node fails.
    pub fn accepts_work(&self) -> Option<bool> {
        let has_loaded = |id| matches!(self.check_directories(&[id]), Ok(()) | Err(Uninformed::Lost(_)));
        name_guard::check_work(&self.parts, || directories().all(has_loaded))
    }

    /// Returns the names that the programs of this node's cluster have had.
    pub fn name_record(&self) -> NameRecord {
        name_guard::record_of(&self.parts)
    }

    /// Returns the names in this node's program.
    pub fn program_names(&self) -> &ProgramNames {
        name_guard::program_of(&self.parts)
    }

    /// Returns whether this node has begun the last step of its stop, in which it delivers no messages.
    pub fn is_ending(&self) -> bool {
        self.parts.lifecycle.is_ending_tasks()
    }

    /// Returns whether the node has begun to stop, which it does by handing its work over.
    pub fn is_stopping(&self) -> bool {
        self.parts.lifecycle.is_stopping()
    }

    fn joined_snapshot(&self) -> Result<Arc<Snapshot>, Uninformed> {
        self.snapshots().newest().filter(|snapshot| snapshot.names(self.id())).ok_or(Uninformed::NotJoined)
    }

    /// Also checks the lease guard, which notices a new lease sooner than the periodic check does.
    fn is_isolated(&self) -> bool {
        !self.lease_guard().is_open() && self.parts.view.connectivity.is_cut_off()
    }
}
