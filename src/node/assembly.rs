//! Creates the parts of a node around its runtime, and starts the node's own tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tumen_actors::node::Runtime;
use tumen_actors::streams::Streams;
use tumen_actors::task;
use tumen_core::Kind;
use tumen_core::names::children::declared::DeclaredWork;

use super::application::NodeCell;
use super::backup::restores::Restores;
use super::children::child_states::{delete_expired, report_to_health};
use super::children::declarations::Declarations;
use super::children::jobs::overlap;
use super::children::name_client::NameClient;
use super::children::reconciling;
use super::children::shards::{Sets, ShardClient};
use super::children::supervision::restart::Restarts;
use super::children::supervision::tree::Trees;
use super::configuration::cluster_settings::{self, ClusterSettings};
use super::configuration::cluster_wide::ConfigClient;
use super::configuration::limit_settings;
use super::deploys::readiness::Readiness;
use super::deploys::removed_workers::RemovedWorkers;
use super::deploys::rollout;
use super::entities::purge::Purges;
use super::handle::{HttpRouters, Inner, Node};
use super::health::events::EventLog;
use super::health::events::delivery::{self, Callbacks};
use super::health::load::Loads;
use super::health::margin::Margins;
use super::health::node_views::Views;
use super::health::round_trips::RoundTrips;
use super::health::top::Tops;
use super::membership::cluster_client::ClusterClient;
use super::membership::peer_query_handler;
use super::optional::{BackupParts, EntityParts, HttpDiscovery};
use super::placement::draining::NodeOrders;
use super::placement::load_balancer::follow_load;
use super::placement::load_survey::LoadSurveys;
use super::recovery::set_aside::SetAsideData;
use super::resources::Resources;
use super::security::certificates;
use super::security::secrets::Secrets;
use super::sockets::Sockets;
use super::topics::subscription::{AssignmentsUpdated, Subscription};
use super::topics::topic::ExchangeGate;
use super::workers::calls::WorkerClient;
use super::workers::message_names::{MessageNames, MessageSender};
use super::workers::partition_client::PartitionClient;
use crate::config::Config;
use crate::entity_kinds::OwnKinds;
use crate::json::{JsonInterface, ReadArgs};
use crate::timers::log::ScheduleLog;

/// What the start has checked, opened and started before the node's handle exists.
pub(crate) struct Ingredients {
    pub(crate) config: Config,
    pub(crate) runtime: Runtime,
    pub(crate) entity_kinds: OwnKinds,
    pub(crate) replicated_kinds: BTreeMap<Kind, bool>,
    pub(crate) message_names: MessageNames,
    pub(crate) read_args: BTreeMap<Kind, ReadArgs>,
    pub(crate) declared: Vec<DeclaredWork>,
    pub(crate) json: JsonInterface,
    pub(crate) http_routers: Arc<dyn HttpRouters>,
    pub(crate) has_http_port: bool,
    pub(crate) http_seeds: Option<HttpDiscovery>,
    pub(crate) resources: Resources,
    pub(crate) secrets: Secrets,
    /// The cluster port.
    pub(crate) listener: Option<std::net::TcpListener>,
    pub(crate) listeners: Callbacks,
    pub(crate) is_simulated: bool,
    pub(crate) node_cell: NodeCell,
}

