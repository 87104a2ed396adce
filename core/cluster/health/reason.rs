//! Reasons why the cluster is not healthy, with numbers.

mod facts;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::damage;
use crate::cluster::arbiter::ArbiterConcern;
use crate::cluster::backup::restore;
use crate::cluster::health::actor_problems::Trouble;
use crate::cluster::replication::capacity::{ByteSize, KEYS_FULL, Resource};
use crate::cluster::replication::disk_stalls::Stall;
use crate::ids::{NodeName, PartitionId};

/// Maximum number of broken links that one text lists.
const LINKS_NAMED_MAX: usize = 8;

/// A health status. Statuses are ordered by severity, so a worse status compares as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// No problem was found.
    #[default]
    Healthy,
    /// Everything is being served, but something is missing, so the next failure may cause an outage.
    Degraded,
    /// Some part of the cluster is not being served, or soon will not be.
    Critical,
}

impl Status {
    /// The status's name, as used in both text and machine-readable output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Subject of a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum About {
    /// The members, including this node.
    Nodes,
    /// Partitions, and the number of their available replicas.
    Partitions,
    /// Lag of replicas.
    Lag,
    /// Even distribution of primaries and replicas.
    Balance,
}

/// Partitions with the same problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Troubled {
    /// Number of partitions.
    pub partitions: u64,
    /// The first of these partitions, or the worst one if they differ.
    pub first: PartitionId,
}

/// Lag of replicas behind their primaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The partitions.
    pub troubled: Troubled,
    /// The largest lag, in log entries.
    pub entries: u64,
    /// The lag at which writes are rejected, in log entries.
    pub limit: u64,
}

/// Two nodes that cannot connect to each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CutLink {
    /// The two nodes, sorted.
    pub nodes: [NodeName; 2],
    /// The node that relays their messages.
    pub via: NodeName,
}

impl CutLink {
    /// Creates the link between two nodes, in either order.
    pub fn new(one: NodeName, other: NodeName, via: NodeName) -> Self {
        Self { nodes: if one < other { [one, other] } else { [other, one] }, via }
    }
}

impl fmt::Display for CutLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes: [one, other], via } = self;
        write!(f, "the link between {one} and {other} is cut, {via} relays its messages")
    }
}

/// A member has failed repeatedly, so the leader assigns it no primaries for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedFailback {
    /// The member.
    pub node: NodeName,
    /// Number of consecutive failures.
    pub failures: u32,
    /// Seconds until the member gets its share of the primaries back, unless it fails again.
    pub seconds_left: u64,
}

