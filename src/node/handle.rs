//! The handle of a running node: its state, its readiness and its end. The other files of this folder add the rest of its
//! methods.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tumen_actors::cluster::membership::ALONE_WAIT_MAX;
use tumen_actors::node::{NotReady, Runtime};
use tumen_actors::partitions::router::CallOptions;
use tumen_core::cluster::coordinator::CreatePolicy;
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::transport::reachability::{UnreachableAddress, list_addresses};
use tumen_core::{Kind, NodeBoot, NodeName};

use super::admin::Admin;
use super::backup::Backups;
use super::cuts::Cuts;
use super::entity_copies::EntityCopies;
use super::entity_events::EventRequests;
use super::entity_records::EntityClient;
use super::events::EventLog;
use super::http_discovery::HttpDiscovery;
use super::letters::Letters;
use super::message_names::MessageSender;
use super::partition_client::PartitionClient;
use super::resources::Resources;
use super::restores::Restores;
use super::secrets::{Secrets, SecretsReloaded};
use crate::config::{Config, Reading};
use crate::error::{Error, Result};
use crate::http::{OwnRoutes, Server};
use crate::json::{JsonInterface, ReadArgs};

/// Interval between two checks of readiness while a caller waits for it.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Maximum wait of a readiness probe for partitions that start, or for a change of the voters.
const SHORT_CHANGE_WITHIN: Duration = Duration::from_millis(500);

/// Minimum time that HTTP requests under way have to finish, regardless of how long the node took to hand over.
const HTTP_STOP_MIN: Duration = Duration::from_millis(500);

/// A running node. Clones are cheap and refer to the same node. The node runs until [`Node::stop`], even if all handles are
/// dropped.
///
/// A process has at most one node on the real network.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) config: Config,
    pub(super) runtime: Runtime,
    /// HTTP interfaces that it asks for other nodes.
    pub(super) http_seeds: Option<HttpDiscovery>,
    /// Functions that read the arguments of each kind of child that this node can start.
    pub(super) read_args: BTreeMap<Kind, ReadArgs>,
    pub(super) partition_client: PartitionClient,
    pub(super) entity_copies: EntityCopies,
    pub(super) entity_client: EntityClient,
    pub(super) event_requests: EventRequests,
    pub(super) letters: Letters,
    pub(super) backups: Backups,
    pub(super) cuts: Cuts,
    pub(super) restores: Restores,
    pub(super) message_sender: Arc<MessageSender>,
    pub(super) json: JsonInterface,
    pub(super) own_routes: OwnRoutes,
    pub(super) resources: Resources,
    pub(super) secrets: Secrets,
    /// The last round trip to each connected node. Only a node with an HTTP port measures them.
    pub(super) round_trips: Mutex<BTreeMap<NodeName, Duration>>,
    /// `true` if the node was asked to stop and keeps running until load balancers have noticed.
    pub(super) is_shutting_down: AtomicBool,
    /// Stops the node's tasks outside the runtime.
    pub(super) stopping: CancellationToken,
    /// The cluster port. It is opened first and closed last, so that a refused connection proves that the process has ended.
    pub(super) listener: Mutex<Option<std::net::TcpListener>>,
    pub(super) http: OnceLock<Server>,
    /// The node's numbered events.
    pub(super) event_log: EventLog,
}

/// The parts of a node. None of them knows the node.
impl Node {
    #[inline]
    pub(crate) fn partition_client(&self) -> &PartitionClient {
        &self.inner.partition_client
    }

    #[inline]
    pub(crate) fn entity_copies(&self) -> &EntityCopies {
        &self.inner.entity_copies
    }

    #[inline]
    pub(crate) fn entity_client(&self) -> &EntityClient {
        &self.inner.entity_client
    }

    #[inline]
    pub(crate) fn event_requests(&self) -> &EventRequests {
        &self.inner.event_requests
    }

    #[inline]
    pub(crate) fn letters(&self) -> &Letters {
        &self.inner.letters
    }

    #[inline]
    pub(crate) fn backups(&self) -> &Backups {
        &self.inner.backups
    }

    #[inline]
    pub(crate) fn cuts(&self) -> &Cuts {
        &self.inner.cuts
    }

