//! Whether a node is ready, and what it waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tumen_actors::cluster::membership::ALONE_WAIT_MAX;
use tumen_actors::node::{NotReady, Uninformed};
use tumen_core::cluster::placement::coordinator::CreatePolicy;
use tumen_core::cluster::transport::reachability::{UnreachableAddress, list_addresses};

#[cfg(feature = "http")]
use super::read_only_workers::read_only_worker;
use super::rollout_blockers::Rollout;
#[cfg(feature = "http")]
use super::rollout_blockers::failing_worker;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::node::configuration::cluster_settings::ClusterSettings;
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::unavailability::check_all_directories;
use crate::node::optional::HttpDiscovery;

/// Interval between two checks of readiness while a caller waits for it.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// Maximum wait of a readiness probe for partitions that start, or for a change of the voters.
#[cfg(feature = "http")]
const SHORT_CHANGE_WITHIN: Duration = Duration::from_millis(500);
/// Maximum wait of a ready node for the names. A directory that is stalled must not keep the program from running.
const NAMES_WITHIN: Duration = Duration::from_secs(2);

/// What a request for `GET /ready` requires, besides a node that serves.
#[derive(Clone, Copy, Default)]
#[cfg(feature = "http")]
pub(crate) struct Probe {
    /// The next node can stop.
    pub(crate) all_replicas: bool,
    /// The application's actors have shown that they start in this release.
    pub(crate) tried_actors: bool,
    /// A node that only waits for the arbiter or for its takeover counts as serving, because the application's own routes work.
    pub(crate) arbiter_may_fail: bool,
}

/// The part of a node that decides whether it is ready.
pub(crate) struct Readiness {
    cluster: ClusterClient,
    config: Arc<Config>,
    settings: ClusterSettings,
    http_seeds: Option<HttpDiscovery>,
    /// `true` from the start of a stop, however long the node then keeps running.
    is_shutting_down: AtomicBool,
    /// `true` once the node has been ready.
    has_served: AtomicBool,
    pub(crate) rollout: Rollout,
}

impl Readiness {
    pub(crate) fn new(
        cluster: ClusterClient,
        config: Arc<Config>,
        settings: ClusterSettings,
        http_seeds: Option<HttpDiscovery>,
    ) -> Self {
        Self {
            cluster,
            config,
            settings,
            http_seeds,
            is_shutting_down: AtomicBool::new(false),
            has_served: AtomicBool::new(false),
            rollout: Rollout::default(),
        }
    }

    /// Reports the node as not ready from now on. Returns `true` for the first call.
    pub(crate) fn begin_shutdown(&self) -> bool {
        !self.is_shutting_down.swap(true, Ordering::AcqRel)
    }

    /// Waits until the node is ready or stops.
    pub(crate) async fn wait(&self) -> Result<()> {
        let mut progress = self.cluster.runtime().progress();
        loop {
            match self.missing_condition() {
                None => break,
                Some(NotReady::Stopping) => return Err(Error::Stopped),
                // Not every missing condition reports progress. The lease does not, for example.
                Some(_) => drop(tokio::time::timeout(POLL_EVERY, progress.changed()).await),
            }
        }

        // A node without replicas of the directories fetches them a moment later, and programs read names next.
        let loaded = async {
            while check_all_directories(self.cluster.runtime()) == Err(Uninformed::Loading) {
                tokio::time::sleep(POLL_EVERY).await;
            }
        };
        drop(tokio::time::timeout(NAMES_WITHIN, loaded).await);
        Ok(())
    }

    pub(crate) fn not_ready(&self) -> Option<NotReady> {
        Some(match self.missing_condition()? {
            NotReady::NoPlan(reason) => NotReady::NoPlan(reason + &self.unreached_text()),
            NotReady::NotMember(reason) => NotReady::NotMember(reason + &self.unreached_text()),
            reason => reason,
        })
    }

    fn missing_condition(&self) -> Option<NotReady> {
        if self.is_shutting_down.load(Ordering::Acquire) {
            return Some(NotReady::Stopping);
        }
        let missing = self.cluster.runtime().ready().err().or_else(|| self.settings.weaker_guarantee());
        if missing.is_none() {
            self.has_served.store(true, Ordering::Relaxed);
        }
        missing
    }

