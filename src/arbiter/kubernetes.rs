//! The record and the head of the copy as two annotations of a Kubernetes Lease, which a pod reaches with its service account.
//! Each part of the copy has a Lease of its own, so that no renewal writes it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep_until};
use tumen_actors::cluster::arbiter::PART_SLOTS;
use tumen_actors::task;
use tumen_actors::transport::tls::read_certificates;
use tumen_core::ClusterName;
use ureq::Agent;
use ureq::config::Config;
use ureq::http::header::RETRY_AFTER;
use ureq::http::{StatusCode, Uri};
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use super::error::{OpenError, UrlError};
use super::url::{Location, read_line, split_parameter};
use super::{Answer, Arbiter, CopyStore, Record};
use crate::address::Address;
use crate::https;

#[cfg(test)]
mod tests;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ANNOTATION: &str = "tumen/record";
const COPY_ANNOTATION: &str = "tumen/copy";
const PART_ANNOTATION: &str = "tumen/part";
const HOLDER: &str = "tumen";
/// The path of a Lease, up to its namespace.
const LEASES_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/";

/// The longest copy in bytes. All annotations of an object have 256 KiB together, and the record must always fit.
const COPY_LEN_MAX: usize = 240 << 10;

/// Number of times that a swap is sent, while only other parts of the Lease change.
const SWAPS_MAX: usize = 3;

/// The least limit of a request. Its thread continues when the node drops the call.
const RESPONSE_WITHIN_MIN: Duration = Duration::from_secs(5);

/// Shortest time between two writes of the copy by one pod. Kubernetes' own client sends five requests per second by default.
const COPY_PAUSE: Duration = Duration::from_millis(200);

/// `kubernetes://LEASE?namespace=…&credentials=…`
pub(super) struct LeaseUrl {
    name: String,
    namespace: Option<String>,
    /// Directory with the files `token`, `ca.crt` and `namespace`.
    credentials: PathBuf,
}

impl LeaseUrl {
    pub(super) fn parse(name: &str, query: &str) -> Result<Self, UrlError> {
        let mut url = Self { name: name.to_owned(), namespace: None, credentials: SERVICE_ACCOUNT.into() };
        for parameter in query.split_terminator('&') {
            match split_parameter(parameter)? {
                ("namespace", value) => url.namespace = Some(value),
                ("credentials", value) => url.credentials = value.into(),
                (other, _) => return Err(UrlError::UnknownParameter(other.to_owned())),
            }
        }

        if !is_object_name(name) || !url.namespace.as_deref().is_none_or(is_object_name) {
            return Err(UrlError::InvalidName);
        }
        Ok(url)
    }
}

impl Location for LeaseUrl {
    fn shown(&self) -> String {
        format!("kubernetes://{}", self.name)
    }

    fn server(&self) -> Option<Address> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
        Some(Address::new(host, port.parse().ok()?))
    }

    fn open(&self, _: &ClusterName, window: Duration) -> Result<Arc<dyn Arbiter>, OpenError> {
        let server = self.server().ok_or(OpenError::UnknownServer)?;
        read_line(&self.credentials.join("token")).map_err(|err| OpenError::NoToken(Box::new(err)))?;
        let namespace = match &self.namespace {
            Some(namespace) => namespace.clone(),
            None => read_line(&self.credentials.join("namespace"))?,
        };

        let name = self.name.clone();
        let url = format!("https://{server}{LEASES_PATH}{namespace}/leases/");
        let client = Client::new(name, url, self.credentials.clone(), window);
        client.new_agent(0)?;
        Ok(Arc::new(Lease::new(client)))
    }
}

