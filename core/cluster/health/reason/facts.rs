//! The table of facts about each reason: its code, status, subject and numbers, and when it counts.

use std::time::Duration;

use super::{About, Lag, PausedFailback, Reason, Status, Troubled};
use crate::cluster::health::Config;
use crate::cluster::replication::capacity::{KEYS_MAX, REPLIES_LEN_MAX, Resource};
use crate::ids::{NodeName, PartitionId};

/// Longest time for which a problem that blocks requests doesn't count. It outlasts an ordinary move and the primary's next
/// report, and is shorter than the default deadline of a call.
const BLOCKED_FOR_MAX: Duration = Duration::from_secs(2);

impl Reason {
    /// The reason's machine-readable code, such as `node_lost`.
    pub const fn code(&self) -> &'static str {
        self.facts().code
    }

    /// The status that this reason gives the cluster. A lost node's own status is worse than the cluster's,
    /// because the cluster continues without that node.
    pub const fn status(&self) -> Status {
        self.facts().status
    }

    /// The subject of this reason.
    pub const fn about(&self) -> About {
        self.facts().about
    }

    /// The node that this reason concerns, if any.
    pub const fn node(&self) -> Option<&NodeName> {
        self.facts().node
    }

    /// The partition that this reason mentions, if any.
    pub const fn partition(&self) -> Option<PartitionId> {
        self.facts().partition
    }

    /// The reason's numbers, each with its name.
    pub fn numbers(&self) -> Vec<(&'static str, u64)> {
        self.facts().numbers.into_iter().flatten().collect()
    }

    /// Time for which every check must find the reason before it counts, on a node that may be `cut_off`.
    pub(in crate::cluster::health) fn raised_after(&self, config: &Config, cut_off: bool) -> Duration {
        match self.facts().onset {
            Onset::Immediate => Duration::ZERO,
            Onset::Connection if cut_off => Duration::ZERO,
            Onset::Connection | Onset::Transient => config.settled_after(),
            Onset::Blocking => config.settled_after().min(BLOCKED_FOR_MAX),
            Onset::Uneven => config.uneven_after.max(config.settled_after()),
        }
    }

    /// Time for which the reason must be absent before it stops counting.
    pub(in crate::cluster::health) fn cleared_after(&self, config: &Config) -> Duration {
        if self.facts().can_flap { config.settled_after() } else { Duration::ZERO }
    }

    /// Returns whether the reason can be transient, and makes requests wait or fail while it lasts.
    pub(in crate::cluster::health) const fn blocks_requests(&self) -> bool {
        matches!(self.facts().onset, Onset::Blocking)
    }

    /// The table. Each row begins with the subject and the code, and lists its numbers in the order of their names.
    const fn facts(&self) -> Facts<'_> {
        use Onset::{Blocking, Connection, Transient};
        match self {
            Self::NoPlan => nodes("no_plan").critical(),
            Self::NotMember => nodes("not_member").critical(),
            Self::NoLeader => nodes("no_leader").onset(Connection),
            Self::NoLease => nodes("no_lease").critical(),
            Self::NodeLeft => nodes("node_left"),
            Self::NodeLost { node } => nodes("node_lost").on(node),
            Self::NodeSilent { node } => nodes("node_silent").on(node),
            Self::NodeAway { node } => nodes("node_away").on(node),
            Self::NodeUnreachable { node } => nodes("node_unreachable").on(node).onset(Connection).can_flap(),
            Self::NodeRestarted { node } => nodes("node_restarted").on(node),
            Self::LinkCut { links } => nodes("link_cut").with("links", links.len() as u64),
            Self::FailbackPaused(PausedFailback { node, failures, seconds_left }) => nodes("failback_paused")
                .on(node)
                .with("failures", *failures as u64)
                .with("seconds_left", *seconds_left),
            Self::VotersSlow { round_trip_ms, limit_ms } => nodes("voters_slow")
                .onset(Transient)
                .can_flap()
                .with("limit_ms", *limit_ms)
                .with("round_trip_ms", *round_trip_ms),
            Self::Arbiter { concern, .. } => nodes(concern.code()).critical_if(self.is_pause()),
            Self::DiskSlow { node, write_ms } => {
                nodes("disk_slow").on(node).onset(Transient).with("write_ms", *write_ms)
            }
            Self::DiskStalled { node, blocks_writes, .. } => {
                nodes("disk_stalled").on(node).critical_if(*blocks_writes)
            }
            Self::ShortOfRoom { node, resource, is_full, room, limit } => {
                shortage(*resource, *is_full, *limit, *room).on(node).critical_if(*is_full)
            }
            Self::FullAndLeftOut { node, resource, limit } => shortage(*resource, true, *limit, 0).on(node),
            Self::ClockSkewed { node, seconds, .. } => {
                nodes("clock_skewed").on(node).with("seconds", *seconds)
            }
            Self::CertificateExpires { expires_at, .. } => {
                nodes("certificate_expires").with("expires_at", *expires_at)
            }
            Self::CertificateExpired { expires_at, .. } => {
                nodes("certificate_expired").critical().with("expires_at", *expires_at)
            }
            Self::DataDirTemporary { node } => nodes("data_dir_temporary").on(node),
            Self::HttpConnectionsFull { limit } => nodes("http_connections_full").with("limit", *limit),
            Self::ActorsTroubled { node, trouble, actors, seconds, .. } => {
                nodes(trouble.code()).on(node).with("actors", *actors).with("seconds", *seconds)
            }
            Self::CallsFailing { failed, calls, .. } => {
                nodes("calls_failing").with("calls", *calls).with("failed", *failed)
            }
            Self::WorkFailing { failures, seconds, .. } => {
                nodes("work_failing").with("failures", *failures).with("seconds", *seconds)
            }

            Self::PartitionsLost(it) => partitions("partitions_lost").critical().among(it),
            Self::PartitionsUnserved(it) => partitions("partitions_unserved").critical().among(it),
            Self::PartitionsStalled(it) => {
                partitions("partitions_stalled").critical().onset(Blocking).among(it)
            }
            Self::PartitionsOpening(it) => partitions("partitions_opening").onset(Blocking).among(it),
            Self::SingleReplica(it) => partitions("single_replica").onset(Transient).among(it),
            Self::WritesMaybeLost { partitions: all } => Facts {
                partition: all.as_slice().first().copied(),
                ..partitions("writes_maybe_lost").with("partitions", all.len() as u64)
            },
            Self::CopiesMissing { troubled, copies, wanted } => {
                partitions("copies_missing").with("copies", *copies).among(troubled).with("wanted", *wanted)
            }
            Self::CopiesJoining { troubled, copies, wanted } => partitions("copies_joining")
                .onset(Transient)
                .with("copies", *copies)
                .among(troubled)
                .with("wanted", *wanted),
            Self::KeysFull(it) => partitions("keys_full")
                .with("bytes_limit", REPLIES_LEN_MAX as u64)
                .with("limit", KEYS_MAX as u64)
                .among(it),
            Self::UnknownData(it) => partitions("unknown_data").among(it),
            Self::SnapshotsFailing { troubled, .. } => partitions("snapshots_failing").among(troubled),
            Self::ReplicasDiffered { troubled, .. } => partitions("replicas_differed").among(troubled),
            Self::TablesDamaged { node, stage, troubled, fails_requests, .. } => {
                partitions(stage.code()).on(node).critical_if(*fails_requests).among(troubled)
            }
            Self::RestoreUnfinished { .. } => partitions("restore_unfinished").critical(),
            Self::RestoreAbandoned { .. } => partitions("restore_abandoned"),
            Self::DirectoryLow { percent } => partitions("directory_low").with("percent", *percent),
            Self::KindsUndeclared { kinds } => {
                partitions("kind_undeclared").with("kinds", kinds.len() as u64)
            }
            Self::EntitiesUnreadable { entities, .. } => {
                partitions("entities_unreadable").with("entities", *entities)
            }
            Self::IndexesNotReady { kinds } => {
                partitions("indexes_not_ready").with("kinds", kinds.len() as u64)
            }
            Self::MessagesStuck { messages, seconds, full } => partitions("messages_stuck")
                .with("full", *full)
                .with("messages", *messages)
                .with("seconds", *seconds),
            Self::ProjectionStuck { node, seconds, .. } => {
                partitions("projection_stuck").on(node).with("seconds", *seconds)
            }
            Self::DeadLetters { letters } => partitions("dead_letters").with("letters", *letters),

            Self::CopiesBehind(it) => lag("copies_behind", it).onset(Transient).can_flap(),
            Self::WritesRefused(it) => lag("writes_refused", it).critical().onset(Blocking).can_flap(),

            Self::PrimariesUneven { moves } => balance("primaries_uneven").with("moves", *moves),
            Self::CopiesUneven { moves } => balance("copies_uneven").with("moves", *moves),
            Self::ZonesShared { partitions } => balance("zones_shared").with("partitions", *partitions),
        }
    }
}

