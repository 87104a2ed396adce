//! Your application's own metrics on `GET /metrics` (Cargo feature `metrics`), and the export of traces
//! (Cargo feature `otlp`).
//!
//! Spans are available without any feature. They have the target `tumen::trace` and the level trace. See
//! docs/operations/watch.md.
//!
#![doc = include_str!("telemetry/metrics.md")]

#[cfg(feature = "otlp")]
pub(crate) mod otlp;
#[cfg(feature = "metrics")]
pub(crate) mod recorder;

use tumen_actors::call_chain;

/// The version of the `metrics` facade whose values appear on `GET /metrics`.
#[cfg(feature = "metrics")]
pub use metrics;
#[cfg(feature = "otlp")]
pub use otlp::otlp_layer;
#[cfg(feature = "metrics")]
pub use recorder::install_metrics;

/// Makes work that runs elsewhere part of the current trace, as a span with this name. Linked tasks don't
/// need this function.
///
/// ```no_run
/// # async fn send_receipt() {}
/// tokio::spawn(tumen::telemetry::in_trace("receipt", send_receipt()));
/// ```
pub fn in_trace<F>(name: &str, work: F) -> impl Future<Output = F::Output> + Send + use<F>
where
    F: Future + Send + 'static,
{
    call_chain::caused_by(&call_chain::cause(), name, Box::pin(work))
}
