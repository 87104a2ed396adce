//! `GET /metrics`: the counters of this node in the text format of Prometheus (version 0.0.4).
//!
//! ```text
//!  invariants · request ledger · replicas and their phases · snapshot · lease · consensus · names ─▶ Page ─▶ text
//! ```

mod actors;
mod backup;
#[cfg(feature = "entities")]
mod entities;
mod jobs;
mod margin;
mod page;
#[cfg(feature = "entities")]
mod projections;
mod shards;
mod storage;
mod streams;
mod work;

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use tumen_actors::calls::call_durations::BUCKET_BOUNDS_US;
use tumen_actors::partitions::promotions;
use tumen_actors::platform;
use tumen_actors::replication::phases::{self, MODES, ReplicationStats};
use tumen_actors::store::COMMIT_DURATIONS;
use tumen_core::GroupId;
use tumen_core::cluster::deploys::format::Format;
use tumen_core::cluster::health::Status;
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::membership::member::{self, Member};
use tumen_core::partitions::request_stats::Reason;
use tumen_core::sorting::CollectOrdered;

#[cfg(feature = "entities")]
use self::entities::put as put_entities;
use self::page::{Kind, Page, Seconds};
#[cfg(feature = "entities")]
use self::projections::put as put_projections;
use crate::http::app::AppState;
use crate::http::shapes::NodeStorage;
use crate::node::health::cluster_health::two_clusters;
use crate::node::{Node, PartitionStats};

/// Content type of the response.
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) async fn metrics(State(app): State<AppState>) -> Response {
    ([(CONTENT_TYPE, TEXT), (CACHE_CONTROL, "no-store")], page(&app)).into_response()
}

fn page(app: &AppState) -> String {
    let mut page = Page::default();
    let node = &app.node;
    put_node(&mut page, node);
    put_cluster(&mut page, node);
    put_health(&mut page, node);
    margin::put(&mut page, node);
    backup::put(&mut page, node);
    put_invariants(&mut page, node);
    put_requests(&mut page, node);
    put_promotions(&mut page, node);
    put_merges(&mut page, node);
    put_replication(&mut page, node);
    put_names(&mut page, node);
    put_exchange(&mut page, node);
    put_entities(&mut page, node);
    put_backlogs(&mut page, node);
    put_projections(&mut page, node);
    actors::put(&mut page, node);
    let jobs = node.admin().jobs();
    work::put(&mut page, node, &jobs);
    jobs::put(&mut page, &jobs);
    shards::put(&mut page, node);
    streams::put(&mut page, node);
    storage::put(&mut page, &NodeStorage::of(node.runtime()));
    put_durations(&mut page, app);
    put_queues(&mut page, node);
    put_limits_used(&mut page, node);
    put_round_trips(&mut page, node);
    put_process(&mut page, node);
    #[cfg(feature = "metrics")]
    page.text.push_str(&crate::telemetry::recorder::render());
    page.text
}

fn put_durations(page: &mut Page, app: &AppState) {
    let calls = "Calls from this node to workers, entities and names, with their retries.";
    for (name, help, durations) in [
        ("tumen_call_seconds", calls, app.node.runtime().router().durations()),
        ("tumen_http_request_seconds", "HTTP requests, until the head of the response.", &app.durations),
    ] {
        page.family(name, Kind::Histogram, help);
        for (outcome, counts) in durations.read() {
            page.histogram(&[("outcome", outcome.name())], &counts, &BUCKET_BOUNDS_US);
        }
    }
    page.family("tumen_fsync_seconds", Kind::Histogram, "Commits to the data directory, with their fsyncs.");
    page.histogram(&[], &COMMIT_DURATIONS.read(), &BUCKET_BOUNDS_US);
    page.family(
        "tumen_unsynced_seconds",
        Kind::Gauge,
        "Age of the oldest change that the node's disk lacks.",
    );
    page.sample(&[], app.node.runtime().replication().unsynced_age().as_secs_f64());
    let health = app.node.health();
    let mut own = health.reasons.iter().filter(|reason| reason.node() == Some(app.node.name()));
    let is_stalled = own.any(|reason| reason.code() == "disk_stalled");
    page.gauge("tumen_disk_stalled", "1 while the node's disk counts as stalled.", u64::from(is_stalled));
}

