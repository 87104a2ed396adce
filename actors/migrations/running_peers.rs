//! Keeps a node from converting its data directory while its cluster still runs in a way that the node can't join.
//!
//! The node greets the other nodes before it opens any file. A node that doesn't respond can't be judged, but the
//! transport rejects it later for the same reasons.

use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use tumen_core::cluster::membership::bootstrap::members_file::KnownMember;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::membership::member::{Announcement, NodeInfo};
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::migrations::obstacle_to_joining;
use tumen_core::wire::PROTOCOL;
use tumen_storage::journal::segments;

use crate::node::{Settings, StartError};
use crate::store::{DataDir, REPLICAS_FILE_NAME};
use crate::task;

/// Time limit for finding the other nodes, and for each greeting. Nodes that start together don't respond yet.
const WITHIN: Duration = Duration::from_secs(2);

/// Fails if the data directory has format 1 or 2, and a running node shows that its cluster isn't ready for this version.
/// The settings stay unchanged. They aren't `Sync`, so a shared reference would keep the future from being `Send`.
pub(crate) async fn check(settings: &mut Settings, previous: &[KnownMember]) -> Result<(), StartError> {
    let (Some(dir), Some(credentials)) = (&settings.data_dir, &settings.credentials) else { return Ok(()) };
    if !needs_conversion(dir) {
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

    let ours = greeting(settings);
    let mut greetings = Vec::new();
    for address in &addresses {
        greetings.push(timeout(WITHIN, credentials.greeting_at(address, &ours)));
    }
    let peers = task::join_all(greetings).await;
    match peers.iter().flatten().flatten().find_map(obstacle_to_joining) {
        Some(obstacle) => Err(StartError::Cluster(format!(
            "it can't join its running cluster: {obstacle}; this node's data directory is unchanged, so the \
             previous version still starts on it"
        ))),
        None => Ok(()),
    }
}

fn needs_conversion(dir: &Path) -> bool {
    let has_segments =
        segments::numbers(&DataDir::Real(dir.to_owned())).is_ok_and(|numbers| !numbers.is_empty());
    dir.join(REPLICAS_FILE_NAME).exists() && !has_segments
}

/// Returns a greeting with as few facts as possible, so that the other node finds no reason to withhold its own.
fn greeting(settings: &Settings) -> Greeting {
    let info = NodeInfo {
        id: NodeBoot::new(settings.name.clone(), Boot(0)),
        address: settings.address.clone(),
        http: None,
        zone: None,
        weight: 0,
        services: Announcement::default().into_services(),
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