/// One reason why the cluster is not healthy, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// This node has no snapshot (committed partition assignment). Either the node has not joined a cluster
    /// yet, or its cluster does not have enough nodes yet.
    NoPlan,
    /// The newest snapshot that this node knows does not list this boot, that is, this run of the node's
    /// process.
    NotMember,
    /// This node knows of no leader. Without a leader, the partition assignment cannot change.
    NoLeader,
    /// This node has no lease, because it cannot reach a majority of the voters. Its partitions are not being
    /// served.
    NoLease,
    /// A member has disappeared without a graceful shutdown.
    NodeLost {
        /// The member.
        node: NodeName,
    },
    /// A member has shut down gracefully, and is expected to return.
    NodeAway {
        /// The member.
        node: NodeName,
    },
    /// The cluster considers a member to be up, but this node has no connection to it.
    NodeUnreachable {
        /// The member.
        node: NodeName,
    },
    /// Running members cannot connect to each other, so other nodes relay their messages.
    LinkCut {
        /// The links, sorted.
        links: Vec<CutLink>,
    },
    /// A member has restarted, and the leader has not admitted the new process yet.
    NodeRestarted {
        /// The member.
        node: NodeName,
    },
    /// A member has failed repeatedly, so the leader assigns it no primaries for a while.
    FailbackPaused(PausedFailback),
    /// A majority of the voters responds so slowly that leases may expire.
    VotersSlow {
        /// The time until a majority has responded, in milliseconds.
        round_trip_ms: u64,
        /// The longest response time that the lease allows, in milliseconds.
        limit_ms: u64,
    },
    /// Too few replicas of these partitions are left to determine what was written.
    PartitionsLost(Troubled),
    /// No node is left to be primary of these partitions.
    PartitionsUnserved(Troubled),
    /// The primaries of these partitions are available, but too few other replicas are available to accept
    /// writes.
    PartitionsStalled(Troubled),
    /// The primaries of these partitions are waiting for other replicas before they start serving.
    PartitionsOpening(Troubled),
    /// These partitions have fewer replicas on available nodes than they should have.
    CopiesMissing {
        /// The partitions.
        troubled: Troubled,
        /// The total number of replicas that these partitions are missing.
        copies: u64,
        /// The total number of replicas that all partitions should have.
        wanted: u64,
    },
    /// Replicas of these partitions are assigned to available nodes, but are not in sync yet.
    CopiesJoining {
        /// The partitions.
        troubled: Troubled,
        /// Number of replicas of these partitions that are not in sync yet.
        copies: u64,
        /// The total number of replicas that all partitions should have.
        wanted: u64,
    },
    /// A replica's lag has reached at least half of the limit.
    CopiesBehind(Lag),
    /// Too many log entries are waiting for other replicas, so writes are rejected as overloaded.
    WritesRefused(Lag),
    /// Some nodes are the primary of more or fewer partitions than their fair share.
    PrimariesUneven {
        /// Minimum number of partitions that have to change their primary before the distribution is even.
        moves: u64,
    },
    /// Some nodes have more or fewer replicas than their fair share.
    CopiesUneven {
        /// Minimum number of replicas that have to move before the distribution is even.
        moves: u64,
    },
    /// Replicas of the same partition share a zone, although another zone is available.
    ZonesShared {
        /// Number of such partitions.
        partitions: u64,
    },
    /// These partitions have reached their limit of idempotency keys, and reject calls with a new key.
    KeysFull(Troubled),
    /// A restore has begun, and has neither completed nor been abandoned.
    RestoreUnfinished {
        /// The restore's progress.
        stage: restore::Stage,
        /// The location of the backup.
        source: String,
    },
    /// A restore was abandoned, and no operator has accepted that yet.
    RestoreAbandoned {
        /// A description of the data that was not restored.
        missing: String,
    },
    /// The primaries can't read the stored states of these entities, so calls to them fail.
    EntitiesUnreadable {
        /// Number of such entities.
        entities: u64,
        /// The kinds of these entities, sorted.
        kinds: Vec<String>,
    },
    /// This node's certificate, or a certificate that signs it, expires soon.
    CertificateExpires {
        /// A human-readable description of the certificate and its expiry time.
        what: String,
        /// The expiry time, in seconds since 1970.
        expires_at: u64,
    },
    /// This node's certificate, or a certificate that signs it, has expired.
    CertificateExpired {
        /// A human-readable description of the certificate and its expiry time.
        what: String,
        /// The expiry time, in seconds since 1970.
        expires_at: u64,
    },
    /// A write to a member's disk is hanging, or hung recently.
    DiskStalled {
        /// The member.
        node: NodeName,
        /// The condition of the disk.
        stall: Stall,
        /// True if the voters, or the replicas of a partition, have too few working disks left.
        blocks_writes: bool,
    },
    /// A message that an entity sent has been waiting for a long time, or a full backlog rejects further
    /// messages.
    MessagesStuck {
        /// Number of waiting messages on the nodes that report this problem.
        messages: u64,
        /// The age of the oldest message.
        seconds: u64,
        /// Number of backlogs that are full.
        full: u64,
    },
    /// No handler accepted these messages. They are kept until an operator retries or drops them.
    DeadLetters {
        /// Number of dead letters.
        letters: u64,
    },
    /// A member's disk or memory is full or almost full.
    ShortOfRoom {
        /// The member.
        node: NodeName,
        /// The resource that is running out.
        resource: Resource,
        /// True if the member's partitions reject writes that need more space.
        is_full: bool,
        /// Number of bytes by which the member's data may still grow.
        room: u64,
        /// Number of bytes that the member may use.
        limit: u64,
    },
    /// These partitions acknowledge writes that only one replica has, although they should have more
    /// replicas.
    SingleReplica(Troubled),
    /// The last acknowledged writes of these partitions may be missing, after a failover in the mode `async`, a
    /// takeover or a power failure. The reason stays until an operator acknowledges it.
    WritesMaybeLost {
        /// The partitions, sorted.
        partitions: Vec<PartitionId>,
    },
    /// A member's table files are damaged, or reading them from the disk fails.
    TablesDamaged {
        /// The member.
        node: NodeName,
        /// Progress of the repair.
        stage: damage::Stage,
        /// The partitions.
        troubled: Troubled,
        /// Human-readable descriptions of the damaged ranges or the errors, for the first few partitions.
        details: Vec<String>,
        /// True if a primary is missing rows that it can't fetch from another replica.
        fails_requests: bool,
    },
    /// A member's disk or memory is full, and its partitions continue without that member's replicas.
    FullAndLeftOut {
        /// The member.
        node: NodeName,
        /// The resource that is full.
        resource: Resource,
        /// Number of bytes that the member may use.
        limit: u64,
    },
    /// A replicated worker in these partitions has data that the running version doesn't understand. The
    /// worker rejects changes, either now or later.
    UnknownData(Troubled),
    /// Some of the application's actors are hanging, failing or not running.
    #[non_exhaustive]
    ActorsTroubled {
        /// The member that reports them.
        node: NodeName,
        /// What is wrong with them.
        trouble: Trouble,
        /// Number of affected actors.
        actors: u64,
        /// The age of the oldest problem.
        seconds: u64,
        /// Human-readable examples: one actor for each of the first few kinds, with its message or error.
        details: Vec<String>,
    },
    /// A member's disk is slow, which delays elections and failovers.
    DiskSlow {
        /// The member.
        node: NodeName,
        /// Time that a durable write usually takes, in milliseconds.
        write_ms: u64,
    },
    /// A member has lost its lease, but keeps its in-memory actors for a grace period.
    NodeSilent {
        /// The member.
        node: NodeName,
    },
    /// The arbiter (the external tie-breaker) is failing, prevents this node from serving, or has allowed the
    /// cluster to continue after a loss.
    Arbiter {
        /// The type of problem.
        concern: ArbiterConcern,
        /// A human-readable description of the cause and the consequence.
        details: String,
    },
    /// Indexes are being built or can't be built, so lookups in them are rejected.
    IndexesNotReady {
        /// The kinds of entity that have these indexes, sorted.
        kinds: Vec<String>,
    },
    /// This node's HTTP port rejects streams or all requests, because too many connections are in use.
    HttpConnectionsFull {
        /// The maximum number of connections.
        limit: u64,
    },
    /// A share of some node's calls keeps failing, whatever the cause.
    CallsFailing {
        /// Number of recent calls that failed, or are about to fail.
        failed: u64,
        /// Number of recent calls to the same kinds on the same nodes.
        calls: u64,
        /// A human-readable description of the caller and the receiver with the most failures.
        worst: String,
    },
    /// A name directory (a shard of the registry) has used most of its capacity for names or metadata keys.
    DirectoryLow {
        /// The utilisation of whichever capacity is closer to its limit.
        percent: u64,
    },
    /// Changes in a member's partitions have been waiting for a projection for a long time.
    ProjectionStuck {
        /// The projection's kind and function, such as `cart.sales`.
        name: String,
        /// The member.
        node: NodeName,
        /// How long the changes have been waiting.
        seconds: u64,
        /// True if this member doesn't have the projection, although another member has it.
        is_missing: bool,
    },
    /// Schedules, timers, tasks, effects, projections or sent messages keep failing without a success, or actors keep restarting.
    #[non_exhaustive]
    WorkFailing {
        /// Number of failures since the work last succeeded.
        failures: u64,
        /// The time since the first of these failures.
        seconds: u64,
        /// Human-readable examples of the failing work, each with a key and the last error.
        details: Vec<String>,
    },
    /// A member's wall clock differs from the clocks of most other members.
    ClockSkewed {
        /// The member.
        node: NodeName,
        /// The difference between the clocks.
        seconds: u64,
        /// True if the member's clock is ahead of the others.
        is_ahead: bool,
    },
    /// An operator has removed this node from the cluster, but its process is still running.
    NodeLeft,
    /// The cluster stores data of entities or replicated workers that no member declares.
    KindsUndeclared {
        /// The names of these kinds, sorted.
        kinds: Vec<String>,
    },
    /// Replicas keep all their changes, because their present state isn't written or wouldn't read back.
    SnapshotsFailing {
        /// The first member that reports this.
        node: NodeName,
        /// The partitions.
        troubled: Troubled,
        /// The reason for the first partition. It names the kind and the field, if one is the cause.
        cause: String,
    },
    /// Replicas of a worker have recently differed, although they ran the same program. They took the primary's state.
    ReplicasDiffered {
        /// The first member that reports this.
        node: NodeName,
        /// The partitions.
        troubled: Troubled,
        /// The kind and the likely cause.
        cause: String,
    },
    /// This node's default data directory lies in a container's own layer or in memory, so its data won't last.
    DataDirTemporary {
        /// This node.
        node: NodeName,
    },
}

