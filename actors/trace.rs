//! Spans that follow a call across nodes. They have the target `tumen::trace` and the level trace.
//!
//! ```text
//!  http ─▶ call ══ context in the call chain ══▶ handle ─▶ call ══▶ handle
//! ```
//!
//! A node without these spans passes the context on unchanged.

use std::sync::OnceLock;

use tracing::field::Empty;
use tracing::{Level, Span};
use tumen_core::ids::NodeName;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::CallError;
use tumen_core::trace_context::TraceContext;

use crate::clock::random_u64;

/// Gives a new span its parent in another process, if it has one, and returns the ids under which it is exported.
pub type Exporter = fn(&Span, Option<&TraceContext>) -> Option<TraceContext>;

/// The exporter of this process. Without one, spans get random ids, and each logs its beginning.
pub static EXPORTER: OnceLock<Exporter> = OnceLock::new();
/// Name of the node that this process has on the network.
pub(crate) static NODE: OnceLock<NodeName> = OnceLock::new();

/// The outcome of a call or of an HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded.
    Ok,
    /// The application or a check rejected it.
    Rejected,
    /// No node could serve it, or a queue was full.
    Unavailable,
    /// No reply arrived.
    Timeout,
    /// The handler failed.
    Failed,
}

impl Outcome {
    pub(crate) const ALL: [Self; 5] =
        [Self::Ok, Self::Rejected, Self::Unavailable, Self::Timeout, Self::Failed];

    /// The outcome of a call with this error, or without one.
    pub const fn of(error: Option<&CallError>) -> Self {
        match error {
            None => Self::Ok,
            Some(CallError::Rejected(failure)) if failure.has_failed_halfway() => Self::Failed,
            Some(CallError::Rejected(failure))
                if matches!(failure.rejection(), Some(RejectReason::Unavailable)) =>
            {
                Self::Unavailable
            }
            Some(CallError::Rejected(_)) => Self::Rejected,
            Some(CallError::Timeout { .. }) => Self::Timeout,
            Some(CallError::WorkerFailed(_)) => Self::Failed,
            Some(_) => Self::Unavailable,
        }
    }

    /// Its label in metrics and spans.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Rejected => "rejected",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Failed => "failed",
        }
    }
}

/// The work that a span covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// An HTTP request, until the head of its response.
    Http,
    /// A call with all its retries, at the caller.
    Call,
    /// A handler.
    Handle,
    /// A task that a traced handler has started, or the delivery of its cast to a worker.
    Task,
}

/// True if a subscriber wants the spans.
#[inline]
pub fn is_enabled() -> bool {
    tracing::span_enabled!(target: "tumen::trace", Level::TRACE)
}

/// Creates a span. Returns it with the context for the calls within it.
pub(crate) fn begin(step: Step, name: &str, parent: Option<&TraceContext>) -> (Span, TraceContext) {
    let node = NODE.get().map(NodeName::as_str);
    let span = match step {
        Step::Http => {
            tracing::trace_span!(target: "tumen::trace", parent: None, "http", route = name, node, trace_id = Empty, outcome = Empty,
                otel.kind = "server", otel.status_code = Empty)
        }
        Step::Call => {
            tracing::trace_span!(target: "tumen::trace", "call", to = name, node, trace_id = Empty, outcome = Empty,
                otel.kind = "client", otel.status_code = Empty)
        }
        Step::Task => {
            tracing::trace_span!(target: "tumen::trace", parent: None, "task", task = name, node, trace_id = Empty)
        }
        Step::Handle => {
            tracing::trace_span!(target: "tumen::trace", parent: None, "handle", actor = name, node, trace_id = Empty, outcome = Empty,
                otel.kind = "server", otel.status_code = Empty)
        }
    };

    // The parent of a call is the present span, which may be one of the application.
    let exported_parent = if step == Step::Call { None } else { parent };
    let exported = EXPORTER.get().and_then(|exporter| exporter(&span, exported_parent));
    let is_exported = exported.is_some();
    let context = exported.unwrap_or_else(|| {
        let span_id = random_u64().max(1);
        let trace_id = u128::from(random_u64()) << 64 | u128::from(span_id);
        let root = TraceContext { trace_id, span_id, is_sampled: true, state: None };
        TraceContext { span_id, ..parent.cloned().unwrap_or(root) }
    });

    span.record("trace_id", format_args!("{:032x}", context.trace_id));
    if !is_exported {
        span.in_scope(|| tracing::trace!(target: "tumen::trace", "span begun"));
    }
    (span, context)
}

/// Records the outcome of a span's work. As OpenTelemetry specifies, a rejection is an error of the caller and not of
/// the server.
pub fn end(span: &Span, step: Step, outcome: Outcome) {
    span.record("outcome", outcome.name());
    if outcome != Outcome::Ok && (outcome != Outcome::Rejected || step == Step::Call) {
        span.record("otel.status_code", "error");
    }
}