fn put_queues(page: &mut Page, node: &Node) {
    let (all, most) = node.runtime().worker_table().waiting();
    page.gauge("tumen_mailbox_messages", "Messages that wait for workers and entities.", to_u64(all));
    page.gauge("tumen_mailbox_messages_max", "Messages in the fullest mailbox.", to_u64(most));
    let counts = node.runtime().transport().counts();
    let help = "Messages that were not sent because the queue for their node was full.";
    page.counter("tumen_send_queue_full_total", help, counts.overloaded);
    let help = "Connections to the cluster port that were refused, or closed because of invalid data or certificates.";
    page.counter("tumen_connections_rejected_total", help, counts.rejected + counts.hostile);
    let tokio = tokio::runtime::Handle::current().metrics();
    page.gauge("tumen_tasks", "Tasks of the tokio runtime.", to_u64(tokio.num_alive_tasks()));
    page.gauge(
        "tumen_tasks_queued",
        "Tasks in the runtime's global queue.",
        to_u64(tokio.global_queue_depth()),
    );
}

fn put_limits_used(page: &mut Page, node: &Node) {
    page.family("tumen_capacity_used_ratio", Kind::Gauge, "Used part of each fixed limit that fills slowly.");
    for (limit, used) in node.runtime().limits_used() {
        page.sample(&[("limit", limit)], format_args!("{used:.4}"));
    }
}

fn put_round_trips(page: &mut Page, node: &Node) {
    let help = "Last round trip of a request to each connected node, with the queues of both nodes.";
    page.family("tumen_peer_round_trip_seconds", Kind::Gauge, help);
    for (peer, time) in node.round_trips().latest() {
        page.sample(&[("peer", peer.as_str())], time.as_secs_f64());
    }
}

fn put_process(page: &mut Page, node: &Node) {
    page.family("process_cpu_seconds_total", Kind::Counter, "CPU time, user and system.");
    page.sample(&[], platform::processor_time().as_secs_f64());
    let expires_at = node.secrets().tls().map(|tls| tls.credentials().expiry.at);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory.", platform::resident_memory()),
        ("process_threads", "Threads.", platform::threads()),
        ("process_open_fds", "Open file descriptors.", platform::open_files::count()),
        ("process_max_fds", "Limit of open file descriptors.", platform::open_files::limit()),
        (
            "tumen_certificate_expiry_timestamp_seconds",
            "Earliest expiry of this node's certificate, its intermediate ones and its authority.",
            expires_at,
        ),
    ] {
        value.into_iter().for_each(|value| page.gauge(name, help, value));
    }
}

#[cfg(not(feature = "entities"))]
const fn put_entities(_: &mut Page, _: &Node) {}

#[cfg(not(feature = "entities"))]
const fn put_projections(_: &mut Page, _: &Node) {}

fn put_backlogs(page: &mut Page, node: &Node) {
    let backlog = node.entity_kinds().backlog();
    let help = "Sent messages that wait in the partitions that this node leads.";
    page.gauge("tumen_messages_waiting", help, backlog.waiting);
    page.gauge("tumen_messages_waiting_bytes", "Length of these messages.", backlog.waiting_len);
    page.family("tumen_messages_oldest_seconds", Kind::Gauge, "Age of the oldest of these messages.");
    let age = backlog.age(node.runtime().lease_guard().clock().unix());
    page.sample(&[], Seconds(u64::try_from(age.as_micros()).unwrap_or(u64::MAX)));
    page.gauge(
        "tumen_messages_failing",
        "Entities whose next message has failed and is tried again.",
        backlog.failing,
    );
    page.gauge("tumen_message_backlogs_full", "Backlogs that refuse further messages.", backlog.full);
    page.gauge("tumen_messages_delayed", "Sent messages whose delay has not ended.", backlog.delayed);
    page.gauge("tumen_messages_dead", "Dead letters.", backlog.dead);
}