impl Reason {
    /// Returns whether the arbiter has paused the reporting node.
    pub(super) const fn is_pause(&self) -> bool {
        matches!(self, Self::Arbiter { concern: ArbiterConcern::Paused, .. })
    }

    /// Returns whether the reason can be the root cause of an outage that the other reasons follow from.
    pub(super) const fn is_first_cause(&self) -> bool {
        use ArbiterConcern::{Failing, Paused, Waiting};
        matches!(self, Self::Arbiter { concern: Failing | Paused | Waiting, .. })
    }

    /// Identifies the reason. It stays the same reason if only its numbers change.
    pub(super) fn key(&self) -> ReasonKey {
        ReasonKey { code: self.code(), node: self.node().cloned() }
    }
}

/// Names sorted partitions, and joins consecutive ones.
fn ranges(partitions: &[PartitionId]) -> String {
    let runs = partitions.chunk_by(|one, next| one.group == next.group && one.index + 1 == next.index);
    let named = runs.map(|run| match run {
        [first, .., last] => format!("{first} to {last}"),
        _ => run[0].to_string(),
    });
    named.collect::<Vec<_>>().join(", ")
}

/// Identity of a reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReasonKey {
    pub(super) code: &'static str,
    pub(super) node: Option<NodeName>,
}

