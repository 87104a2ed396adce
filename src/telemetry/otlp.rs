//! Export of spans to an OpenTelemetry collector, as protobuf over HTTP.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, TraceContextExt, TraceFlags, TraceState, TracerProvider};
use opentelemetry_http::{HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig};
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::registry::LookupSpan;
use tumen_actors::task;
use tumen_actors::trace;
use tumen_actors::transport::tls::read_certificates;
use tumen_core::trace_context::TraceContext;
use ureq::tls::{Certificate, ClientCert, PrivateKey};

use crate::error::{Error, Result};
use crate::https;

/// Timeout of one request to the collector, without `OTEL_EXPORTER_OTLP_TIMEOUT`.
const EXPORT_WITHIN: Duration = Duration::from_secs(5);

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// Returns a layer that exports spans, for a program that installs its own `tracing` subscriber. The
/// subscriber's filter must include `tumen::trace=trace`. [`logs::init`](crate::logs::init) adds this layer
/// automatically.
///
/// You configure the layer with the standard environment variables, such as `OTEL_EXPORTER_OTLP_ENDPOINT`,
/// `OTEL_SERVICE_NAME` and `OTEL_TRACES_SAMPLER`. The function returns `None` if no endpoint is set,
/// `OTEL_SDK_DISABLED` is `true`, or `OTEL_TRACES_EXPORTER` is `none`. Up to 2,048 spans are queued for the
/// collector, and further spans are dropped.
///
/// ```
/// use tracing_subscriber::prelude::*;
///
/// let filter = tracing_subscriber::EnvFilter::new("info,tumen::trace=trace");
/// tracing_subscriber::registry().with(filter).with(tumen::telemetry::otlp_layer()?).init();
/// # Ok::<(), tumen::Error>(())
/// ```
///
/// # Errors
/// A variable is invalid, or an `https` endpoint has no `OTEL_EXPORTER_OTLP_CERTIFICATE`. Nothing is exported.
pub fn otlp_layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> Result<Option<impl Layer<S>>> {
    let is_set_to = |name, value| std::env::var(name).is_ok_and(|set| set.trim().eq_ignore_ascii_case(value));
    if is_set_to("OTEL_SDK_DISABLED", "true") || is_set_to("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }

    let Some(endpoint) = variable("ENDPOINT") else { return Ok(None) };
    let collector = Collector::from_variables(&endpoint, variable)?;
    let exporter =
        SpanExporter::builder().with_http().with_http_client(collector).build().map_err(Error::rejected)?;

    let provider =
        PROVIDER.get_or_init(|| SdkTracerProvider::builder().with_batch_exporter(exporter).build());
    trace::EXPORTER.get_or_init(|| link);
    Ok(Some(tracing_opentelemetry::layer().with_tracer(provider.tracer("tumen")).with_location(false)))
}

/// Reads a variable of the exporter. The one for traces overrides the general one.
fn variable(name: &str) -> Option<String> {
    let read = |signal| {
        std::env::var(format!("OTEL_EXPORTER_OTLP_{signal}{name}")).ok().filter(|value| !value.is_empty())
    };
    read("TRACES_").or_else(|| read(""))
}

/// Sends the waiting spans, within five seconds.
pub(crate) async fn flush() {
    if let Some(provider) = PROVIDER.get() {
        // The collector's client has logged any failure.
        drop(task::spawn_blocking_io(|| provider.force_flush()).await);
    }
}

/// See [`trace::Exporter`].
fn link(span: &Span, parent: Option<&TraceContext>) -> Option<TraceContext> {
    if let Some(TraceContext { trace_id, span_id, is_sampled, state }) = parent {
        let flags = TraceFlags::default().with_sampled(*is_sampled);
        let state = state.as_ref().and_then(|state| state.parse().ok()).unwrap_or(TraceState::NONE);
        let parent = SpanContext::new((*trace_id).into(), (*span_id).into(), flags, true, state);
        span.set_parent(Context::new().with_remote_span_context(parent)).ok()?;
    }
    let own = span.context().span().span_context().clone();
    own.is_valid().then(|| TraceContext {
        trace_id: u128::from_be_bytes(own.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(own.span_id().to_bytes()),
        is_sampled: own.is_sampled(),
        state: Some(own.trace_state().header()).filter(|state| !state.is_empty()).map(Into::into),
    })
}

/// The exporter has a thread of its own, so its client may block.
#[derive(Debug)]
struct Collector(ureq::Agent);

impl Collector {
    /// The library applies these variables only to its own clients.
    fn from_variables(endpoint: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let authorities = match variable("CERTIFICATE") {
            Some(path) => read_certificates(path.as_ref()).map_err(Error::rejected)?,
            None if endpoint.starts_with("https://") => {
                return Err(Error::rejected(
                    "an https endpoint needs its authority in OTEL_EXPORTER_OTLP_CERTIFICATE",
                ));
            }
            None => Vec::new(),
        };
        let identity = match (variable("CLIENT_CERTIFICATE"), variable("CLIENT_KEY")) {
            (Some(chain), Some(key)) => Some(read_identity(&chain, &key)?),
            (None, None) => None,
            _ => {
                return Err(Error::rejected(
                    "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY",
                ));
            }
        };
        let within = match variable("TIMEOUT").map(|text| text.trim().parse()) {
            // The specification lets zero mean no limit.
            Some(Ok(0)) => None,
            Some(Ok(ms)) => Some(Duration::from_millis(ms)),
            Some(Err(_)) => {
                return Err(Error::rejected("OTEL_EXPORTER_OTLP_TIMEOUT must be a number of milliseconds"));
            }
            None => Some(EXPORT_WITHIN),
        };

        let agent =
            ureq::Agent::config_builder().http_status_as_error(false).timeout_global(within).proxy(None);
        Ok(Self(agent.tls_config(https::identified(&authorities, identity)).build().into()))
    }
}

fn read_identity(chain: &str, key: &str) -> Result<ClientCert> {
    let chain = read_certificates(chain.as_ref()).map_err(Error::rejected)?;
    let chain: Vec<_> = chain.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    let unusable = |err: &dyn std::fmt::Display| Error::rejected(format!("{key} has no private key: {err}"));
    let pem = std::fs::read(key).map_err(|err| unusable(&err))?;
    Ok(ClientCert::new_with_certs(&chain, PrivateKey::from_pem(&pem).map_err(|err| unusable(&err))?))
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let warn = |error: &dyn std::fmt::Display| tracing::warn!(%error, "spans not exported");
        let (head, mut body) = self.0.run(request.map(Vec::from)).inspect_err(|err| warn(err))?.into_parts();
        if !head.status.is_success() {
            warn(&head.status);
        }
        Ok(Response::from_parts(head, body.read_to_vec()?.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collector(name: &str, value: &str) -> Result<Collector> {
        Collector::from_variables("http://collector", |wanted| (wanted == name).then(|| value.to_owned()))
    }

    #[test]
    fn the_client_follows_the_variables() {
        let timeout = |text| collector("TIMEOUT", text).unwrap().0.config().timeouts().global;
        assert_eq!([timeout("250"), timeout("0")], [Some(Duration::from_millis(250)), None]);

        for (name, value, reason) in [
            ("TIMEOUT", "soon", "milliseconds"),
            ("CERTIFICATE", "/nowhere/ca.crt", "/nowhere/ca.crt"),
            ("CLIENT_KEY", "client.key", "set both"),
        ] {
            let error = collector(name, value).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
