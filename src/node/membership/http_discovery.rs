//! Finds cluster ports through the HTTP interfaces of other nodes. It sends requests to all known interfaces concurrently.
//! They contain no token, because anything may listen there.
//!
//! ```text
//!  look ─▶ each interface without a request under way ─▶ its cluster port, or an error
//!    └─ first response and 250 ms more, or all responses ─▶ the latest ports of all interfaces
//! ```

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tumen_actors::clock::Clock;
use tumen_actors::task;
use tumen_core::ClusterName;
use tumen_core::cluster::transport::reachability::{DialAttempts, UnreachableAddress};
use tumen_core::sorting::SharedSort;
use ureq::Agent;
use ureq::http::Response;

use crate::config::{Address, Config, Value};
use crate::https;
use crate::node::security::secrets::Secrets;

use crate::reports::cluster::ClusterAddress;
use crate::reports::error::ErrorBody;

/// Timeout for the lookup of an interface's name. Resolvers repeat a lost query after 5 s.
const LOOKUP_WITHIN: Duration = Duration::from_secs(30);

/// Timeout of each later step of a request.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// Time that a search waits for further responses after the first one.
const MORE_WITHIN: Duration = Duration::from_millis(250);

/// Maximum duration of a search. Responses that arrive later are used by the next search.
const SEARCH_WITHIN: Duration = Duration::from_secs(4);

/// Maximum number of concurrent requests. Each occupies a thread.
const CONCURRENT_REQUESTS_MAX: usize = 64;

/// Maximum length of a response in bytes. It is enough for more than a thousand nodes.
const RESPONSE_LEN_MAX: u64 = 4 << 20;

/// The known HTTP interfaces of other nodes. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct HttpDiscovery {
    interfaces: Arc<[Arc<HttpInterface>]>,
    requests: Arc<RequestContext>,
}

/// State that all requests share.
#[derive(Debug)]
struct RequestContext {
    scheme: &'static str,
    secrets: Secrets,
    cluster: ClusterName,
    slots: Arc<Semaphore>,
    clock: Clock,
}

/// An HTTP interface with the results of earlier requests.
#[derive(Debug)]
struct HttpInterface {
    address: Address,
    state: Mutex<InterfaceState>,
}

#[derive(Debug, Default)]
struct InterfaceState {
    is_request_open: bool,
    /// Cluster ports in the last response. Empty if the last request failed.
    nodes: Vec<String>,
    tries: DialAttempts,
}

impl HttpDiscovery {
    /// Creates the search from the known interfaces, except the node's own, which is at `own`. Returns `None` if there is no
    /// other.
    pub(crate) fn new(config: &Config, own: Option<&str>, secrets: &Secrets) -> Option<Self> {
        let own: Option<Address> = own.and_then(|own| Value::parse(own).ok());
        let is_own = |seed: &Address| own.as_ref().is_some_and(|own| is_same_port(own, seed));
        let known = config.known_nodes.iter().map(|seed| &seed.0);
        let interface =
            |address: &Address| Arc::new(HttpInterface { address: address.clone(), state: Mutex::default() });
        let interfaces: Arc<[_]> = known.filter(|seed| !is_own(seed)).map(interface).collect();
        let requests = RequestContext {
            scheme: config.http_scheme(),
            secrets: secrets.clone(),
            cluster: config.cluster.clone(),
            slots: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
            clock: Clock::system(),
        };
        (!interfaces.is_empty()).then(|| Self { interfaces, requests: Arc::new(requests) })
    }

    /// Returns a function that searches whenever the runtime needs addresses of other nodes.
    pub(crate) fn into_function(self) -> tumen_actors::node::SeedDiscovery {
        Arc::new(move || {
            let discovery = self.clone();
            Box::pin(async move { discovery.search().await })
        })
    }

    /// Returns the interfaces whose last request failed, sorted. The next search begins within `next_try`.
    pub(crate) fn unreached(&self, next_try: Duration) -> Vec<UnreachableAddress> {
        let failing = self.interfaces.iter().filter_map(|interface| {
            let cause = interface.state.lock().tries.cause()?.to_owned();
            Some(UnreachableAddress {
                address: format!("{}://{}", self.requests.scheme, interface.address),
                cause,
                next_try,
            })
        });
        let mut all: Vec<UnreachableAddress> = failing.collect();
        all.shared_sort_by(|one, other| one.address.cmp(&other.address));
        all
    }

    /// Returns the cluster ports that the interfaces know. It sends requests to all of them, because the first one to
    /// respond may be searching for the others itself. An interface that does not respond delays no other.
    async fn search(&self) -> Vec<String> {
        let idle = self.interfaces.iter().filter(|interface| interface.begin(&self.requests.clock));
        let mut running: FuturesUnordered<_> = idle
            .map(|interface| task::spawn(Arc::clone(interface).send_request(Arc::clone(&self.requests))))
            .collect();
        let mut deadline = Instant::now() + SEARCH_WITHIN;
        while let Ok(Some(succeeded)) = timeout_at(deadline, running.next()).await {
            if succeeded.unwrap_or(false) {
                deadline = deadline.min(Instant::now() + MORE_WITHIN);
            }
        }
        let addresses: BTreeSet<String> =
            self.interfaces.iter().flat_map(|interface| interface.state.lock().nodes.clone()).collect();
        addresses.into_iter().collect()
    }
}

impl HttpInterface {
    /// Marks a request as begun. Returns `false` if an earlier request is still in flight.
    fn begin(&self, clock: &Clock) -> bool {
        let mut state = self.state.lock();
        state.tries.handle_started(clock.now());
        !std::mem::replace(&mut state.is_request_open, true)
    }

