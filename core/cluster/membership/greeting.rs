//! The first messages of two nodes on a new connection, and the reasons why one node rejects the other.

mod modes;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::consensus::lease;
use crate::cluster::deploys::admission::Admission;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::membership::sides::SplitPolicy;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{GroupSpec, Mode};
use crate::ids::{ClusterId, ClusterName, Generation, Kind, NodeName, Version};
use crate::time::UnixMillis;

/// First message of each side of a new connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The newest protocol version that the sender supports.
    pub protocol: u16,
    /// Configured name of the sender's cluster.
    pub cluster: ClusterName,
    /// The cluster that the sender belongs to, if any.
    pub member_of: Option<ClusterSummary>,
    /// The sender's description of itself.
    pub info: NodeInfo,
    /// The settings of each group that the sender was started with. Empty if it was started without any, or if it knows a
    /// snapshot, whose settings take precedence.
    pub groups: Vec<(crate::ids::GroupId, GroupSpec)>,
    /// The kinds of replicated worker that the sender hosts, each with its acknowledgement mode. `None` selects the
    /// cluster's mode.
    pub modes: Vec<(Kind, Option<Mode>)>,
    /// The sender's lease settings. The length counts only while no snapshot records one.
    pub lease: lease::Config,
    /// The sender's priority, consistency or availability, while nodes cannot reach each other.
    pub consistency: SplitPolicy,
    /// The versions that the sender accepts. It is not sent, because each node checks its own.
    #[serde(skip)]
    pub admission: Option<Admission>,
}

/// A bootstrapped cluster, as one of its nodes describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSummary {
    /// The cluster's random identity.
    pub id: ClusterId,
    /// Time of its bootstrap.
    #[serde(rename = "founded_at")]
    pub bootstrapped_at: UnixMillis,
    /// Its generation. A side of a split cluster that bootstraps its own cluster has the next generation.
    pub generation: Generation,
    /// Version of the newest snapshot that the sender knows.
    pub version: Version,
    /// Number of members in that snapshot.
    pub members: u32,
    /// True if the sender has been without a lease for a long time, isolated from the nodes that could grant one.
    pub stranded: bool,
    /// True if clients may rely on the cluster's data. The sender acknowledged a write in it, or another node may have
    /// done so, because the sender did not bootstrap the cluster or was not alone in it. Names and children do not
    /// count: their holders run on the sender, and claim them again after it joins another cluster.
    pub has_client_data: bool,
}

/// Outcome when two nodes meet that belong, or do not belong, to clusters of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeetingOutcome {
    /// Both nodes belong to one cluster, or one of them belongs to none yet.
    Compatible,
    /// This node leaves its own cluster, whose data no client relies on, and joins the other's.
    Yield,
    /// The other node does so.
    TheyYield,
    /// Clients may rely on the data of both clusters: neither can be dropped.
    Conflict,
}

impl ClusterSummary {
    /// Returns whether this is a cluster of one node whose data no client relies on yet.
    const fn is_disposable(&self) -> bool {
        self.members <= 1 && !self.has_client_data
    }

    /// Decides the outcome when a node that belongs to `self` meets one that belongs to `theirs`. Both nodes reach the
    /// same decision: of two disposable one-node clusters the older one stays, by bootstrap time and then by id.
    pub fn meet(&self, theirs: &Self) -> MeetingOutcome {
        match (self.is_disposable(), theirs.is_disposable()) {
            _ if self.id == theirs.id => MeetingOutcome::Compatible,
            (true, true) if (self.bootstrapped_at, self.id) < (theirs.bootstrapped_at, theirs.id) => {
                MeetingOutcome::TheyYield
            }
            (true, _) => MeetingOutcome::Yield,
            (false, true) => MeetingOutcome::TheyYield,
            (false, false) => MeetingOutcome::Conflict,
        }
    }
}

/// Why a node does not accept another as its peer. Nothing changed on either side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerRejection {
    /// The two builds have no common protocol version.
    #[error("protocol {theirs} is not supported here (this node uses {ours}): upgrade the older node")]
    Protocol {
        /// The rejecting node's version.
        ours: u16,
        /// The rejected node's version.
        theirs: u16,
    },
    /// The caller does not know the cookie.
    #[error("wrong cookie: both nodes need the same --cookie-file")]
    Cookie,
    /// The nodes are configured for different clusters.
    #[error("this node belongs to cluster {ours}, not {theirs}: check --cluster and the join addresses")]
    Cluster {
        /// The rejecting node's cluster.
        ours: ClusterName,
        /// The rejected node's cluster.
        theirs: ClusterName,
    },
    /// The nodes' configurations differ in settings that must be equal.
    #[error("configured differently: {}", SettingMismatch::list(.0))]
    SettingsDiffer(Vec<SettingMismatch>),
    /// A live node has this name.
    #[error("a running node is named {0} already: choose another --name")]
    NameTaken(NodeName),
    /// A node dialled itself.
    #[error("the address is the caller's own")]
    Itself,
    /// Two clusters of one name met, and clients may rely on either.
    #[error(
        "two clusters are named {name}: {ours} here and {theirs} there, and both may have clients; stop one and \
         restart its nodes with --join"
    )]
    TwoClusters {
        /// The name of both clusters.
        name: ClusterName,
        /// Id of the rejecting node's cluster.
        ours: ClusterId,
        /// Id of the rejected node's cluster.
        theirs: ClusterId,
    },
    /// The node is shutting down.
    #[error("this node is shutting down: use another node")]
    Stopping,
    /// Too many connections wait for their greeting.
    #[error("too many connections wait to be accepted: retry later")]
    Busy,
}