fn put_node(page: &mut Page, node: &Node) {
    let runtime = node.runtime();
    let id = node.id();
    page.family("tumen_info", Kind::Gauge, "Always 1. The labels identify this node.");
    let cluster = node.config().cluster.to_string();
    let boot = format!("{:x}", id.boot.0);
    let labels = [
        ("cluster", &*cluster),
        ("node", id.node.as_str()),
        ("boot", &*boot),
        ("version", env!("CARGO_PKG_VERSION")),
    ];
    page.sample(&labels, 1);

    let help = "1 for each process that this node has seen crash or disappear in the last 10 minutes.";
    page.family("tumen_node_lost", Kind::Gauge, help);
    for lost in node.event_log().recently_lost() {
        page.sample(&[("node", lost.node.as_str()), ("boot", &format!("{:x}", lost.boot.0))], 1);
    }

    let ready = u64::from(node.readiness().check(crate::node::Probe::default()).is_none());
    page.gauge("tumen_ready", "1 if this node is ready, as GET /ready reports.", ready);

    let lease = runtime.lease_guard();
    page.gauge(
        "tumen_lease_held",
        "1 if this node holds a lease and may answer requests.",
        u64::from(lease.is_open()),
    );
    page.family("tumen_lease_remaining_seconds", Kind::Gauge, "Remaining time of this node's lease.");
    let left = lease.lease_end().since(lease.now());
    page.sample(&[], Seconds(u64::try_from(left.as_micros()).unwrap_or(u64::MAX)));
    if let Some(lease) = node.admin().lease() {
        page.family(
            "tumen_lease_seconds",
            Kind::Gauge,
            "Length of the cluster's lease, with the reason for it.",
        );
        let length = Seconds(u64::try_from(lease.length.as_micros()).unwrap_or(u64::MAX));
        page.sample(&[("reason", lease.reason.code())], length);
    }

    if let Some((len, age)) = runtime.arbiter_copy() {
        page.gauge("tumen_arbiter_copy_bytes", "Size of the arbiter's copy of the children.", len as u64);
        page.family(
            "tumen_arbiter_copy_age_seconds",
            Kind::Gauge,
            "Time since the arbiter's copy last had all changes.",
        );
        page.sample(&[], Seconds(u64::try_from(age.as_micros()).unwrap_or(u64::MAX)));
    }
}

fn put_cluster(page: &mut Page, node: &Node) {
    let runtime = node.runtime();
    let known = node.cluster().view();
    let consensus = runtime.raft_metrics();
    let view = known.as_ref().map(|known| known.view());
    let snapshot = view.map(|view| view.snapshot());
    let consensus = consensus.borrow().clone();

    page.gauge(
        "tumen_plan_version",
        "Version of the newest snapshot that this node knows.",
        node.admin().current_epoch().0,
    );
    let help = "Format of the cluster's data, or 0 without a snapshot.";
    page.gauge("tumen_data_format", help, snapshot.map_or(0, |snapshot| snapshot.format().number().into()));
    page.gauge(
        "tumen_data_format_newest",
        "Newest format that this node knows.",
        Format::NEWEST.number().into(),
    );

    page.gauge("tumen_term", "Newest term of a leader that this node knows.", runtime.term().0);
    let is_leader = node.cluster().leader().as_ref() == Some(node.name());
    page.gauge("tumen_leader", "1 if this node is the leader.", u64::from(is_leader));
    page.counter(
        "tumen_elections_total",
        "Number of leader changes that this node has seen.",
        consensus.elections,
    );
    page.counter(
        "tumen_candidacies_total",
        "Number of elections that this node has started.",
        consensus.candidacies,
    );
    page.gauge(
        "tumen_nodes_alive",
        "Number of live nodes, including this one.",
        to_u64(node.live_nodes().len()),
    );

    let help = "Members in the newest snapshot, by state. unreachable: this node is cut off from the majority and from these members. restarted: a new process runs, and is not admitted yet.";
    page.family("tumen_members", Kind::Gauge, help);
    for state in ["up", "leaving", "away", "lost", "unreachable", "restarted", "silent"] {
        let has_state = |view: &LocalView<'_>, one: &Member| view.state_of(one.id(), one.status) == state;
        let of =
            |view: LocalView<'_>| view.snapshot().members.iter().filter(|one| has_state(&view, one)).count();
        page.sample(&[("state", state)], to_u64(view.map_or(0, of)));
    }

    let stats = view.map(PartitionStats::of).unwrap_or_default();
    page.gauge("tumen_partitions", "Number of partitions.", stats.total_partitions.into());
    let served: u32 = stats.partitions_per_node.values().sum();
    let unserved = stats.total_partitions.saturating_sub(served);
    let help = "Partitions that are not served, because they are lost or have no primary. All partitions if this node is cut off.";
    page.gauge("tumen_partitions_unserved", help, unserved.into());

    let help = "Difference between the highest and the lowest number of primaries on a node. Different weights increase it.";
    let is_candidate = |name: &&str| {
        let member = snapshot.and_then(|snapshot| snapshot.member(name));
        member.is_some_and(|member| member.status == member::Status::Up && member.info.weight > 0)
    };
    page.gauge("tumen_partition_imbalance", help, imbalance(&stats, is_candidate));
}

