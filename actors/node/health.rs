//! Collects the facts that only some nodes can observe, so that every node can assess the cluster's health.
//!
//! A problem, such as a stuck actor, is reported in these steps:
//!
//! 1. The file for that sort of problem, here `actor_reports`, checks this node at intervals.
//! 2. `retained_report` publishes the finding on a topic that retains each node's last report.
//! 3. On every node, the same file reads the reports of all members, and passes them to the health monitor. The monitor
//!    keeps the last reasons of each [`Source`](crate::cluster::health_monitor::Source), and any crate can add a source.
//! 4. The monitor announces each change of health as one of the `events`.
//!
//! `periodic_checks` covers what no event reports, and `crashes` reports code that terminates the process.
//!
//! # Sources
//!
//! **Local view.** A node without a lease receives no new snapshots, so its last snapshot may list dead nodes as up.
//! `core/cluster/membership/local_view.rs` therefore combines the snapshot with the state of the lease, the sessions
//! and the lost partitions. Every interface uses this combined view. `actors/node/arbiter/outage.rs` distinguishes an
//! outage of the arbiter from a network partition. `actors/node/runtime/knowledge.rs` decides whether something that
//! is missing from the node's tables is really missing from the cluster.
//!
//! **Health** (`core/cluster/health.rs`). Only a partition's primary knows which replicas are complete. The primary
//! reports only what differs from the snapshot, so a stable cluster sends no reports. A report is valid only for the
//! epoch in which it was made.
//!
//! A problem that blocks requests affects health after at most 2 s, which is longer than an ordinary move takes. If
//! the cluster isn't healthy yet, the problem counts immediately. The reason is that after a restart, the nodes are
//! back before their partitions serve.
//!
//! **The margin** is the number of failures that the cluster can tolerate (`core/cluster/health/margin.rs`). Each
//! requirement of the cluster has the form "so many of these nodes": a majority of the voters, a partition's smallest
//! write quorum, or one node that can run a kind. `Needs::without` returns the requirements that would be unmet
//! without a given set of nodes. The margin is the smallest surplus among all requirements.
//!
//! The leader computes the margin, because between two snapshots only the voters know the counted replicas. Every node
//! remembers what the margin was before a node was lost (`margin/watch.rs`).
//!
//! **Outcomes of calls** reveal faults that no other health check detects. The router (for partitions) and the
//! messenger (for names) count each call in a fixed-size table, without taking a lock or reading a clock
//! (`actors/calls/outcomes.rs`). Twice a second, `core/cluster/health/outcomes.rs` evaluates the counts, and the node
//! publishes persistent failures as a retained value on the topic `calls`. Calls in flight are counted by the half
//! second in which they began, so hanging calls become visible before they time out.
//!
//! **Outcomes of background work** are counted in one place (`actors/supervision/work.rs`), whenever a schedule,
//! timer, task, effect, projection or sent message finishes. Counting a success takes no lock.
//! `core/supervision/work.rs` evaluates the failures since the last success, and the nodes share the streaks of
//! workers and children (`core/supervision/streak_table.rs`), because a failing child moves from node to node. The
//! schedules of children are judged by their stored results instead. `actors/node/health/work_reports.rs` combines
//! these sources.
//!
//! **Clocks.** The reply to each ping carries the peer's wall-clock time, which `core/cluster/health/clocks.rs`
//! compares with the median.
//!
//! **Usage** (`actors/usage.rs`) is measured in `SupervisedInstance::run`, where handlers run. A countdown for each
//! thread and method selects the handlers to sample, so all other fast handlers take no lock and read no clock.
//! Samples, slow handlers and shed calls are recorded in fixed-size tables. `tumen top` asks each node for its busiest
//! rows, and adds them up (`src/node/health/top.rs`).
//!
//! **Invariants.** The invariant monitor (`core/partitions/invariants.rs`) looks for two boots that serve the same
//! epoch, for counters that go backwards, and for requests that complete twice or never. Machines have no common
//! clock, so only tests can check that two nodes were never primary at the same moment.
//!
//! **The observer** behind `tumen tree` (`actors/supervision/survey.rs`) reads the watchdog's records and sends no
//! messages, so a stuck actor doesn't delay it. tumen's own actors run inside the wrapper `Observed`. Their messages
//! update a counter themselves, because ractor doesn't expose the length of a mailbox.
//!
//! **Events and dashboard.** A single writer derives events from reports and from the differences between snapshots,
//! and stores them in a ring buffer (`src/node/health/events.rs`). The dashboard (`src/http/health/console`) computes
//! rates from running totals, so a node doesn't need to keep a history of its load.

pub(crate) mod actor_reports;
pub(crate) mod call_reports;
pub(crate) mod crashes;
pub(crate) mod events;
pub(crate) mod link_reports;
pub(crate) mod partition_reports;
pub(crate) mod periodic_checks;
pub mod retained_report;
pub(crate) mod work_reports;
