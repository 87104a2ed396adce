//! Call chains: the handlers that wait for a call. A call to one of them would deadlock, so it is rejected.
//!
//! ```text
//!  client ─▶ cart/ann ─[cart/ann]─▶ stock/tea ─[cart/ann, stock/tea]─▶ cart/ann: a cycle
//! ```

pub mod wait_graph;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use smallvec::SmallVec;

use crate::fields::{self, Field, FieldError, Unknown};
use crate::ids::{Kind, PartitionId};
use crate::names::Name;
use crate::overload::Work;
use crate::partitions::reject_reason::runtime_rejection;
use crate::partitions::request::CallError;
use crate::trace_context::TraceContext;

/// Number of handlers that a chain keeps. A longer cycle isn't detected, and its calls time out.
pub const CHAIN_LEN_MAX: usize = 64;

const ACTORS: Field = Field::optional(1);
const TRACE: Field = Field::optional(2);
const TRACE_STATE: Field = Field::optional(3);
const IDENTITY: Field = Field::optional(4);
const BEGUN: Field = Field::optional(5);
const HOLDERS: Field = Field::optional(6);
const KEY_LIFETIME: Field = Field::optional(7);

/// The beginnings of labels.
const WORKER: &str = "worker ";
const CHILD: &str = "child ";

/// Readable name of an actor that runs one handler at a time. The label of an entity is its id.
pub type ActorLabel = Arc<str>;

/// Returns the label of a partition's worker.
pub fn worker_label(kind: &Kind, partition: PartitionId) -> ActorLabel {
    format!("{WORKER}{kind} of {partition}").into()
}

/// Returns the label of a child.
pub fn child_label(name: &Name) -> ActorLabel {
    format!("{CHILD}{}", name.as_bytes().escape_ascii()).into()
}