fn put_health(page: &mut Page, node: &Node) {
    let health = node.health();
    let help = "Health of the cluster as this node sees it: 0 healthy, 1 degraded, 2 critical.";
    page.gauge("tumen_health", help, health.status as u64);
    page.family("tumen_health_reasons", Kind::Gauge, "1 for each reason why the cluster is not healthy.");
    for reason in &health.reasons {
        let code = reason.code();
        let node = reason.node().map_or("", |node| node.as_str());
        page.sample(&[("code", code), ("status", reason.status().name()), ("node", node)], 1);
    }
    if let Some(rival) = two_clusters(node.runtime(), &node.config().cluster) {
        page.sample(&[("code", &rival.code), ("status", rival.status.name()), ("node", "")], 1);
    }

    page.family("tumen_health_nodes", Kind::Gauge, "Members by health status.");
    for status in [Status::Healthy, Status::Degraded, Status::Critical] {
        let count = health.nodes.iter().filter(|node| node.status == status).count();
        page.sample(&[("status", status.name())], to_u64(count));
    }

    page.family("tumen_health_partitions", Kind::Gauge, "Partitions by health status.");
    let tally = health.tally(GroupId::Users);
    for status in [Status::Healthy, Status::Degraded, Status::Critical] {
        page.sample(&[("status", status.name())], tally[status as usize]);
    }

    let (healthy, wanted) = health.replicas(GroupId::Users);
    page.gauge("tumen_copies_wanted", "Number of replicas that the partitions should have.", wanted);
    page.gauge(
        "tumen_copies_healthy",
        "Number of replicas that are reachable and count for quorums.",
        healthy,
    );
}

/// Returns the difference between the highest and the lowest number of primaries on these nodes.
fn imbalance(stats: &PartitionStats, is_one: impl Fn(&&str) -> bool) -> u64 {
    let of = stats.partitions_per_node.iter().filter(|(name, _)| is_one(&name.as_str()));
    let counts: Vec<u32> = of.map(|(_, count)| *count).collect();
    let most = counts.iter().max().copied();
    let least = counts.iter().min().copied();
    u64::from(most.unwrap_or(0) - least.unwrap_or(0))
}

fn put_invariants(page: &mut Page, node: &Node) {
    let report = node.admin().invariants();
    let help =
        "Detected violations of invariants. A value above 0 means a bug in tumen: see GET /invariants.";
    page.gauge("tumen_invariant_violations", help, report.violations);
    page.family("tumen_invariant_violations_by", Kind::Gauge, "Detected violations by invariant.");
    for (invariant, tally) in &report.invariants {
        page.sample(&[("invariant", invariant)], tally.violations);
    }
    page.family("tumen_invariant_observations_total", Kind::Counter, "Number of checks by invariant.");
    for (invariant, tally) in &report.invariants {
        page.sample(&[("invariant", invariant)], tally.observations);
    }
}

