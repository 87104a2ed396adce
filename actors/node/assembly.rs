//! Starts a node: it reads its disk, connects, wires its parts together, and launches their actors and tasks.

mod launch;
mod reports;
mod wiring;

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::cluster::membership::greeting::ClusterSummary;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::ids::NodeBoot;
use tumen_core::wire::PROTOCOL;

use self::wiring::{CommonParts, Network};
use super::arbiter::record::Arbitration;
use super::configuration::settings::{Settings, TransportFactory};
use super::consensus::raft_node::{self, CurrentRaftNode, DamagedStorePolicy};
use super::lifecycle::StartError;
use super::membership::cluster_identity::{ClusterIdentity, Greeter};
use super::membership::members_store::MembersStore;
use super::membership::{announcement, bootstrap, callers};
use super::parts::NodeParts;
use super::recovery::store_rollback::StoreMemory;
use crate::calls::Kinds;
use crate::cluster::consensus;
use crate::cluster::membership::{Members, SeedDiscovery, Seeds};
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::migrations::running_peers;
use crate::opaque::Opaque;
use crate::replication::LoadedReplicas;
use crate::store::{DataDir, Store};
use crate::task;
use crate::transport::GreetingFactory;

/// Starts a node's parts. After an error, the parts that were started are stopped again.
pub(super) async fn start(settings: Settings, kinds: Kinds) -> Result<Arc<Opaque<NodeParts>>, StartError> {
    let mut settings = callers::restrict(settings)?;
    let arbitration = Arbitration::new(&settings).map(Arc::new);

    let members_store = members_store(&settings);
    let previous = members_store.as_ref().map(MembersStore::read).unwrap_or_default();
    running_peers::check(&mut settings, &previous).await?;

    // The disk comes first, because the node's greeting names the cluster whose data it has.
    let store = open_store(&settings, arbitration.is_some())?;
    let id = NodeBoot::new(settings.name.clone(), store.boot());
    let common = CommonParts::new(id.clone(), &settings, kinds);
    let kinds = &common.kinds;
    let replicas = load_replicas(&common, settings.storage()).await?;
    let stored_cluster = bootstrap::stored_cluster(&store, &replicas);
    let was_interrupted = stored_cluster.is_none() && consensus::has_raft_state(&store);

    let info = NodeInfo {
        id: id.clone(),
        address: settings.address.clone(),
        http: settings.http.clone(),
        zone: settings.zone.clone(),
        weight: settings.weight,
        services: announcement::of(&settings, &kinds.users, arbitration.as_deref()).into_services(),
        protocol: PROTOCOL,
    };

    let network = connect(&mut settings, &common, info, store, stored_cluster).await?;

    let bootstrapper = wiring::bootstrapper(&settings, was_interrupted, &previous);
    let admission = wiring::admission(&settings, &network, bootstrapper, members_store);

    let parts = wiring::node_parts(&settings, &common, network, replicas, admission, arbitration);
    launch::launch(&parts, settings, common.kinds, previous).await?;
    Ok(parts)
}

/// Opens the store that has the node's boot number and its votes.
fn open_store(settings: &Settings, has_arbiter: bool) -> Result<Store, StartError> {
    // A node that starts together with others can recover damaged votes from them. A node that bootstraps a cluster
    // alone cannot.
    let expects_other_nodes = !settings.may_bootstrap || settings.bootstrap_expect > 1 || has_arbiter;
    let if_damaged =
        if expects_other_nodes { DamagedStorePolicy::StartEmpty } else { DamagedStorePolicy::Reject };

    if let Some(data_dir) = &settings.data_dir {
        crate::overload::capacity::ballast::release_for_start(data_dir);
    }

    let Settings { name, clock, .. } = settings;
    match &settings.simulated_disk {
        Some(disk) => {
            Store::open_simulated(disk, name, clock).map_err(|error| StartError::Store(error.to_string()))
        }
        None => raft_node::open_store(settings.data_dir.as_deref(), name, clock, if_damaged),
    }
}