    /// Returns why a probe fails.
    #[cfg(feature = "http")]
    pub(crate) fn check(&self, probe: Probe) -> Option<String> {
        if let Some(reason) = self.not_ready_text()
            && !self.lacks_only_what_others_lack()
            && !(probe.arbiter_may_fail && (self.lacks_only_the_arbiter() || self.may_be_the_only_server()))
        {
            return Some(reason);
        }

        if probe.all_replicas {
            let runtime = self.cluster.runtime();
            if let Err(reason) = runtime.complete() {
                return Some(reason.to_string());
            }
            if let Some(obstacle) = failing_worker(runtime) {
                return Some(obstacle.text);
            }
        }

        if !probe.tried_actors {
            return None;
        }
        if let Some(reason) = read_only_worker(self.cluster.runtime()) {
            return Some(reason);
        }
        let obstacle = self.rollout.obstacle()?;
        (probe.all_replicas || obstacle.is_of_release).then_some(obstacle.text)
    }

    /// A database that is away for everyone must not take all nodes out of the load balancer.
    #[cfg(feature = "http")]
    fn lacks_only_what_others_lack(&self) -> bool {
        matches!(self.missing_condition(), Some(NotReady::Starting { .. }))
            && self.settings.weaker_guarantee().is_none()
            && self.cluster.runtime().waits_only_for_shared_failures()
    }

    #[cfg(feature = "http")]
    fn lacks_only_the_arbiter(&self) -> bool {
        matches!(self.missing_condition(), Some(NotReady::NoLease(_)))
            && self.settings.weaker_guarantee().is_none()
            && self.cluster.runtime().waits_only_for_arbiter()
    }

    /// If the other pod has crashed, a failed probe would take the last pod out of the load balancer until its takeover.
    #[cfg(feature = "http")]
    fn may_be_the_only_server(&self) -> bool {
        matches!(
            self.missing_condition(),
            Some(NotReady::NoLease(_) | NotReady::NoPlan(_) | NotReady::NotMember(_))
        ) && self.has_served.load(Ordering::Relaxed)
            && self.settings.weaker_guarantee().is_none()
            && self.cluster.runtime().sees_no_other_server()
    }

    /// Returns the reason as text for people, with what has to happen first.
    pub(crate) fn not_ready_text(&self) -> Option<String> {
        let reason = self.not_ready()?;
        if matches!(reason, NotReady::NoPlan(_) | NotReady::NotMember(_) | NotReady::NoLease(_))
            && let Some(outage) = self.cluster.runtime().arbiter_outage()
        {
            return Some(outage + &self.unreached_text());
        }

        let present = self.cluster.live_nodes().len();
        let wanted = self.config.min_nodes as usize;
        Some(match reason {
            NotReady::NoPlan(_) if present < wanted => {
                let not_reached = self.unreached_text();
                format!(
                    "no partitions exist yet: {present} of {wanted} nodes are present (--min-nodes {wanted}){not_reached}"
                )
            }
            NotReady::NoPlan(reason) if self.config.create == CreatePolicy::Manual => {
                format!("no partitions exist yet; create them with POST /partitions ({reason})")
            }
            reason => reason.to_string(),
        })
    }

    /// Waits briefly while the node applies a snapshot or the voters change. That happens on all nodes at the same time, so
    /// a probe that failed for it would take them all out of service.
    #[cfg(feature = "http")]
    pub(crate) async fn wait_for_short_changes(&self) {
        let is_changing = || {
            matches!(
                self.missing_condition(),
                Some(NotReady::Starting { failing: None, .. } | NotReady::NotVoting)
            )
        };
        let changed = async {
            while is_changing() {
                tokio::time::sleep(POLL_EVERY).await;
            }
        };
        drop(tokio::time::timeout(SHORT_CHANGE_WITHIN, changed).await);
    }

    /// Returns the addresses at which the last search for other nodes failed, each with the cause.
    pub(crate) fn unreached(&self) -> Vec<UnreachableAddress> {
        let runtime = self.cluster.runtime();
        let is_alone = runtime.snapshots().newest().is_none();
        let next_try = if is_alone { ALONE_WAIT_MAX } else { runtime.members().seeds().refresh };
        let mut all = runtime.transport().unreached();
        all.extend(self.http_seeds.iter().flat_map(|known| known.unreached(next_try)));
        all
    }

    /// Returns a sentence about these addresses that can follow another one, or an empty text if there are none.
    fn unreached_text(&self) -> String {
        let unreached = self.unreached();
        if unreached.is_empty() {
            String::new()
        } else {
            format!(". Unreachable: {}", list_addresses(&unreached))
        }
    }
}