fn is_object_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_label = |label: &str| {
        label.starts_with(is_plain)
            && label.ends_with(is_plain)
            && label.chars().all(|it| is_plain(it) || it == '-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

/// One annotation. The text is its own version, because a `resourceVersion` can repeat after a restore of etcd.
struct Lease {
    client: Arc<Client>,
    name: String,
    /// The Lease of the last answer, and its time. With it a swap is one request, and so bears a server that is twice as slow.
    last_read: Arc<Mutex<Option<(Instant, Json)>>>,
    annotation: &'static str,
}

impl Arbiter for Lease {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async move {
            let lease = self.fetch().await?;
            let record = self.text_of(&lease).map(|text| Record::new(text, text));
            *self.last_read.lock() = Some((Instant::now(), lease));
            Ok(record)
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            // A write of the other annotation is a conflict for the server too.
            for _ in 0..SWAPS_MAX {
                let last_read = self.last_read.lock().take();
                // That covers the time from one renewal to the next.
                let age_max = self.client.window / 4;
                let mut lease = match last_read {
                    Some((at, lease)) if at.elapsed() < age_max && self.text_of(&lease) == expected => lease,
                    _ => self.fetch().await?,
                };
                if self.text_of(&lease) != expected {
                    break;
                }

                lease["metadata"]["annotations"][self.annotation] = text.into();
                lease["spec"]["holderIdentity"] = HOLDER.into();
                if self.store(&lease).await? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let for_parts = self.client.separate();
        let copy = Self {
            client: self.client.separate(),
            name: self.name.clone(),
            last_read: Arc::clone(&self.last_read),
            annotation: COPY_ANNOTATION,
        };
        Some(
            CopyStore::new(copy, COPY_LEN_MAX)
                .with_pause(COPY_PAUSE)
                .with_parts(|number| Self::part(&for_parts, number)),
        )
    }
}

impl Lease {
    fn new(client: Client) -> Self {
        Self {
            name: client.name.clone(),
            client: Arc::new(client),
            last_read: Arc::default(),
            annotation: ANNOTATION,
        }
    }

    fn part(client: &Arc<Client>, number: usize) -> Self {
        let name = client.part_name(number);
        Self { client: Arc::clone(client), name, last_read: Arc::default(), annotation: PART_ANNOTATION }
    }

    fn text_of<'a>(&self, lease: &'a Json) -> Option<&'a str> {
        lease["metadata"]["annotations"][self.annotation].as_str()
    }

    /// Returns the Lease, or an empty one without a version if there is none.
    async fn fetch(&self) -> Result<Json, String> {
        let name = &self.name;
        let (status, body) = self.request(None).await?;
        // A proxy's 404 proves nothing about the Lease.
        if status == StatusCode::NOT_FOUND && body["details"]["kind"] == "leases" {
            return Ok(
                json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": name } }),
            );
        }
        if body["kind"] != "Lease" {
            return Err(self.explain(status, &body, &["get"]).await);
        }

        match body["spec"]["holderIdentity"].as_str() {
            None | Some("" | HOLDER) => Ok(body),
            Some(other) => Err(format!("the Lease {name} belongs to {other}; choose another name")),
        }
    }

    /// Stores a fetched Lease. Returns `false` if it was created, changed or deleted since, which the server finds by its
    /// `resourceVersion` and `uid`.
    ///
    /// PUT also creates a Lease. Unlike POST it has the name in its path, so a Role can limit `create` to that name.
    async fn store(&self, lease: &Json) -> Result<bool, String> {
        let (status, body) = self.request(Some(lease)).await?;
        let lacks_version = body["details"]["causes"][0]["field"] == "metadata.resourceVersion";
        match status {
            StatusCode::OK | StatusCode::CREATED if self.text_of(&body) == self.text_of(lease) => {
                *self.last_read.lock() = Some((Instant::now(), body));
                Ok(true)
            }
            StatusCode::CONFLICT => Ok(false),
            StatusCode::UNPROCESSABLE_ENTITY if lacks_version => Ok(false),
            _ => Err(self.explain(status, &body, &["create", "update"]).await),
        }
    }

    /// Describes a rejection of a request that needs these verbs. A missing permission, a quota and an admission policy all give
    /// the same status, so after a 403 this asks the server whether the permissions exist.
    async fn explain(&self, status: StatusCode, body: &Json, verbs: &'static [&'static str]) -> String {
        let rejection = describe_rejection(&self.name, status, body);
        if status != StatusCode::FORBIDDEN {
            return rejection;
        }

        let client = Arc::clone(&self.client);
        let name = self.name.clone();
        let review = task::spawn_blocking_io(move || client.is_allowed(&name, verbs));
        match review.await.ok().flatten() {
            Some(true) => format!(
                "{rejection}; the pod has the permissions, so check ResourceQuotas and admission policies"
            ),
            Some(false) => {
                let names = self.client.names_like(&self.name);
                format!("{rejection}; the pod's service account needs get, create and update for {names}")
            }
            None => rejection,
        }
    }

    /// Sends a request once the server's `Retry-After` allows it. If that is too late for this call, the call fails
    /// immediately.
    async fn request(&self, lease: Option<&Json>) -> Result<(StatusCode, Json), String> {
        let latest = Instant::now() + self.client.window / 5;
        loop {
            if let Some(pause) = self.client.pause() {
                if pause.until > latest {
                    return Err(pause.reason);
                }
                sleep_until(pause.until).await;
            }

            let client = Arc::clone(&self.client);
            let lease = lease.cloned();
            let name = self.name.clone();
            let sending = task::spawn_blocking_io(move || client.send(&name, lease.as_ref()));
            let (status, body) = sending.await.map_err(|err| err.to_string())??;
            // After another status the server may have stored the Lease, and a repetition would pass for a conflict.
            if status != StatusCode::TOO_MANY_REQUESTS || self.client.pause().is_none() {
                return Ok((status, body));
            }
        }
    }
}