fn put_requests(page: &mut Page, node: &Node) {
    let stats = node.admin().ledger();
    let total = stats.total();
    let help = "Requests to partitions on this node, by result.";
    page.family("tumen_requests_total", Kind::Counter, help);
    page.sample(&[("ending", "answered"), ("reason", "")], total.answered());
    page.sample(&[("ending", "expired"), ("reason", "")], total.expired());
    for reason in Reason::all() {
        page.sample(&[("ending", "rejected"), ("reason", reason.code())], total.rejected(reason));
    }
    page.counter("tumen_requests_sent_total", "Requests to partitions on this node.", total.sent());
    let help = "Expired requests for which it is unknown whether they were carried out.";
    page.counter("tumen_requests_unknown_total", help, total.unknown());
    page.gauge("tumen_requests_open", "Requests in progress.", total.open());
    let handovers = stats.accounts().map(|(_, account)| account.handovers_total()).sum();
    page.counter("tumen_handovers_total", "Partitions that this node has handed over.", handovers);
}

fn put_promotions(page: &mut Page, node: &Node) {
    let help = "Time from the snapshot that makes this node primary of a partition until it serves the partition. Excludes the first primary of a partition, and partitions that still wait for replicas (tumen_partitions_opening).";
    page.family("tumen_promotion_seconds", Kind::Histogram, help);
    page.histogram(&[], &node.runtime().promotions(), &promotions::BUCKET_BOUNDS_US);
}

fn put_merges(page: &mut Page, node: &Node) {
    let merged = node.runtime().merge_counts();
    let help = "Worker states from a former cluster that this node has sent to the primaries of its present cluster, by result.";
    page.family("tumen_states_brought_total", Kind::Counter, help);
    page.sample(&[("ending", "taken")], merged.transferred);
    page.sample(&[("ending", "refused")], merged.rejected);
    let help = "Worker states from former clusters that primaries on this node have received: merged, or dropped because they were unreadable or the worker panicked.";
    page.family("tumen_states_merged_total", Kind::Counter, help);
    page.sample(&[("ending", "merged")], merged.merged);
    page.sample(&[("ending", "dropped")], merged.dropped);
    let help = "Changes committed to merge these states.";
    page.counter("tumen_merge_changes_total", help, merged.changes);
}

/// Selects one of the figures.
type Select = fn(&ReplicationStats) -> u64;

