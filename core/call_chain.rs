//! Call chains: the handlers that wait for a call. A call to one of them could never be answered, so it is rejected.
//!
//! ```text
//!  client ─▶ cart/ann ─[cart/ann]─▶ stock/tea ─[cart/ann, stock/tea]─▶ cart/ann: a cycle
//! ```

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::ids::{Kind, PartitionId};
use crate::names::Name;
use crate::partitions::refusal::refused;
use crate::partitions::request::{CallError, MessageId};
use crate::trace_context::TraceContext;

/// Number of handlers that a chain keeps. A longer cycle ends at the deadline of its calls.
pub const CHAIN_LEN_MAX: usize = 64;

/// Type of a message that contains another one together with its chain. The value is arbitrary, but must never change.
pub const CHAINED: MessageId = MessageId(0x7475_6d65_6e2e_6363);

/// On the wire a trace context is one more label, with this prefix. No actor has such a label, so a node that doesn't know
/// it passes it on.
const TRACE_PREFIX: &str = "trace ";
/// Prefix of the label with a `tracestate`. An older node may take it for a malformed context, and keeps the last context that
/// it reads. So this label comes first.
const TRACE_STATE_PREFIX: &str = "trace state ";
/// Prefix of the label with the client's identity. An older node may drop it as a malformed context, so it precedes that too.
const IDENTITY_PREFIX: &str = "trace identity ";

/// Readable name of an actor that runs one handler at a time. The label of an entity is its id.
pub type ActorLabel = Arc<str>;

/// Returns the label of a partition's worker.
pub fn worker_label(kind: &Kind, partition: PartitionId) -> ActorLabel {
    format!("worker {kind} of {partition}").into()
}

/// Returns the label of a child.
pub fn child_label(name: &Name) -> ActorLabel {
    format!("child {}", name.as_bytes().escape_ascii()).into()
}

/// The actors whose handlers wait for a call, the outermost first, the call's trace and its client. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallChain(Option<Arc<Contents>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    actors: Vec<ActorLabel>,
    trace: Option<TraceContext>,
    identity: Option<Arc<str>>,
}

impl CallChain {
    /// The chain of a call from outside any handler.
    pub const EMPTY: Self = Self(None);

    /// The waiting actors.
    pub fn actors(&self) -> &[ActorLabel] {
        self.0.as_ref().map_or(&[], |chain| &chain.actors)
    }

    /// The span that made the call, if it is traced.
    #[inline]
    pub fn trace(&self) -> Option<&TraceContext> {
        self.0.as_ref()?.trace.as_ref()
    }

    /// Returns the same actors with another span.
    #[must_use]
    pub fn with_trace(&self, trace: TraceContext) -> Self {
        let contents = self.0.as_deref().cloned().unwrap_or_default();
        Self(Some(Arc::new(Contents { trace: Some(trace), ..contents })))
    }

    /// The client of the outermost call, if the application has named it.
    #[inline]
    pub fn identity(&self) -> Option<&Arc<str>> {
        self.0.as_ref()?.identity.as_ref()
    }

    /// Returns the same chain for this client.
    #[must_use]
    pub fn with_identity(&self, identity: Arc<str>) -> Self {
        let contents = self.0.as_deref().cloned().unwrap_or_default();
        Self(Some(Arc::new(Contents { identity: Some(identity), ..contents })))
    }

    /// True if no handler waits, and the call has neither trace nor identity.
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the chain of the calls that `actor` makes while it handles a call with this chain.
    #[must_use]
    pub fn then(&self, actor: &ActorLabel) -> Self {
        let kept = &self.actors()[self.actors().len().saturating_sub(CHAIN_LEN_MAX - 1)..];
        let actors = kept.iter().chain([actor]).cloned().collect();
        Self(Some(Arc::new(Contents {
            actors,
            trace: self.trace().cloned(),
            identity: self.identity().cloned(),
        })))
    }

    /// Checks that `target` can answer a call with this chain.
    ///
    /// # Errors
    /// `target` waits for this call. The error names the cycle.
    pub fn check(&self, target: &str) -> Result<(), CallError> {
        match self.actors().iter().position(|actor| **actor == *target) {
            Some(first) => Err(cycle_error(&self.actors()[first..])),
            None => Ok(()),
        }
    }