/// The blocking requests for the Leases of one cluster.
struct Client {
    /// Name of the record's Lease.
    name: String,
    /// The URL of a Lease, up to its name.
    url: String,
    credentials: PathBuf,
    window: Duration,
    /// The connection of the last request, unless that failed.
    idle: Mutex<Option<Agent>>,
    /// Number of agents so far. Each begins at another address of the server.
    turns: AtomicUsize,
    pause: Mutex<Option<Pause>>,
}

/// A time without requests, which the server has asked for.
#[derive(Clone)]
struct Pause {
    until: Instant,
    reason: String,
}

impl Client {
    fn new(name: String, url: String, credentials: PathBuf, window: Duration) -> Self {
        Self {
            name,
            url,
            credentials,
            window,
            idle: Mutex::new(None),
            turns: AtomicUsize::new(0),
            pause: Mutex::new(None),
        }
    }

    /// Returns a client with a connection and a `Retry-After` of its own. So the copy delays no renewal, and the head
    /// can take the whole copy while parts are rejected.
    fn separate(&self) -> Arc<Self> {
        Arc::new(Self::new(self.name.clone(), self.url.clone(), self.credentials.clone(), self.window))
    }

    fn part_name(&self, number: usize) -> String {
        format!("{}-copy-{number}", self.name)
    }

    fn pause(&self) -> Option<Pause> {
        self.pause.lock().clone().filter(|pause| pause.until > Instant::now())
    }