/// One row of the table. Unless the row says otherwise, the reason degrades the cluster, and counts and clears
/// immediately.
#[derive(Clone, Copy)]
struct Facts<'a> {
    code: &'static str,
    about: About,
    status: Status,
    node: Option<&'a NodeName>,
    partition: Option<PartitionId>,
    numbers: [Option<(&'static str, u64)>; 3],
    onset: Onset,
    /// True if the reason must be absent for a while before it stops counting.
    can_flap: bool,
}

/// How long a reason must last before it counts.
#[derive(Clone, Copy)]
enum Onset {
    /// A committed fact, or one whose source has waited already.
    Immediate,
    /// A problem that also occurs while partitions move, or in a slow moment.
    Transient,
    /// A transient problem that makes requests wait or fail.
    Blocking,
    /// A transient problem, except on a node that is cut off. That node has waited already, and the nodes that it
    /// doesn't reach are the cause.
    Connection,
    /// An imbalance, which moves take time to correct.
    Uneven,
}

const fn nodes(code: &'static str) -> Facts<'static> {
    Facts {
        code,
        about: About::Nodes,
        status: Status::Degraded,
        node: None,
        partition: None,
        numbers: [None; 3],
        onset: Onset::Immediate,
        can_flap: false,
    }
}

const fn partitions(code: &'static str) -> Facts<'static> {
    Facts { about: About::Partitions, ..nodes(code) }
}

const fn lag(code: &'static str, lag: &Lag) -> Facts<'static> {
    let facts = Facts { about: About::Lag, ..nodes(code) };
    facts.with("entries", lag.entries).with("limit", lag.limit).among(&lag.troubled)
}

const fn balance(code: &'static str) -> Facts<'static> {
    Facts { about: About::Balance, onset: Onset::Uneven, ..nodes(code) }
}

const fn shortage(resource: Resource, is_full: bool, limit: u64, free_bytes: u64) -> Facts<'static> {
    let code = match (resource, is_full) {
        (Resource::Disk, false) => "disk_low",
        (Resource::Disk, true) => "disk_full",
        (Resource::Memory, false) => "memory_low",
        (Resource::Memory, true) => "memory_full",
    };
    nodes(code).with("limit_bytes", limit).with("room_bytes", free_bytes)
}

impl<'a> Facts<'a> {
    const fn critical(self) -> Self {
        Self { status: Status::Critical, ..self }
    }

    const fn critical_if(self, is_critical: bool) -> Self {
        if is_critical { self.critical() } else { self }
    }

    const fn on(self, node: &'a NodeName) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Adds the first of the partitions, and their number.
    const fn among(self, troubled: &Troubled) -> Self {
        Self { partition: Some(troubled.first), ..self.with("partitions", troubled.partitions) }
    }

    /// Adds a number.
    const fn with(mut self, name: &'static str, number: u64) -> Self {
        assert!(self.numbers[0].is_none(), "a reason has at most three numbers");
        self.numbers = [self.numbers[1], self.numbers[2], Some((name, number))];
        self
    }

    const fn onset(self, onset: Onset) -> Self {
        Self { onset, ..self }
    }

    const fn can_flap(self) -> Self {
        Self { can_flap: true, ..self }
    }
}