fn put_replication(page: &mut Page, node: &Node) {
    let replication = node.runtime().replication();
    let figures: BTreeMap<String, ReplicationStats> =
        MODES.iter().map(ToString::to_string).zip(replication.stats()).collect_map();
    let status = replication.status();

    let help = "Log entries of primaries on this node: stored by a write quorum of replicas (prepared), announced to another replica as such (pre_committed), and applied on this node (committed).";
    page.family("tumen_replication_entries_total", Kind::Counter, help);
    for (mode, ReplicationStats { phases, .. }) in &figures {
        let phase_counts = [
            ("prepared", phases.prepared),
            ("pre_committed", phases.pre_committed),
            ("committed", phases.committed),
        ];
        for (phase, count) in phase_counts {
            page.sample(&[("mode", mode), ("phase", phase)], count);
        }
    }
    page.family(
        "tumen_replica_entries_total",
        Kind::Counter,
        "Log entries applied by other replicas on this node.",
    );
    figures.iter().for_each(|(mode, one)| page.sample(&[("mode", mode)], one.phases.applied));

    let help = "Time from the append of a log entry until a write quorum of replicas has stored it. Sampled for one entry per partition at a time.";
    page.family("tumen_replication_prepare_seconds", Kind::Histogram, help);
    figures.iter().for_each(|(mode, one)| {
        page.histogram(&[("mode", mode)], &one.prepare_durations, &phases::BUCKET_BOUNDS_US);
    });

    let gauges: [(_, _, Select); 6] = [
        (
            "tumen_replication_lag_entries",
            "Log entries of primaries on this node that a write quorum of replicas does not have yet. In mode async they are lost if this node fails.",
            |one| one.lag,
        ),
        ("tumen_replication_lag_entries_max", "Highest number of such entries in one partition.", |one| {
            one.lag_max
        }),
        ("tumen_partitions_led", "Primaries on this node that serve requests.", |one| one.primaries),
        ("tumen_partitions_opening", "Primaries on this node that do not serve requests yet.", |one| {
            one.opening
        }),
        ("tumen_replicas", "Replicas on this node that are not primaries.", |one| one.replicas),
        ("tumen_copies_broken", "Replicas on this node whose state is unusable.", |one| one.unusable),
    ];
    for (name, help, value) in gauges {
        page.family(name, Kind::Gauge, help);
        figures.iter().for_each(|(mode, one)| page.sample(&[("mode", mode)], value(one)));
    }
    let help = "Limit of such entries in one partition. Beyond it writes are rejected as overloaded.";
    page.gauge("tumen_replication_lag_entries_limit", help, replication.lag_max());

    let packing = replication.compression_stats();
    page.counter(
        "tumen_states_sent_total",
        "State snapshots that this node has sent to replicas.",
        packing.states,
    );
    page.family(
        "tumen_state_bytes_total",
        Kind::Counter,
        "Size of these state snapshots in bytes, before (plain) and after (sent) compression.",
    );
    page.sample(&[("form", "plain")], packing.uncompressed);
    page.sample(&[("form", "sent")], packing.sent);
    page.family(
        "tumen_state_compression_ratio",
        Kind::Gauge,
        "Compression ratio of these state snapshots since the start of the node.",
    );
    page.sample(&[], compression_ratio(packing.uncompressed, packing.sent));

    let help = "Replicas that were missing on disk when the node started.";
    page.gauge("tumen_copies_rebuilt", help, status.replicas_rebuilt);
    let failed = u64::from(status.disk_failed.is_some());
    page.gauge("tumen_disk_failed", "1 if the node can no longer write to its disk.", failed);
    if let Some(repairs) = replication.repair_stats() {
        page.gauge(
            "tumen_replicas_damaged",
            "Replicas with table files that are damaged or unreadable.",
            repairs.damaged,
        );
        page.counter(
            "tumen_replicas_repaired_total",
            "Damaged tables that were written again.",
            repairs.repaired,
        );
        page.counter("tumen_scrubs_total", "Complete passes of the scrub.", repairs.scrubs);
        let help = "Time since the last complete scrub began, or else since the node started.";
        page.gauge("tumen_scrub_age_seconds", help, repairs.scrub_age.as_secs());
    }
}

fn put_names(page: &mut Page, node: &Node) {
    let figures = node.names().figures();
    let help = "Names in the cluster that this node knows, including those of children.";
    page.gauge("tumen_names", help, to_u64(figures.known));
    page.family("tumen_names_held", Kind::Gauge, "Actors, children and singletons with a name on this node.");
    let singletons = figures.singletons.min(figures.children);
    for (what, count) in
        [("actor", figures.held), ("child", figures.children - singletons), ("singleton", singletons)]
    {
        page.sample(&[("what", what)], to_u64(count));
    }
    let help = "Name directories whose primary is this node.";
    page.gauge("tumen_directories_led", help, to_u64(figures.directories));
    let help = "Requests that name directories on this node have rejected, such as claims and starts.";
    page.counter("tumen_names_refused_total", help, figures.rejected);
    let help = "Restarts of children that name directories on this node have ordered after a failure of the child or its node.";
    page.counter("tumen_child_restarts_total", help, figures.restarts);
}

fn put_exchange(page: &mut Page, node: &Node) {
    let figures = node.runtime().exchange().figures();
    let counts = figures.counts;
    let help = "Application topics with subscribers or retained values.";
    page.gauge("tumen_topics", help, to_u64(figures.topics));
    page.gauge(
        "tumen_topic_subscribers",
        "Subscribers of application topics on this node.",
        to_u64(figures.subscribers),
    );
    page.gauge(
        "tumen_presence_entries",
        "Entries of presence that this node tracks.",
        to_u64(figures.room_entries),
    );
    page.counter("tumen_topic_published_total", "Messages that this node has published.", counts.published);
    let help = "Messages that this node has received from publishers on other nodes.";
    page.counter("tumen_topic_received_total", help, counts.received);
    let help = "Messages delivered to subscribers on this node, counted once per subscriber.";
    page.counter("tumen_topic_delivered_total", help, counts.delivered);
    let help = "Messages that were not delivered: unsent (the queue for another node was full, counted once per node), missed (lost on the way to this node), overflowed (a subscriber on this node was too slow).";
    page.family("tumen_topic_lost_total", Kind::Counter, help);
    for (reason, count) in
        [("unsent", counts.lost), ("missed", counts.missed), ("overflowed", figures.overflowed)]
    {
        page.sample(&[("why", reason)], count);
    }
    page.gauge("tumen_groups", "Groups with members on any node.", to_u64(figures.groups));
    page.gauge("tumen_group_members", "Members of groups on this node.", to_u64(figures.members));
}