    #[inline]
    pub(crate) fn restores(&self) -> &Restores {
        &self.inner.restores
    }

    #[inline]
    pub(crate) fn message_sender(&self) -> &MessageSender {
        &self.inner.message_sender
    }
}

impl Node {
    /// Returns the node's name with its boot id.
    pub fn id(&self) -> &NodeBoot {
        self.inner.runtime.id()
    }

    /// Returns the node's name.
    pub fn name(&self) -> &NodeName {
        &self.id().node
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Returns the address at which other nodes reach its cluster port, as `host:port`.
    pub fn address(&self) -> &str {
        &self.inner.runtime.info().address
    }

    /// Returns the address of its HTTP interface, if it has one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.inner.http.get().map(Server::address)
    }

    /// Returns whether the node hosts workers of this kind.
    pub fn hosts(&self, kind: &str) -> bool {
        self.runtime().info().services.iter().any(|hosted| hosted == kind)
    }

    /// Returns the function that reads the arguments of a kind of child, if this node can start it.
    pub(crate) fn read_args(&self, kind: &Kind) -> Option<ReadArgs> {
        self.inner.read_args.get(kind).copied()
    }

    /// Returns the wall-clock time, in whole milliseconds. In a test cluster it follows the virtual time, which
    /// [`SystemTime::now`] does not.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.runtime().lease_guard().clock().unix().0)
    }

    pub(crate) fn json(&self) -> &JsonInterface {
        &self.inner.json
    }

    pub(crate) fn own_routes(&self) -> &OwnRoutes {
        &self.inner.own_routes
    }

    /// Returns the token that is cancelled when the node begins to stop.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.inner.stopping
    }

    /// Returns the node's events, which are numbered and kept for a while.
    pub(crate) fn event_log(&self) -> &EventLog {
        &self.inner.event_log
    }

    pub(crate) fn secrets(&self) -> &Secrets {
        &self.inner.secrets
    }

    /// Only for the package `tumen-cli`; it may change in every version.
    #[doc(hidden)]
    pub fn runtime(&self) -> &Runtime {
        &self.inner.runtime
    }

    /// Waits until the node is a member, has a snapshot and a lease, and serves all its partitions. There is no deadline: a
    /// node with seeds waits until one of them answers. [`Node::not_ready`] returns what the node waits for.
    ///
    /// # Errors
    /// The node stops meanwhile or ends by itself. A node ends by itself if every seed has rejected it for ten seconds for a
    /// permanent reason, such as another cookie.
    pub async fn ready(&self) -> Result<()> {
        let ready = async {
            let mut progress = self.runtime().progress();
            loop {
                match self.missing_condition() {
                    None => return Ok(()),
                    Some(NotReady::Stopping) => return Err(Error::Stopped),
                    // Not every missing condition reports progress. The lease does not, for example.
                    Some(_) => drop(tokio::time::timeout(POLL_EVERY, progress.changed()).await),
                }
            }
        };
        tokio::select! {
            biased;
            ready = ready => ready,
            ended = self.ended() => ended.and(Err(Error::Stopped)),
        }
    }

    /// Returns why the node does not serve all its partitions, or `None` if it does. The node keeps trying by itself. If the
    /// node is in no cluster yet, the reason lists the addresses that led to no other node, each with the cause and the time
    /// of the next attempt.
    pub fn not_ready(&self) -> Option<NotReady> {
        Some(match self.missing_condition()? {
            NotReady::NoPlan(why) => NotReady::NoPlan(why + &self.unreached_text()),
            NotReady::NotMember(why) => NotReady::NotMember(why + &self.unreached_text()),
            why => why,
        })
    }

    fn missing_condition(&self) -> Option<NotReady> {
        if self.inner.is_shutting_down.load(Ordering::Acquire) {
            return Some(NotReady::Stopping);
        }
        self.runtime().ready().err().or_else(|| self.weaker_guarantee())
    }

    /// Returns the addresses at which the last search for other nodes failed, each with the cause.
    pub(crate) fn unreached(&self) -> Vec<UnreachableAddress> {
        let runtime = self.runtime();
        let is_alone = runtime.snapshots().newest().is_none();
        let next_try = if is_alone { ALONE_WAIT_MAX } else { runtime.members().seeds().refresh };
        let mut all = runtime.transport().unreached();
        all.extend(self.inner.http_seeds.iter().flat_map(|known| known.unreached(next_try)));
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

    /// Waits briefly while the node applies a snapshot or the voters change. That happens on all nodes at the same time, so
    /// a probe that failed for it would take them all out of service.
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

    /// Returns the reason as text for people, with what has to happen first.
    pub(crate) fn not_ready_text(&self) -> Option<String> {
        let why = self.not_ready()?;
        let present = self.live_nodes().len();
        let wanted = self.config().min_nodes as usize;
        Some(match why {
            NotReady::NoPlan(_) if present < wanted => {
                let not_reached = self.unreached_text();
                format!(
                    "no partitions exist yet: {present} of {wanted} nodes are present (--min-nodes {wanted}){not_reached}"
                )
            }
            NotReady::NoPlan(why) if self.config().create == CreatePolicy::Manual => {
                format!("no partitions exist yet; create them with POST /partitions ({why})")
            }
            why => why.to_string(),
        })
    }

    /// Returns the options that [`Node::call`] uses: the configured deadline.
    #[inline]
    pub fn call_options(&self) -> CallOptions {
        CallOptions { within: self.config().call_deadline, ..CallOptions::default() }
    }

    /// Stops the node in good order. The node hands over its partitions and its leadership, releases its lease and ends.
    /// Other nodes take over immediately. They take over the rest after [`Config::stop_deadline`](crate::config::Config) if
    /// the node cannot hand over everything by then.
    ///
    /// Before that, the node keeps serving for [`Config::stop_delay`](crate::config::Config) while it reports that it is not
    /// ready.
    pub async fn stop(&self) {
        let delay = self.config().stop_delay;
        if !delay.is_zero() && !self.inner.is_shutting_down.swap(true, Ordering::AcqRel) {
            tracing::info!(node = %self.id(), ?delay, "node stops after the delay, /ready returns 503 until then");
            // A node that has ended by itself serves nothing, so there is no reason to wait.
            drop(tokio::time::timeout(delay, self.ended()).await);
        }
        let begun = Instant::now();
        self.inner.stopping.cancel();
        // The HTTP interface keeps running meanwhile. `GET /ready` reports that the node is not ready; workers on other
        // nodes answer all other requests.
        self.runtime().stop().await;
        if let Some(http) = self.inner.http.get() {
            let left = self.config().stop_deadline.saturating_sub(begun.elapsed());
            http.stop(left.max(HTTP_STOP_MIN)).await;
        }
        drop(self.inner.listener.lock().take());
        #[cfg(feature = "otlp")]
        crate::telemetry::otlp::flush().await;
    }

    /// Waits until the node has ended. It ends because it was stopped, or because one of its actors failed repeatedly.
    ///
    /// # Errors
    /// [`Error::Ended`] names the actor's failure. Other nodes take over the node's partitions after its lease has expired.
    pub async fn ended(&self) -> Result<()> {
        self.runtime().ended().await.map_or(Ok(()), |why| Err(Error::Ended(why)))
    }

    /// Sends a request to the cluster's leader.
    pub(crate) async fn request_leader(
        &self,
        request: ClusterRequest,
        within: Duration,
    ) -> Result<ClusterReply> {
        Ok(self.runtime().request_leader(request, within).await?)
    }
}

impl Admin<'_> {
    /// Reads the files with cookies, HTTP tokens and certificates again. A file may contain several secrets, one per line. The
    /// node presents the first and accepts all of them. This allows you to replace a secret on one node after the other
    /// while the old one is still valid. Existing sessions between nodes stay open, even if their cookie is no longer valid.
    ///
    /// # Errors
    /// [`Error::Secrets`]: a file is invalid. The node keeps all of its present secrets.
    pub async fn reload_secrets(self) -> Result<SecretsReloaded> {
        let node = self.node.clone();
        let reading = tokio::task::spawn_blocking(move || node.config().read_secrets(Reading::Reload));
        let read = reading.await.map_err(|why| Error::Secrets(why.to_string()))?;
        let (secrets, warnings) = read.map_err(|why| {
            Error::Secrets(why.problems().iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
        })?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(self.node.secrets().replace(secrets))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.id())
    }
}