impl fmt::Display for Reason {
    /// Text for people, with the most important numbers.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The loss of a node affects both groups of partitions, so the count can exceed the cluster's number of
        // partitions.
        let of = |one: &Troubled| match one.partitions {
            1 => one.first.to_string(),
            count => format!("{count} partitions or name directories (such as {})", one.first),
        };
        let are = |count: u64| if count == 1 { "is" } else { "are" };

        match self {
            Self::NoPlan => f.write_str("this node has no snapshot yet"),
            Self::NotMember => f.write_str("this node is not a member yet"),
            Self::NoLeader => f.write_str("the cluster has no leader"),
            Self::NoLease => f.write_str("this node has no lease: it cannot reach a majority of the voters"),
            Self::Arbiter { details, .. } => f.write_str(details),
            Self::NodeLost { node } => write!(f, "{node} is lost"),
            Self::NodeSilent { node } => write!(f, "{node} is silent, and calls to its actors are waiting"),
            Self::NodeAway { node } => write!(f, "{node} has stopped and is expected back"),
            Self::NodeUnreachable { node } => write!(f, "{node} cannot be reached from this node"),
            Self::NodeRestarted { node } => write!(f, "{node} has restarted and is not a member again yet"),
            Self::FailbackPaused(PausedFailback { node, failures, seconds_left }) => write!(
                f,
                "{node} has failed {failures} times in a row, and gets its primaries back in {seconds_left} s"
            ),
            Self::DiskSlow { node, write_ms } => {
                write!(f, "the disk of {node} takes {write_ms} ms for a durable write")
            }
            Self::VotersSlow { round_trip_ms, limit_ms } => write!(
                f,
                "a majority of the voters takes {round_trip_ms} ms to respond, and leases expire above {limit_ms} ms; \
                 check their network and disks, or lengthen the lease with `tumen cluster set lease`"
            ),
            Self::LinkCut { links } => {
                let named = links.iter().take(LINKS_NAMED_MAX).map(ToString::to_string);
                let more = links.len().saturating_sub(LINKS_NAMED_MAX);
                let more = (more > 0).then(|| format!("{more} more links are cut"));
                f.write_str(&named.chain(more).collect::<Vec<_>>().join("; "))
            }
            Self::PartitionsLost(one) => {
                write!(f, "{} {} lost: too few replicas are left", of(one), are(one.partitions))
            }
            Self::PartitionsUnserved(one) => {
                write!(f, "{} {} without a primary", of(one), are(one.partitions))
            }
            Self::PartitionsStalled(one) => {
                let are = are(one.partitions);
                write!(f, "{} {are} stalled: too few replicas are available to accept writes", of(one))
            }
            Self::SingleReplica(one) => {
                write!(f, "writes to {} reach only one replica, and are lost if that replica is lost", of(one))
            }
            Self::WritesMaybeLost { partitions } => write!(
                f,
                "the last acknowledged writes before a failover in the mode async, a takeover or a power failure may \
                 be missing in {}; check them, and then clear this warning with `tumen partition acknowledge`",
                ranges(partitions)
            ),
            Self::PartitionsOpening(one) => {
                let are = are(one.partitions);
                write!(f, "{} {are} not open yet: the primary is waiting for other replicas", of(one))
            }
            Self::CopiesMissing { troubled: unhealthy, copies, wanted } => {
                write!(f, "{copies} of {wanted} replicas {} missing, in {}", are(*copies), of(unhealthy))
            }
            Self::CopiesJoining { troubled: unhealthy, copies, wanted } => {
                write!(
                    f,
                    "{copies} of {wanted} replicas {} not in sync yet, in {}",
                    are(*copies),
                    of(unhealthy)
                )
            }
            Self::CopiesBehind(Lag { troubled: unhealthy, entries, limit }) => {
                let first = unhealthy.first;
                write!(f, "a replica of {first} lags by {entries} entries, the limit is {limit}")
            }
            Self::WritesRefused(Lag { troubled: unhealthy, entries, .. }) => {
                let first = unhealthy.first;
                write!(f, "{first} rejects writes: {entries} log entries are waiting for other replicas")
            }
            Self::RestoreUnfinished { source, .. } if source == restore::AWAITED => f.write_str(
                "the cluster runs nothing until a backup is restored; run `tumen restore DIR`, or start with an \
                 empty cluster with `tumen restore --abandon`",
            ),
            Self::RestoreAbandoned { missing } => write!(
                f,
                "a restore was abandoned, and the cluster is missing {missing}; restore a whole backup, or \
                 keep the current data with `tumen restore --accept`"
            ),
            Self::RestoreUnfinished { stage, source } => {
                write!(f, "the restore of {source} is unfinished: {}; {}", stage.effect(), restore::ADVICE)
            }
            Self::CallsFailing { failed, calls, worst } => write!(
                f,
                "calls keep failing ({failed} of the last {calls} to the same receivers), most often {worst}"
            ),
            Self::WorkFailing { details, .. } => write!(f, "background work keeps failing: {}", details.join("; ")),
            Self::ClockSkewed { node, seconds, is_ahead: true } => {
                write!(f, "the clock of {node} is {seconds} s ahead, so its schedules and reminders fire early")
            }
            Self::ClockSkewed { node, seconds, is_ahead: false } => {
                write!(f, "the clock of {node} is {seconds} s behind, so its schedules and reminders fire late")
            }
            Self::NodeLeft => f.write_str("this node has left the cluster; stop its process"),
            Self::DirectoryLow { percent } => write!(
                f,
                "a name directory has used {percent} % of its capacity for names or metadata keys; at 100 %, no \
                 further child can start or save state in that directory; `tumen children states` lists the kept states \
                 of children; delete them with `tumen children delete-states`, or let them expire with \
                 `Supervision::keep_state_for`"
            ),
            Self::DataDirTemporary { node } => write!(
                f,
                "the default data directory of {node} is in a container's own layer or in memory, so its data is lost \
                 when the container is replaced or the machine restarts; set data_dir (TUMEN_DATA_DIR) to a directory \
                 on a volume, or set memory_only (TUMEN_MEMORY_ONLY=true) to accept the loss"
            ),
            Self::HttpConnectionsFull { limit } => write!(
                f,
                "this node rejects HTTP streams or requests at its limit of {limit} connections; raise \
                 http_connections, or add nodes"
            ),
            Self::CertificateExpires { what, .. } | Self::CertificateExpired { what, .. } => {
                f.write_str(what)
            }
            Self::DiskStalled { node, stall: Stall::Recovering, .. } => {
                write!(f, "the disk of {node} was stalled recently, and is not considered stable yet")
            }
            Self::DiskStalled { node, blocks_writes: false, .. } => {
                write!(f, "the disk of {node} is stalled")
            }
            Self::DiskStalled { node, .. } => {
                write!(f, "the disk of {node} is stalled, and too few working disks are left to accept writes")
            }
            Self::ShortOfRoom { node, resource, is_full: true, limit, .. } => {
                let what = resource.name();
                let limit = ByteSize(*limit);
                let advice = resource.advice();
                write!(
                    f,
                    "the {what} of {node} is full (limit {limit}), so its partitions reject writes that need \
                     more space; {advice}"
                )
            }
            Self::FullAndLeftOut { node, resource, limit } => write!(
                f,
                "the {} of {node} is full (limit {}), so its partitions continue without its replicas; {}",
                resource.name(),
                ByteSize(*limit),
                resource.advice()
            ),
            Self::ShortOfRoom { node, resource, room: capacity, limit, .. } => {
                let what = resource.name();
                let capacity = ByteSize(*capacity);
                let limit = ByteSize(*limit);
                write!(
                    f,
                    "the {what} of {node} is almost full, {capacity} of {limit} are left for data; {}",
                    resource.advice()
                )
            }
            Self::TablesDamaged { node, stage, troubled: unhealthy, details, .. } => {
                write!(f, "{node} {}: {}", stage.predicate(), details.join("; "))?;
                match unhealthy.partitions.saturating_sub(details.len() as u64) {
                    0 => Ok(()),
                    more => write!(f, "; and in {more} more partitions"),
                }
            }
            Self::ActorsTroubled { node, details, .. } => write!(f, "{node} reports: {}", details.join("; ")),
            Self::SnapshotsFailing { node, troubled, cause } => write!(
                f,
                "{node} can't replace the changes of {} by a state snapshot, so they pile up ({cause}); no data is lost",
                of(troubled)
            ),
            Self::ReplicasDiffered { node, troubled, cause } => write!(
                f,
                "{node} has found replicas that differed in {}, and repairs them from the primary; the likely cause is in \
                 the worker {cause}",
                of(troubled)
            ),
            Self::UnknownData(one) => write!(
                f,
                "a replicated worker in {} has data that the running version doesn't understand, and rejects \
                 changes now or will soon",
                of(one)
            ),
            Self::KeysFull(one) => {
                write!(
                    f,
                    "calls with a new idempotency key are rejected in {} until older keys expire: {KEYS_FULL}",
                    of(one)
                )
            }
            Self::PrimariesUneven { moves } => {
                write!(f, "primaries are unevenly distributed: {moves} have to move")
            }
            Self::CopiesUneven { moves } => {
                write!(f, "replicas are unevenly distributed: {moves} have to move")
            }
            Self::MessagesStuck { messages, seconds, full } => {
                let rejection = if *full > 0 { ", and further ones are refused" } else { "" };
                write!(
                    f,
                    "sent messages, effects or projections are waiting ({messages}, the oldest for {seconds} s){rejection}; \
                     `tumen messages failing` shows why"
                )
            }
            Self::ProjectionStuck { name, node, seconds, is_missing: true } => write!(
                f,
                "the projection {name} has not run on {node} for {seconds} s, because that node doesn't have \
                 the projection or has not enabled it"
            ),
            Self::ProjectionStuck { name, node, seconds, is_missing: false } => {
                write!(f, "the projection {name} lags by {seconds} s on {node}")
            }
            Self::DeadLetters { letters } => {
                let noun = if *letters == 1 { "message" } else { "messages" };
                write!(
                    f,
                    "no handler accepted {letters} {noun}; `tumen messages dead` lists the dead letters"
                )
            }
            Self::IndexesNotReady { kinds } => {
                write!(
                    f,
                    "indexes of {} are not ready and reject lookups; `tumen status` shows their build progress",
                    kinds.join(", ")
                )
            }
            Self::KindsUndeclared { kinds } => write!(
                f,
                "the cluster stores data of {}, which no member declares; register the kind again to use the data, \
                 or delete the data with `tumen kinds delete {}`",
                kinds.join(", "),
                if let [kind] = &kinds[..] { kind } else { "KIND" }
            ),
            Self::EntitiesUnreadable { entities, kinds } => {
                let noun = if *entities == 1 { "entity" } else { "entities" };
                let kinds = kinds.join(", ");
                write!(
                    f,
                    "{entities} {noun} ({kinds}) cannot be read; `tumen entity unreadable KIND` lists the keys"
                )
            }
            Self::ZonesShared { partitions } => {
                write!(
                    f,
                    "{partitions} partitions have several replicas in the same zone, although another zone is available"
                )
            }
        }
    }
}
