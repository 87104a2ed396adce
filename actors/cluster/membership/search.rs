//! One search for other nodes. It calls the discovery function, and resolves the seeds that are host names.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use tumen_core::SortedMap;

use super::seeds::{SEEDS_MAX, Seeds};
use crate::task;
use crate::transport::Transport;

/// Minimum timeout for the discovery function.
const DISCOVER_WITHIN: Duration = Duration::from_secs(5);

/// What the searches have found so far.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// False before the end of the first search, and after the discovery function has failed.
    pub(super) is_complete: bool,
    /// The last non-empty result of the discovery function.
    discovered: Vec<String>,
    /// The addresses of each host name. The list is empty if the last lookup failed.
    names: SortedMap<String, Vec<SocketAddr>>,
}

impl Findings {
    /// Returns the findings for seeds that need no search, because all are IP addresses.
    pub(super) fn without_search(seeds: &Seeds) -> Option<Self> {
        let needs_search = seeds.discover.is_some() || seeds.fixed.iter().any(|seed| is_name(seed));
        (!needs_search).then(|| Self { is_complete: true, ..Self::default() })
    }

    /// Searches again. `own` is the address of this node.
    pub(super) async fn refresh(&mut self, seeds: &Seeds, transport: &Transport, own: &str) {
        let discovered = discover(seeds).await;
        self.is_complete = discovered.is_some();
        if let Some(discovered) = discovered.filter(|found| !found.is_empty()) {
            self.discovered = discovered;
        }

        let mut lookups = Vec::new();
        for seed in seeds.fixed.iter().chain(&self.discovered) {
            if is_name(seed) && seed != own && lookups.len() < SEEDS_MAX {
                lookups
                    .push(async move { (seed.clone(), of_one_family(transport.resolve(seed).await, own)) });
            }
        }
        let names = task::join_all(lookups).await;
        self.names = names.into_iter().collect();
    }

    /// Returns the addresses to dial, excluding this node's own. A host name that resolves to several addresses is
    /// expanded, because a dial would reach only the first. Any other host name is kept, so that each dial resolves it
    /// again and notices a changed address.
    pub(super) fn addresses(&self, seeds: &Seeds, own: &str) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for seed in seeds.fixed.iter().chain(&self.discovered) {
            match self.names.get(seed) {
                Some(addresses) if addresses.len() > 1 => {
                    all.extend(addresses.iter().map(ToString::to_string));
                }
                _ => all.extend([seed.clone()]),
            }
        }
        all.remove(own);

        if all.len() > SEEDS_MAX {
            tracing::warn!(
                seeds = all.len(),
                limit = SEEDS_MAX,
                "too many seed addresses, the others are ignored"
            );
        }
        all.into_iter().take(SEEDS_MAX).collect()
    }

    /// Returns whether a seed is a host name whose last lookup failed.
    pub(super) fn is_unresolved(&self, seed: &str) -> bool {
        self.names.get(seed).is_some_and(Vec::is_empty)
    }
}

/// Calls the discovery function, if there is one. `None`: it has failed.
async fn discover(seeds: &Seeds) -> Option<Vec<String>> {
    let Some(discover) = seeds.discover.clone() else { return Some(Vec::new()) };
    let within = seeds.refresh.max(DISCOVER_WITHIN);

    // This is the user's code. If it panics or hangs, the next search calls it again.
    let discovery = std::panic::AssertUnwindSafe(async { discover().await }).catch_unwind();
    match tokio::time::timeout(within, discovery).await {
        Ok(Ok(addresses)) => return Some(addresses),
        Ok(Err(_)) => tracing::error!("discovery function panicked"),
        Err(_) => tracing::warn!(?within, "discovery function did not return in time"),
    }
    None
}

fn is_name(seed: &str) -> bool {
    seed.parse::<SocketAddr>().is_err()
}

/// Keeps only the addresses in the same IP family as the node's own, if there are any. A host name with both IPv4 and
/// IPv6 addresses would otherwise list each host twice.
fn of_one_family(mut addresses: Vec<SocketAddr>, own: &str) -> Vec<SocketAddr> {
    let is_of_own_family = |address: &SocketAddr| address.is_ipv6() == own.starts_with('[');
    if addresses.iter().any(is_of_own_family) {
        addresses.retain(is_of_own_family);
    }
    addresses.dedup();
    addresses
}