/// Reads the replicas that the node has stored.
async fn load_replicas(
    common: &CommonParts,
    data_dir: Option<DataDir>,
) -> Result<LoadedReplicas, StartError> {
    let loading = LoadedReplicas::load(
        data_dir,
        &common.id.node,
        &common.kinds,
        common.cluster_kinds.clone(),
        &common.replication_config,
        common.budget,
        common.clock,
    );
    loading.await.map_err(|error| StartError::Store(error.to_string()))
}

/// Creates the transport, and starts the Raft node on it. The transport itself starts in [`launch::launch`].
async fn connect(
    settings: &mut Settings,
    common: &CommonParts,
    info: NodeInfo,
    store: Store,
    stored_cluster: Option<ClusterSummary>,
) -> Result<Network, StartError> {
    let identity = Arc::new(ClusterIdentity::new(
        info.clone(),
        settings.cluster.clone(),
        settings.consistency,
        common.snapshots.clone(),
        common.lease_guard.clone(),
        stored_cluster,
        settings.coordinator.lease.length,
    ));

    let greeter = Greeter {
        groups: settings.groups.clone(),
        modes: common.kinds.users.modes(),
        cluster_kinds: common.cluster_kinds.clone(),
        lease: settings.coordinator.lease,
        identity: Arc::clone(&identity),
    };
    let store_memory = Arc::new(StoreMemory::load(&store));
    let store_marks = Arc::clone(&store_memory);
    let greet: GreetingFactory = Arc::new(move || store_marks.add_store_marks(greeter.greeting()));

    // The factory runs only once, and the later steps still borrow the settings as a whole.
    let used_up: TransportFactory = Box::new(|_| unreachable!("a node creates one transport"));
    let create_transport = std::mem::replace(&mut settings.connect, used_up);
    let connecting = create_transport(Arc::clone(&greet));
    let transport = connecting.await.map_err(|err| StartError::Transport(err.to_string()))?.with_relay(greet);

    let raft = CurrentRaftNode::start(
        store,
        settings.consensus.clone(),
        settings.data_dir.clone(),
        common.clock,
        transport.clone(),
        Arc::clone(&identity),
    );
    let raft = Arc::new(raft.await?);

    let members = Members::new(info, &common.clock, seeds(settings, common.snapshots.clone()));
    let hub = Hub::new(common.id.clone(), transport.clone(), common.clock);
    Ok(Network { identity, store_memory, transport, raft, members, hub })
}

/// Returns the addresses at which the node looks for others.
fn seeds(settings: &Settings, snapshots: Snapshots) -> Seeds {
    Seeds {
        discover: settings.discover.clone().map(on_present_runtime),
        // Nodes that wait for the same bootstrapping node may connect to each other first. They must keep looking for the bootstrapping node.
        still_alone: Some(Arc::new(move || snapshots.newest().is_none())),
        ..Seeds::fixed(settings.seeds.clone())
    }
}

/// Keeps the application's discovery function away from the control threads, because it may block.
fn on_present_runtime(discover: SeedDiscovery) -> SeedDiscovery {
    let runtime = Handle::current();
    Arc::new(move || {
        let discover = Arc::clone(&discover);
        let search = AbortOnDropHandle::new(task::spawn_on(&runtime, async move { discover().await }));
        Box::pin(async {
            search.await.unwrap_or_else(|ended| match ended.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Vec::new(),
            })
        })
    })
}

/// Returns the file in which the node records the other members, if they can find it again after a restart.
fn members_store(settings: &Settings) -> Option<MembersStore> {
    if !settings.is_findable {
        return None;
    }
    Some(MembersStore::new(
        settings.state_dir.clone()?,
        settings.cluster.clone(),
        &settings.name,
        &settings.address,
        settings.seeds.clone(),
        settings.data_dir.as_deref(),
    ))
}