    /// Sends PUT with a Lease, and otherwise GET.
    fn send(&self, name: &str, lease: Option<&Json>) -> Result<(StatusCode, Json), String> {
        // The kubelet replaces the token before it expires.
        let token = read_line(&self.credentials.join("token")).map_err(|err| err.to_string())?;
        let bearer = format!("Bearer {token}");
        let idle = self.idle.lock().take();
        let agent = match idle {
            Some(agent) => agent,
            None => {
                self.new_agent(self.turns.fetch_add(1, Ordering::Relaxed)).map_err(|err| err.to_string())?
            }
        };

        let url = format!("{}{name}", self.url);
        let sent = match lease {
            Some(lease) => agent.put(&url).header("authorization", bearer).send_json(lease),
            None => agent.get(&url).header("authorization", bearer).call(),
        };
        let describe = |err: ureq::Error| format!("no answer from {url}: {err}");
        let mut response = sent.map_err(describe)?;
        let body = response.body_mut().read_to_vec().map_err(describe)?;
        let body = serde_json::from_slice(&body).unwrap_or_default();
        let status = response.status();

        // After a failure, a new connection may reach a healthier API server.
        if status.is_success() {
            *self.idle.lock() = Some(agent);
        } else if let Some(header) = response.headers().get(RETRY_AFTER)
            && let Some(wait) = parse_retry_after(header.to_str().unwrap_or_default(), SystemTime::now())
        {
            let reason =
                format!("{}; the node waits for its Retry-After", describe_rejection(name, status, &body));
            // A renewal is due after a fifth of the window, so this leaves two more attempts before the permit ends.
            let until = Instant::now() + wait.min(self.window * 3 / 10);
            *self.pause.lock() = Some(Pause { until, reason });
        }
        Ok((status, body))
    }

    fn new_agent(&self, turn: usize) -> Result<Agent, OpenError> {
        let authorities = read_certificates(&self.credentials.join("ca.crt"))?;
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_redirects(0)
            .user_agent(HOLDER)
            .timeout_global(Some(RESPONSE_WITHIN_MIN.max(self.window / 2)))
            .tls_config(https::trusting(&authorities));
        let resolver = Rotated { resolver: DefaultResolver::default(), turn };
        Ok(Agent::with_parts(config.build(), DefaultConnector::default(), resolver))
    }

    /// Returns whether the pod may use all these verbs on a Lease, or `None` if the server doesn't say.
    fn is_allowed(&self, name: &str, verbs: &[&str]) -> Option<bool> {
        let (server, path) = self.url.split_once(LEASES_PATH)?;
        let (namespace, _) = path.split_once('/')?;
        let url = format!("{server}/apis/authorization.k8s.io/v1/selfsubjectaccessreviews");
        let token = read_line(&self.credentials.join("token")).ok()?;
        let agent = self.new_agent(self.turns.load(Ordering::Relaxed)).ok()?;

        for verb in verbs {
            let attributes = json!({
                "group": "coordination.k8s.io", "resource": "leases", "namespace": namespace, "name": name, "verb": verb,
            });
            let request = agent.post(&url).header("authorization", format!("Bearer {token}"));
            let mut response =
                request.send_json(json!({ "spec": { "resourceAttributes": attributes } })).ok()?;
            let review: Json = response.body_mut().read_json().ok()?;
            if !review["status"]["allowed"].as_bool()? {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Lists the Leases that get their permissions together with this one.
    fn names_like(&self, name: &str) -> String {
        if name == self.name {
            return "it".to_owned();
        }
        let names: Vec<_> = (1..=PART_SLOTS).map(|number| self.part_name(number)).collect();
        format!("the Leases {}", names.join(", "))
    }
}

fn describe_rejection(name: &str, status: StatusCode, body: &Json) -> String {
    let message = body["message"].as_str().unwrap_or("its body is not the expected Lease");
    let advice = if status == StatusCode::UNAUTHORIZED {
        "; check the token of the pod's service account"
    } else {
        ""
    };
    format!("the API server answered {status} for the Lease {name}: {message}{advice}")
}

/// The header has seconds or a date.
fn parse_retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

/// Puts another address of a name first in each turn. ureq leaves an address only if it accepts no connection, and a frozen
/// server accepts them.
#[derive(Debug)]
struct Rotated<R> {
    resolver: R,
    turn: usize,
}

impl<R: Resolver> Resolver for Rotated<R> {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut addresses = self.resolver.resolve(uri, config, timeout)?;
        let first = self.turn % addresses.len().max(1);
        addresses.rotate_left(first);
        Ok(addresses)
    }
}