impl Node {
    /// Creates the handle, passes it to the actors that wait for it, and starts the node's tasks.
    pub(crate) fn assemble(ingredients: Ingredients) -> Self {
        let Ingredients {
            config,
            runtime,
            entity_kinds,
            replicated_kinds,
            message_names,
            read_args,
            declared,
            json,
            http_routers,
            has_http_port,
            http_seeds,
            resources,
            secrets,
            listener,
            listeners,
            is_simulated,
            node_cell,
        } = ingredients;

        let stopping = CancellationToken::new();
        let stopped = CancellationToken::new();
        let partitions = PartitionClient::new(runtime.clone(), config.call_deadline);
        let message_sender = Arc::new(MessageSender::new(runtime.clone(), message_names));
        let config = Arc::new(config);
        let cluster = ClusterClient::new(runtime.clone());
        let cluster_settings = ClusterSettings::new(cluster.clone(), Arc::clone(&config));
        let readiness = Arc::new(Readiness::new(
            cluster.clone(),
            Arc::clone(&config),
            cluster_settings.clone(),
            http_seeds,
        ));
        let round_trips = Arc::new(RoundTrips::new(cluster.clone()));
        let workers = WorkerClient::new(partitions.clone(), Arc::clone(&message_sender));
        let sets = declared.iter().filter(|work| work.is_set()).cloned().collect();
        let shard_client = Arc::new(ShardClient::new(Sets::new(runtime.clone(), sets, config.call_deadline)));
        let names = Arc::new(NameClient::new(
            partitions.clone(),
            Arc::clone(&message_sender),
            Arc::clone(&shard_client),
            Arc::clone(&config),
            read_args,
        ));

        let inner = Inner {
            is_simulated,
            config_client: ConfigClient::new(runtime.clone(), config.call_deadline),
            exchange: ExchangeGate::new(runtime.clone()),
            orders: NodeOrders::new(cluster.clone()),
            entity_parts: EntityParts::new(&entity_kinds, &cluster, &partitions, &message_sender, &stopped),
            reply_streams: Streams::start(runtime.transport().clone(), runtime.lease_guard().clone()),
            backup_parts: BackupParts::new(&partitions, replicated_kinds, &entity_kinds),
            restores: Restores::new(partitions.clone()),
            loads: Loads::new(cluster.clone(), entity_kinds.clone()),
            views: Views::new(cluster.clone(), Arc::clone(&readiness), config.is_findable()),
            margins: Margins::new(cluster.clone()),
            load_surveys: LoadSurveys::new(cluster.clone()),
            purges: Purges::new(cluster.clone(), partitions.clone()),
            declarations: Declarations::new(cluster.clone(), config.release.clone(), declared),
            removed_workers: RemovedWorkers::new(cluster.clone()),
            set_aside: SetAsideData::new(cluster.clone()),
            tops: Tops::new(cluster.clone()),
            trees: Trees::new(cluster.clone(), Arc::clone(&names)),
            restarts: Restarts::new(cluster.clone(), partitions.clone(), entity_kinds.clone()),
            config,
            runtime,
            cluster,
            cluster_settings,
            readiness,
            worker_client: workers,
            name_client: names,
            shard_client,
            partition_client: partitions,
            entity_kinds,
            json,
            http_routers,
            message_sender,
            resources,
            secrets,
            round_trips,
            stopping,
            stop_requested: CancellationToken::new(),
            handed_over: stopped.child_token(),
            stopped,
            listener: Mutex::new(listener),
            http: OnceLock::new(),
            sockets: Sockets::default(),
            event_log: EventLog::new(),
            schedule_log: ScheduleLog::new(),
        };
        let node = Self { inner: Arc::new(inner) };
        node_cell.set(&node);

        overlap::guard(&node, is_simulated);
        start_tasks(&node, listeners, has_http_port);
        node
    }
}

/// Starts the tasks that run outside the runtime until the node stops.
fn start_tasks(node: &Node, listeners: Callbacks, has_http_port: bool) {
    let stopping = node.handing_over().clone();
    peer_query_handler::serve(node);
    node.event_log().record_events(node.cluster().clone(), node.config_client(), stopping.clone());
    delivery::start(node.event_log(), node.names(), listeners, &stopping);

    let streams = Arc::clone(node.reply_streams());
    task::spawn(stopping.clone().cancelled_owned().map(move |()| streams.stop_reading()));

    task::spawn(stopping.clone().run_until_cancelled_owned(rollout::follow(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(rollout::report_own_failures(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(reconciling::follow(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(report_to_health(node.clone())));
    let settings = cluster_settings::watch_settings(node.cluster_settings().clone(), node.subscribe());
    task::spawn(stopping.clone().run_until_cancelled_owned(settings));
    task::spawn(stopping.clone().run_until_cancelled_owned(limit_settings::follow(node.runtime().clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(certificates::watch(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(node.trees().clone().follow_failures()));
    task::spawn(stopping.clone().run_until_cancelled_owned(node.margins().clone().follow()));
    task::spawn(stopping.clone().run_until_cancelled_owned(delete_expired(node.clone())));
    if node.config().rebalance_by_load {
        task::spawn(stopping.clone().run_until_cancelled_owned(follow_load(node.clone())));
    }
    let measuring = Arc::clone(&node.inner.round_trips).measure(has_http_port);
    task::spawn(stopping.clone().run_until_cancelled_owned(measuring));
    task::spawn(stopping.run_until_cancelled_owned(warn_about_node_count(node.clone(), node.subscribe())));
}

/// Logs a warning if the cluster has too few nodes for the replicas, or too many for the partitions.
async fn warn_about_node_count(node: Node, mut snapshots: Subscription<AssignmentsUpdated>) {
    let mut warned = 0;
    while let Some(AssignmentsUpdated { snapshot, .. }) = snapshots.next().await {
        let nodes = u32::try_from(snapshot.servers().count()).unwrap_or(u32::MAX);
        if nodes != warned {
            warned = nodes;
            // A node may have been started with other numbers than the cluster's, or with none.
            let mut agreed = node.config().clone();
            agreed.partitions = snapshot.users().spec.partitions;
            agreed.replication = snapshot.users().spec.replication;
            agreed.warnings_for(nodes).iter().for_each(|warning| tracing::warn!("{warning}"));
        }
    }
}
