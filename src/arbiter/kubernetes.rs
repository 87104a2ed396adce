//! The record as an annotation of a Kubernetes Lease, which a pod reaches with its service account.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tumen_actors::task;
use tumen_actors::transport::tls::read_certificates;
use tumen_core::ClusterName;
use ureq::Agent;
use ureq::http::StatusCode;

use super::error::{OpenError, UrlError};
use super::url::{Location, read_line, split_parameter};
use super::{Answer, Arbiter, Record};
use crate::config::Address;
use crate::https;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ANNOTATION: &str = "tumen/record";
const HOLDER: &str = "tumen";

/// Limit of a request. Its thread continues when the node drops the call.
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);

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
    fn server(&self) -> Option<Address> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
        Some(Address::new(host, port.parse().ok()?))
    }

    fn open(&self, _: &ClusterName) -> Result<Arc<dyn Arbiter>, OpenError> {
        let server = self.server().ok_or(OpenError::UnknownServer)?;
        read_line(&self.credentials.join("token")).map_err(|why| OpenError::NoToken(Box::new(why)))?;
        let namespace = match &self.namespace {
            Some(namespace) => namespace.clone(),
            None => read_line(&self.credentials.join("namespace"))?,
        };

        let name = self.name.clone();
        let url =
            format!("https://{server}/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}");
        let client = Client { name, url, credentials: self.credentials.clone(), idle: Mutex::new(None) };
        client.new_agent()?;
        Ok(Arc::new(Lease(Arc::new(client))))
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

/// The text is its own version, because a `resourceVersion` can repeat after a restore of etcd.
struct Lease(Arc<Client>);

impl Arbiter for Lease {
    fn read(&self) -> Answer<'_, Option<Record>> {
        let client = Arc::clone(&self.0);
        Box::pin(async move {
            let lease = task::spawn_blocking_io(move || client.fetch()).await??;
            Ok(text_of(&lease).map(|text| Record::new(text, text)))
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let client = Arc::clone(&self.0);
            let mut lease = task::spawn_blocking_io(move || client.fetch()).await??;
            if text_of(&lease) != expected {
                return Ok(false);
            }

            lease["metadata"]["annotations"][ANNOTATION] = text.into();
            lease["spec"]["holderIdentity"] = HOLDER.into();
            let client = Arc::clone(&self.0);
            Ok(task::spawn_blocking_io(move || client.store(&lease)).await??)
        })
    }
}

fn text_of(lease: &Json) -> Option<&str> {
    lease["metadata"]["annotations"][ANNOTATION].as_str()
}

/// The blocking requests for one Lease.
struct Client {
    name: String,
    url: String,
    credentials: PathBuf,
    /// The connection of the last request, unless that failed.
    idle: Mutex<Option<Agent>>,
}

impl Client {
    /// Returns the Lease, or an empty one without a version if there is none.
    fn fetch(&self) -> Result<Json, String> {
        let (status, body) = self.request(None)?;
        // A proxy's 404 proves nothing about the Lease.
        if status == StatusCode::NOT_FOUND && body["details"]["kind"] == "leases" {
            return Ok(
                json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": self.name } }),
            );
        }
        if body["kind"] != "Lease" {
            return Err(self.describe_refusal(status, &body));
        }

        match body["spec"]["holderIdentity"].as_str() {
            None | Some("" | HOLDER) => Ok(body),
            Some(other) => Err(format!("the Lease {} belongs to {other}; choose another name", self.name)),
        }
    }

    /// Stores a fetched Lease. Returns `false` if it was created, changed or deleted since, which the server finds by its
    /// `resourceVersion` and `uid`.
    ///
    /// PUT also creates a Lease. Unlike POST it has the name in its path, so a Role can limit `create` to that name.
    fn store(&self, lease: &Json) -> Result<bool, String> {
        let (status, body) = self.request(Some(lease))?;
        let lacks_version = body["details"]["causes"][0]["field"] == "metadata.resourceVersion";
        match status {
            StatusCode::OK | StatusCode::CREATED if text_of(&body) == text_of(lease) => Ok(true),
            StatusCode::CONFLICT => Ok(false),
            StatusCode::UNPROCESSABLE_ENTITY if lacks_version => Ok(false),
            _ => Err(self.describe_refusal(status, &body)),
        }
    }

    /// Sends PUT with a Lease, and otherwise GET.
    fn request(&self, lease: Option<&Json>) -> Result<(StatusCode, Json), String> {
        // The kubelet replaces the token before it expires.
        let token = read_line(&self.credentials.join("token")).map_err(|why| why.to_string())?;
        let bearer = format!("Bearer {token}");
        let idle = self.idle.lock().take();
        let agent = idle.map_or_else(|| self.new_agent(), Ok).map_err(|why| why.to_string())?;

        let sent = match lease {
            Some(lease) => agent.put(&self.url).header("authorization", bearer).send_json(lease),
            None => agent.get(&self.url).header("authorization", bearer).call(),
        };
        let describe = |why: ureq::Error| format!("no answer from {}: {why}", self.url);
        let mut response = sent.map_err(describe)?;
        let body = response.body_mut().read_to_vec().map_err(describe)?;

        // A new connection may reach a healthier API server.
        if response.status().is_success() {
            *self.idle.lock() = Some(agent);
        }
        Ok((response.status(), serde_json::from_slice(&body).unwrap_or_default()))
    }

    fn new_agent(&self) -> Result<Agent, OpenError> {
        let authorities = read_certificates(&self.credentials.join("ca.crt"))?;
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_redirects(0)
            .user_agent(HOLDER)
            .timeout_global(Some(RESPONSE_WITHIN))
            .tls_config(https::trusting(&authorities));
        Ok(config.build().into())
    }

    fn describe_refusal(&self, status: StatusCode, body: &Json) -> String {
        let message = body["message"].as_str().unwrap_or("its body is not the expected Lease");
        let advice = match status {
            StatusCode::UNAUTHORIZED => "; check the token of the pod's service account",
            StatusCode::FORBIDDEN => "; the pod's service account needs get, create and update for it",
            _ => "",
        };
        format!("the API server answered {status} for the Lease {}: {message}{advice}", self.name)
    }
}