/// One setting that differs between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingMismatch {
    /// The setting's name.
    pub setting: String,
    /// The rejecting node's value.
    pub ours: String,
    /// The rejected node's value.
    pub theirs: String,
}

impl SettingMismatch {
    fn list(all: &[Self]) -> String {
        all.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for SettingMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {} here and {} there", self.setting, self.ours, self.theirs)
    }
}

impl Greeting {
    /// Checks whether the sender of `self` accepts the sender of `theirs` as a peer.
    ///
    /// Two clusters of one name may connect if one of them can yield. The nodes decide which one does after they have
    /// connected. If availability has priority, one of them can always yield.
    pub fn check_peer(&self, theirs: &Self) -> Result<(), PeerRejection> {
        if self.protocol != theirs.protocol {
            return Err(PeerRejection::Protocol { ours: self.protocol, theirs: theirs.protocol });
        }
        if self.cluster != theirs.cluster {
            return Err(PeerRejection::Cluster {
                ours: self.cluster.clone(),
                theirs: theirs.cluster.clone(),
            });
        }
        if self.info.id == theirs.info.id {
            return Err(PeerRejection::Itself);
        }
        if self.info.name() == theirs.info.name() {
            return Err(PeerRejection::NameTaken(self.info.name().clone()));
        }

        match self.mismatches(theirs) {
            none if none.is_empty() => {}
            some => return Err(PeerRejection::SettingsDiffer(some)),
        }
        match (&self.member_of, &theirs.member_of) {
            (Some(ours), Some(others))
                if !self.consistency.is_available() && ours.meet(others) == MeetingOutcome::Conflict =>
            {
                Err(PeerRejection::TwoClusters {
                    name: self.cluster.clone(),
                    ours: ours.id,
                    theirs: others.id,
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the peer would get the sender's data. Otherwise the sender abandons its cluster, or both
    /// clusters stay, which is rejected for another reason.
    pub(crate) fn would_be_joined_by(&self, theirs: &Self) -> bool {
        let (Some(ours), Some(others)) = (&self.member_of, &theirs.member_of) else { return true };
        let outcome =
            if self.consistency.is_available() { ours.meet_as_side(others) } else { ours.meet(others) };
        matches!(outcome, MeetingOutcome::Compatible | MeetingOutcome::TheyYield)
    }

    /// Returns whether one of the two, as a leader, would wait for its own lease instead of a committed one.
    fn needs_same_lease(&self, theirs: &Self) -> bool {
        let either_shows = |mark| self.info.shows(mark) || theirs.info.shows(mark);
        either_shows(Mark::LeaseUnrecorded) && !either_shows(Mark::LeaseRecorded)
    }

    fn mismatches(&self, theirs: &Self) -> Vec<SettingMismatch> {
        let mut found = Vec::new();
        let mut compare = |setting: &str, ours: String, theirs: String| {
            // The names' partitions follow the users' settings, so one difference explains both.
            let is_new = !found.iter().any(|known: &SettingMismatch| known.setting == setting);
            if ours != theirs && is_new {
                found.push(SettingMismatch { setting: setting.to_owned(), ours, theirs });
            }
        };

        compare("consistency", self.consistency.to_string(), theirs.consistency.to_string());
        if self.needs_same_lease(theirs) {
            compare("lease length", format!("{:?}", self.lease.length), format!("{:?}", theirs.lease.length));
        }
        compare("lease drift", self.lease.drift_ppm.to_string(), theirs.lease.drift_ppm.to_string());

        // In a bootstrapped cluster the committed settings take precedence, and a node that was started with others
        // still joins.
        let bootstrap = self.member_of.is_none() && theirs.member_of.is_none();
        for (id, a) in &self.groups {
            let Some((_, b)) = theirs.groups.iter().find(|(other, _)| other == id) else { continue };
            compare("partitions", a.partitions.to_string(), b.partitions.to_string());
            if bootstrap {
                compare("replication", a.replication.to_string(), b.replication.to_string());
                compare("strategy", a.strategy.clone(), b.strategy.clone());
                compare("mode", a.mode.to_string(), b.mode.to_string());
            }
            compare("partitioner", a.partitioner.to_string(), b.partitioner.to_string());
        }

        for (kind, ours) in &self.modes {
            let Some((_, theirs)) = theirs.modes.iter().find(|(other, _)| other == kind) else { continue };
            let shown =
                |mode: &Option<Mode>| mode.map_or_else(|| "the cluster's".into(), |mode| mode.to_string());
            compare(&format!("mode of {kind}"), shown(ours), shown(theirs));
        }

        found.extend(self.admission.and_then(|admission| admission.rejection(self, theirs)));
        found
    }
}

#[cfg(test)]
mod tests;