    /// Returns the body of a [`CHAINED`] message that contains this chain and another message.
    pub fn wrap(&self, message: MessageId, body: &[u8]) -> Bytes {
        let mut into = BytesMut::with_capacity(body.len() + 128);
        into.put_u64_le(message.0);
        let trace = self.trace().map(|trace| ActorLabel::from(format!("{TRACE_PREFIX}{trace}")));
        let state = self.trace().and_then(|trace| trace.state.as_ref());
        let state = state.map(|state| ActorLabel::from(format!("{TRACE_STATE_PREFIX}{state}")));
        let identity =
            self.identity().map(|identity| ActorLabel::from(format!("{IDENTITY_PREFIX}{identity}")));

        let labels = identity.iter().chain(&state).chain(&trace).chain(self.actors());
        into.put_u8(labels.clone().count() as u8);
        for actor in labels {
            into.put_u32_le(actor.len() as u32);
            into.put_slice(actor.as_bytes());
        }
        into.put_slice(body);
        into.freeze()
    }

    /// Removes what [`Self::wrap`] added from `body`. `None`: it is malformed.
    pub fn unwrap(body: &mut Bytes) -> Option<(MessageId, Self)> {
        let message = MessageId(body.try_get_u64_le().ok()?);
        let count = body.try_get_u8().ok()?;
        let mut actors = Vec::new();
        let mut trace = None;
        let mut identity = None;
        let mut state = String::new();
        for _ in 0..count {
            let len = body.try_get_u32_le().ok()? as usize;
            let label = std::str::from_utf8(body.get(..len)?).ok()?;
            if let Some(client) = label.strip_prefix(IDENTITY_PREFIX) {
                identity = Some(client.into());
            } else if let Some(entries) = label.strip_prefix(TRACE_STATE_PREFIX) {
                entries.clone_into(&mut state);
            } else if let Some(context) = label.strip_prefix(TRACE_PREFIX) {
                trace = TraceContext::parse(context).map(|trace| trace.with_state(&state));
            } else {
                actors.push(label.into());
            }
            body.advance(len);
        }
        Some((message, Self((count > 0).then(|| Arc::new(Contents { actors, trace, identity })))))
    }
}

/// The error for a call from the last of these actors to the first, where each waits for the next.
pub fn cycle_error(cycle: &[ActorLabel]) -> CallError {
    let actors: Vec<String> = cycle.iter().chain(cycle.first()).map(|actor| format!("{actor:?}")).collect();
    refused(format!(
        "call cycle {}: each handler waits for the next; the last call was not carried out; make one of these calls \
         outside of a handler, or return the data in a reply",
        actors.join(" -> ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(len: usize) -> CallChain {
        (0..len).fold(CallChain::EMPTY, |chain, n| chain.then(&format!("a/{n}").into()))
    }

    #[test]
    fn the_error_names_the_actors_of_the_cycle_only() {
        assert_eq!(chain(3).check("a/3"), Ok(()));
        let why = chain(3).check("a/1").unwrap_err().to_string();
        assert!(why.contains(r#"cycle "a/1" -> "a/2" -> "a/1":"#), "{why}");
    }

    #[test]
    fn a_chain_is_bounded_and_reads_back_unless_it_is_truncated() {
        let trace = TraceContext { trace_id: 1, span_id: 2, is_sampled: true, state: Some("a=1".into()) };
        let both = |len| {
            [(len, chain(len)), (len, chain(len).with_identity("ann".into()).with_trace(trace.clone()))]
        };
        for (len, chain) in [0, 1, 300].into_iter().flat_map(both) {
            assert_eq!(chain.actors().len(), len.min(CHAIN_LEN_MAX));
            let mut bytes = chain.wrap(MessageId(7), &[]);
            assert!((0..bytes.len()).all(|end| CallChain::unwrap(&mut bytes.slice(..end)).is_none()));
            assert_eq!(CallChain::unwrap(&mut bytes), Some((MessageId(7), chain)));
        }
    }
}