    /// Sends a request and stores the result. Returns whether it succeeded.
    async fn send_request(self: Arc<Self>, context: Arc<RequestContext>) -> bool {
        let slot = Arc::clone(&context.slots).acquire_owned().await;
        let interface = Arc::clone(&self);
        let requests = Arc::clone(&context);
        let result = task::spawn_blocking_io(move || requests.request_addresses(&interface.address)).await;
        drop(slot);
        let result = result.unwrap_or_else(|_| Err("the request failed".to_owned()));

        let mut state = self.state.lock();
        state.is_request_open = false;
        match result {
            Ok(nodes) => {
                state.nodes = nodes;
                if state.tries.handle_reached() {
                    tracing::info!(address = %self.address, "known node responded over HTTP");
                }
                true
            }
            Err(cause) => {
                state.nodes.clear();
                if state.tries.handle_failed(context.clock.now(), &cause) {
                    tracing::warn!(
                        address = %self.address, cause,
                        next_try = "within 2 s, or within 30 s once this node is in a cluster",
                        "known node returned no addresses over HTTP, retrying"
                    );
                }
                false
            }
        }
    }
}

impl RequestContext {
    fn get(&self, interface: &Address, path: &str) -> Result<Response<ureq::Body>, String> {
        // Each request trusts the authorities of the last reload.
        let credentials = self.secrets.tls().map(|tls| tls.credentials());
        let agent = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            .timeout_resolve(Some(LOOKUP_WITHIN))
            .timeout_connect(Some(RESPONSE_WITHIN))
            .timeout_send_request(Some(RESPONSE_WITHIN))
            .timeout_recv_response(Some(RESPONSE_WITHIN))
            .timeout_recv_body(Some(RESPONSE_WITHIN))
            .tls_config(https::trusting(credentials.as_ref().map_or(&[], |it| &it.authorities)))
            .build();
        let request = Agent::new_with_config(agent).get(format!("{}://{interface}{path}", self.scheme));
        request.call().map_err(|err| describe_error(&err))
    }

    /// Requests the list of cluster ports.
    ///
    /// # Errors
    /// The reason of the failure, as part of a sentence.
    fn request_addresses(&self, interface: &Address) -> Result<Vec<String>, String> {
        let ClusterAddress { name: there, address } = read_json(self.get(interface, "/cluster/address")?)?;
        if there != self.cluster.as_str() {
            let here = &self.cluster;
            return Err(format!(
                "the node belongs to cluster {there} and this node to {here}, check --cluster and the address"
            ));
        }

        let shared = shared_name(interface, &address);
        Ok([address].into_iter().chain(shared).collect())
    }
}

/// Returns the name of an interface with the cluster port, if the name stands for several nodes. A request reaches only one
/// of them, which may be this node.
fn shared_name(interface: &Address, address: &str) -> Option<String> {
    let hosts: Vec<SocketAddr> = (interface.host.as_str(), interface.port).to_socket_addrs().ok()?.collect();
    if hosts.len() < 2 || interface.is_loopback() {
        return None;
    }

    // The addresses of a load balancer belong to no node.
    let node =
        address.parse::<SocketAddr>().ok().filter(|node| hosts.iter().any(|host| host.ip() == node.ip()))?;
    Some(format!("{}:{}", interface.host, node.port()))
}

fn read_json<T: DeserializeOwned>(mut response: Response<ureq::Body>) -> Result<T, String> {
    if !response.status().is_success() {
        return Err(describe_rejection(&mut response));
    }
    let body = response.body_mut().with_config().limit(RESPONSE_LEN_MAX).read_json();
    body.map_err(|_| "the process at this address is not a tumen node".to_owned())
}

/// Describes an error response.
fn describe_rejection(response: &mut Response<ureq::Body>) -> String {
    let status = response.status();

    match response.body_mut().with_config().limit(RESPONSE_LEN_MAX).read_json::<ErrorBody>() {
        Ok(body) => format!("the node rejected the request, {}", body.error.message),
        Err(_) => format!("the process at this address is not a tumen node, HTTP status {status}"),
    }
}

/// Describes a request without a response.
fn describe_error(err: &ureq::Error) -> String {
    use std::io::ErrorKind;
    match err {
        ureq::Error::HostNotFound => "the host name has no address".to_owned(),
        ureq::Error::ConnectionFailed => "the connection failed".to_owned(),
        ureq::Error::Timeout(ureq::Timeout::Resolve) => {
            format!("the host name was not looked up within {LOOKUP_WITHIN:?}")
        }
        ureq::Error::Timeout(_) => {
            format!(
                "no response within {RESPONSE_WITHIN:?}, the host is down or a firewall drops the packets"
            )
        }
        ureq::Error::Io(io) => match io.kind() {
            ErrorKind::ConnectionRefused => "connection refused, no process listens on this port".to_owned(),
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
                "there is no route to this host".to_owned()
            }
            _ => io.to_string(),
        },
        other => format!("the process at this address is not a tumen node, {other}"),
    }
}

/// Returns whether both addresses lead to the same port. This machine's own address has several spellings.
fn is_same_port(one: &Address, other: &Address) -> bool {
    one.port == other.port && (one.host == other.host || (one.is_loopback() && other.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_own_interface_is_recognised() {
        let at = |host: &str, port| Address::new(host, port);
        assert!(is_same_port(&at("127.0.0.1", 8080), &at("localhost", 8080)));
        assert!(is_same_port(&at("10.0.0.1", 8080), &at("10.0.0.1", 8080)));
        assert!(!is_same_port(&at("127.0.0.1", 8080), &at("127.0.0.1", 8081)));
        assert!(!is_same_port(&at("127.0.0.1", 8080), &at("10.0.0.1", 8080)));
    }
}