/// The actors whose handlers wait for a call, the outermost first, the call's trace and its client. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallChain(Option<Arc<Contents>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    /// Most chains are short, and then need no allocation of their own.
    actors: SmallVec<ActorLabel, 2>,
    trace: Option<TraceContext>,
    identity: Option<Arc<str>>,
    work: Work,
    holders: u8,
    /// In seconds, or zero. It belongs to one call, so nested calls don't inherit it.
    key_lifetime_s: u32,
    /// The fields of a newer version, which nested calls inherit too.
    unknown: Unknown,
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

    /// Whether one of the waiting handlers may have changed something.
    pub fn work(&self) -> Work {
        self.0.as_ref().map_or(Work::New, |chain| chain.work)
    }

    /// Notes that the last waiting handler may have changed something.
    pub fn set_begun(&mut self) {
        if let Some(contents) = &mut self.0 {
            Arc::make_mut(contents).work = Work::Begun;
        }
    }

    /// Number of waiting handlers that hold the permit of a concurrency limit.
    #[inline]
    pub fn holders(&self) -> u8 {
        self.0.as_ref().map_or(0, |chain| chain.holders)
    }

    /// Sets [`Self::holders`].
    pub fn set_holders(&mut self, holders: u8) {
        if let Some(contents) = &mut self.0 {
            Arc::make_mut(contents).holders = holders;
        }
    }

    /// Time for which the call's [derived key](crate::partitions::session::nested) is needed.
    pub fn key_lifetime(&self) -> Option<Duration> {
        let seconds = self.0.as_ref()?.key_lifetime_s;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Sets [`Self::key_lifetime`].
    pub fn set_key_lifetime(&mut self, lifetime: Duration) {
        let contents = Arc::make_mut(self.0.get_or_insert_default());
        contents.key_lifetime_s = lifetime.as_secs().try_into().unwrap_or(u32::MAX);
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
            work: self.work(),
            holders: self.holders(),
            key_lifetime_s: 0,
            unknown: self.0.as_ref().map_or(Unknown::NONE, |chain| chain.unknown.clone()),
        })))
    }

    /// Checks that `target` can handle a call with this chain without a deadlock.
    ///
    /// # Errors
    /// `target` waits for this call. The error names the cycle.
    pub fn check(&self, target: &str) -> Result<(), CallError> {
        self.check_with(|actor| actor == target)
    }

    /// As [`Self::check`] with a [`worker_label`], which is rarely created.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_worker(&self, kind: &Kind, partition: PartitionId) -> Result<(), CallError> {
        self.check_with(|actor| {
            actor.strip_prefix(WORKER).is_some_and(|rest| rest.starts_with(kind.as_str()))
                && *actor == *worker_label(kind, partition)
        })
    }

    /// As [`Self::check`] with a [`child_label`], which is not created.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_child(&self, name: &Name) -> Result<(), CallError> {
        self.check_with(|actor| {
            actor.strip_prefix(CHILD).is_some_and(|rest| rest.bytes().eq(name.as_bytes().escape_ascii()))
        })
    }

    fn check_with(&self, is_target: impl Fn(&str) -> bool) -> Result<(), CallError> {
        match self.actors().iter().position(|actor| is_target(actor)) {
            Some(first) => Err(cycle_error(&self.actors()[first..])),
            None => Ok(()),
        }
    }

    /// Appends the chain as a list of fields.
    pub(crate) fn encode(&self, into: &mut BytesMut) {
        let Some(Contents { actors, trace, identity, work, holders, key_lifetime_s, unknown }) =
            self.0.as_deref()
        else {
            return Unknown::NONE.end_list(into);
        };

        if !actors.is_empty() {
            ACTORS.put_with(into, |into| actors.iter().for_each(|it| fields::put_item(it.as_bytes(), into)));
        }
        if let Some(trace) = trace {
            TRACE.put(trace.to_string().as_bytes(), into);
            if let Some(state) = &trace.state {
                TRACE_STATE.put(state.as_bytes(), into);
            }
        }
        if let Some(identity) = identity {
            IDENTITY.put(identity.as_bytes(), into);
        }
        if *work == Work::Begun {
            BEGUN.put(&[], into);
        }
        if *holders > 0 {
            HOLDERS.put_number((*holders).into(), into);
        }
        if *key_lifetime_s > 0 {
            KEY_LIFETIME.put_number((*key_lifetime_s).into(), into);
        }
        unknown.end_list(into);
    }

    /// Reads what [`Self::encode`] wrote.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, FieldError> {
        let ([labels, trace, state, identity, begun, holders, key_lifetime], unknown) =
            fields::read(&mut bytes, [ACTORS, TRACE, TRACE_STATE, IDENTITY, BEGUN, HOLDERS, KEY_LIFETIME])?;

        let mut labels = labels.unwrap_or_default();
        let mut actors = SmallVec::new();
        while !labels.is_empty() && actors.len() < CHAIN_LEN_MAX {
            actors.push(fields::text(fields::take_item(&mut labels)?)?.into());
        }

        let state = fields::text(state.unwrap_or_default())?;
        let trace = trace.map(fields::text).transpose()?.and_then(TraceContext::parse);
        let trace = trace.map(|trace| trace.with_state(state));
        let identity = identity.map(fields::text).transpose()?.map(Arc::from);
        let work = if begun.is_some() { Work::Begun } else { Work::New };
        let holders = holders.map(fields::number).transpose()?.unwrap_or(0).try_into().unwrap_or(u8::MAX);
        let key_lifetime_s =
            key_lifetime.map(fields::number).transpose()?.unwrap_or(0).try_into().unwrap_or(u32::MAX);
        Ok(Self(Some(Arc::new(Contents { actors, trace, identity, work, holders, key_lifetime_s, unknown }))))
    }
}

/// The error for a call from the last of these actors to the first, where each waits for the next.
pub fn cycle_error(cycle: &[ActorLabel]) -> CallError {
    runtime_rejection(format!(
        "call cycle {}: each handler waits for the next; the last call was not carried out; make one of these calls \
         outside of a handler, or return the data in a reply",
        describe(cycle)
    ))
}

fn describe(cycle: &[impl AsRef<str>]) -> String {
    let actors: Vec<_> =
        cycle.iter().chain(cycle.first()).map(|actor| format!("{:?}", actor.as_ref())).collect();
    actors.join(" -> ")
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
        let reason = chain(3).check("a/1").unwrap_err().to_string();
        assert!(reason.contains(r#"cycle "a/1" -> "a/2" -> "a/1":"#), "{reason}");
    }

    #[test]
    fn a_chain_is_bounded() {
        assert_eq!(chain(300).actors().len(), CHAIN_LEN_MAX);
    }
}