/// Returns the ratio of two numbers, with three decimal places.
fn compression_ratio(plain: u64, sent: u64) -> String {
    let thousandths = u128::from(plain) * 1000 / u128::from(sent.max(1));
    let thousandths = if sent == 0 { 1000 } else { thousandths };
    format!("{}.{:03}", thousandths / 1000, thousandths % 1000)
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tumen_actors::histogram::{BUCKETS, Histogram};

    use super::*;

    #[test]
    fn a_histogram_adds_up_from_place_to_place() {
        let meter = Histogram::new(&promotions::BUCKET_BOUNDS_US);
        for ms in [1, 2, 40_000] {
            meter.record(Duration::from_millis(ms));
        }
        let mut page = Page::default();
        page.family("a", Kind::Histogram, "How long.");
        page.histogram(&[("mode", "sync")], &meter.read(), &promotions::BUCKET_BOUNDS_US);
        let lines: Vec<&str> = page.text.lines().skip(2).collect();
        assert_eq!(lines.len(), BUCKETS + 3);
        assert_eq!(
            lines[..2],
            ["a_bucket{mode=\"sync\",le=\"0.001\"} 1", "a_bucket{mode=\"sync\",le=\"0.0025\"} 2"]
        );
        let end = ["a_bucket{mode=\"sync\",le=\"30\"} 2", "a_bucket{mode=\"sync\",le=\"+Inf\"} 3"];
        assert_eq!(lines[BUCKETS - 1..=BUCKETS], end);
        assert_eq!(lines[BUCKETS + 1..], ["a_sum{mode=\"sync\"} 40.003", "a_count{mode=\"sync\"} 3"]);
    }

    #[test]
    fn a_page_is_as_prometheus_reads_it() {
        let mut page = Page::default();
        page.counter("a_total", "How many.", 3);
        page.family("b", Kind::Histogram, "How long.");
        page.sample_with_suffix("_bucket", &[("mode", "sync"), ("le", "+Inf")], 1);
        page.sample_with_suffix("_sum", &[("mode", "a\"b\\c\nd")], Seconds(1_050_000));
        let expected = "# HELP a_total How many.\n# TYPE a_total counter\na_total 3\n\
            # HELP b How long.\n# TYPE b histogram\nb_bucket{mode=\"sync\",le=\"+Inf\"} 1\n\
            b_sum{mode=\"a\\\"b\\\\c\\nd\"} 1.05\n";
        assert_eq!(page.text, expected);
        assert_eq!(
            [compression_ratio(0, 0), compression_ratio(7, 2), compression_ratio(1, 3)],
            ["1.000", "3.500", "0.333"]
        );
        let shown = [0, 50, 1_000_000, 1_000_001].map(|us| Seconds(us).to_string());
        assert_eq!(shown, ["0", "0.00005", "1", "1.000001"]);
    }

    #[test]
    fn imbalance_looks_only_at_who_takes_part() {
        use tumen_core::NodeName;
        let per = [("a", 3), ("b", 5), ("c", 0)].map(|(name, count)| (NodeName::new(name).unwrap(), count));
        let stats = PartitionStats { partitions_per_node: per.into(), ..PartitionStats::default() };
        assert_eq!(imbalance(&stats, |_| true), 5);
        assert_eq!(imbalance(&stats, |name| *name != "c"), 2);
        assert_eq!(imbalance(&PartitionStats::default(), |_| true), 0);
    }
}
