//! Cluster membership and coordination: which nodes are members, which of them may serve, and which snapshot is current.
//!
//! ```text
//! greeting           the first messages of two nodes, and the reasons to refuse a peer
//! recovery           continues a cluster without the majority of its voters, on an operator's request
//! arbiter            lets one record outside decide which generation may serve
//! sides              continues and merges the sides of a split cluster, if availability has priority
//! seed_refusals      when a node stops trying to join
//! member             a node's description of itself, its committed status, and how their facts are spelled
//! feature            abilities of a node that earlier versions lack
//! format             the format of a cluster's data, and the switch to the newest one
//! kinds              which kind a number in a log stands for, and when a kind may run
//! loopback           what a refused dial of a node's address proves
//! settings           settings that a running cluster can change, and how a node's own compare with them
//! mark               facts about how a node was started that others need
//! labels             words by which an operator describes a node
//! founding           when a node founds a cluster, and its record of the former one
//! draft              derives the next snapshot: promotions, epochs, handovers
//! snapshot           one committed snapshot: members, epochs, replicas
//! replica_set        the committed list of a partition's replicas that count for quorums
//! local_view         what one node can confirm of a snapshot, by its lease and its sessions
//! proposed_snapshot  a proposed snapshot, without what only steps change
//! membership         discovers and suspects nodes (foca inside); makes no decisions
//! store_rollback     detects data directories that went back in time
//! lease              which nodes may serve, and until when
//! silence            members without a lease that keep their memory for a grace
//! requirements       the features without which a node would misread the data, and can't join
//! requests           requests to the leader and to primaries
//! frames             the messages of the lease and of the coordinator
//! coordinator        when to make a new snapshot, and what must be released first
//! departures         nodes that stop, leave or are drained on purpose
//! drains             an operator's requests to move a node's replicas, and their progress
//! weights            weights that operators set for running nodes
//! pins               places of children and primaries that an operator or the load has chosen
//! control            the replicated state and its commands
//! configuration      the cluster's own values, the same on every node
//! floor              the lowest write quorum to which failures and stops can lead
//! accepted_losses    the parts of logs that operators have given up
//! power_cuts         the partitions that may have lost writes in a power cut
//! reserved_keys      the configuration keys that are reserved for tumen
//! restore            the record of an unfinished restore
//! health             health of the cluster, with reasons and numbers
//! margin             what stops without a set of nodes, and how many nodes or zones may fail
//! zones              how many zones a quorum can spare, and zones that look mistaken
//! trouble            what can be wrong with an actor
//! voters             which nodes vote in Raft
//! election           when a voter stands for election
//! transport          when to dial again, how many bytes may be in flight, which requests have expired
//! topics             publish and subscribe: retained values, order per publisher
//! ```

pub mod arbiter;
pub mod backup;
pub mod configuration;
pub mod consensus;
pub mod deploys;
pub mod feature;
pub mod health;
pub mod membership;
pub mod placement;
pub mod recovery;
pub mod replication;
pub mod topics;
pub mod transport;
