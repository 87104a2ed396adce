//! Keeps a node from changing its data directory while its cluster still runs in a way that the node can't join.
//!
//! The node greets the other nodes before it opens any file. A node that doesn't respond can't be judged, but the
//! transport rejects it later for the same reasons.

use std::time::Duration;

use tokio::time::timeout;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::membership::bootstrap::members_file::KnownMember;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::membership::member::{Announcement, NodeInfo};
use tumen_core::cluster::membership::node_facts::NodeFacts;
use tumen_core::cluster::placement::coordinator::UpgradePolicy;
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::migrations::upgrade_advice;
use tumen_core::wire::PROTOCOL;

use crate::node::{Settings, StartError};
use crate::store::is_unraised;
use crate::task;
use crate::transport::Credentials;

/// Time limit for finding the other nodes, and for each greeting. Nodes that start together don't respond yet.
const WITHIN: Duration = Duration::from_secs(2);

/// Fails if the data directory was never raised to 0.2.0, and a running node shows that its cluster isn't ready for this version.
/// The settings stay unchanged. They aren't `Sync`, so a shared reference would keep the future from being `Send`.
pub(crate) async fn check(settings: &mut Settings, previous: &[KnownMember]) -> Result<(), StartError> {
    let (Some(dir), Some(credentials)) = (&settings.data_dir, &settings.credentials) else { return Ok(()) };
    if !is_unraised(dir) {
        return Ok(());
    }

    let mut addresses = settings.seeds.clone();
    addresses.extend(previous.iter().map(|member| member.address.clone()));
    if let Some(discover) = &settings.discover {
        addresses.extend(timeout(WITHIN, discover()).await.unwrap_or_default());
    }
    addresses.sort();
    addresses.dedup();
    addresses.retain(|address| *address != settings.address);

    let facts =
        NodeFacts { release: Release::CURRENT, upgrade: UpgradePolicy::Auto, chosen_mode: None, names: None };
    let greetings = [Some(facts), None].map(|facts| greeting(settings, facts));
    let mut searches = Vec::new();
    for address in &addresses {
        searches.push(timeout(WITHIN, find_obstacle(credentials, address, &greetings)));
    }
    match task::join_all(searches).await.into_iter().flatten().flatten().next() {
        Some(obstacle) => Err(StartError::Cluster(format!(
            "it can't join its running cluster: {obstacle}; {}; this node's data directory is unchanged, so the \
             previous version still starts on it",
            upgrade_advice()
        ))),
        None => Ok(()),
    }
}

/// Returns why this version can't work beside the node at this address.
async fn find_obstacle(
    credentials: &Credentials,
    address: &str,
    [current, outdated]: &[Greeting; 2],
) -> Option<String> {
    let Ok(peer) = credentials.greeting_at(address, current).await else {
        return Some(format!("the node at {address} runs a version before 0.2.0"));
    };
    if !peer?.may_be_unraised() {
        return None;
    }

    // A node of 0.2.0 accepts a greeting without a release only until its cluster is raised.
    let peer = credentials.greeting_at(address, outdated).await.ok()??;
    Some(format!("the cluster's version on {} is still 0.1.14", peer.info.name()))
}

/// Returns a greeting with as few facts as possible, so that the other node finds no reason to withhold its own.
fn greeting(settings: &Settings, facts: Option<NodeFacts>) -> Greeting {
    let info = NodeInfo {
        id: NodeBoot::new(settings.name.clone(), Boot(0)),
        address: settings.address.clone(),
        http: None,
        zone: None,
        weight: 0,
        services: Announcement { facts, ..Announcement::default() }.into_services(),
        protocol: PROTOCOL,
    };
    Greeting {
        protocol: PROTOCOL,
        cluster: settings.cluster.clone(),
        member_of: None,
        info,
        groups: Vec::new(),
        modes: Vec::new(),
        lease: settings.coordinator.lease,
        consistency: settings.consistency,
        admission: None,
    }
}
