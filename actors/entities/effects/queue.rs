//! One partition's requests for its node's permits to run a kind of effect.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tumen_core::admission::{Request, Tenant, Work};
use tumen_core::entities::effects::{EffectPolicy, Rank};
use tumen_core::entities::messages::Letter;
use tumen_core::entities::split_id;

use crate::admission::limits::{Limits, Permit};
use crate::entities::{EffectKind, EntityKind, EntityKinds};

pub(super) struct Queue {
    /// `None`: this program has no such effect.
    code: Option<(Arc<EntityKind>, Arc<EffectKind>)>,
    /// Only one effect of each rank asks, so a partition with many doesn't starve the others.
    asking: [Permits; 3],
}

/// The permits of one attempt, in the order in which it asks for them.
#[derive(Default)]
pub(super) struct Permits {
    of_rank: Option<Permit>,
    of_kind: Option<Permit>,
    /// Set if its kind names a declared limit.
    pub(crate) declared: Option<Permit>,
}

/// The right to run an attempt.
pub(crate) struct Turn {
    pub(crate) entity: Arc<EntityKind>,
    pub(crate) kind: Arc<EffectKind>,
    pub(super) permits: Permits,
}

impl Queue {
    pub(crate) fn new(kinds: &EntityKinds, entity_kind: &str, name: &str) -> Self {
        let code = kinds.get(entity_kind).ok().and_then(|entity| {
            let kind = entity.effects.iter().find(|kind| kind.name == name)?;
            Some((Arc::clone(entity), Arc::clone(kind)))
        });
        Self { code, asking: Default::default() }
    }

    pub(super) fn is_projection(&self) -> bool {
        self.code
            .as_ref()
            .is_some_and(|(_, kind)| tumen_core::entities::projections::is_projection(kind.name))
    }

    /// Creates the queue for the kind of this effect.
    pub(crate) fn of(kinds: &EntityKinds, effect: &Letter<'_>) -> Self {
        Self::new(kinds, split_id(effect.from).unwrap_or_default().0, effect.name)
    }

    /// Waits for the permits of this effect's next attempt. `None`: this program has no such effect.
    pub(super) fn poll_turn(
        &mut self,
        rank: Rank,
        effect: &Letter<'_>,
        limits: &Limits,
        cx: &Context<'_>,
    ) -> Poll<Option<Turn>> {
        let Some((entity, kind)) = &self.code else { return Poll::Ready(None) };
        let permits = &mut self.asking[rank as usize];
        let any = || Request { tenant: Tenant::Background, depth: 0, work: Work::New };
        ready!(
            permits.of_rank.get_or_insert_with(|| kind.rank_permits[rank as usize].request(any())).poll(cx)
        );
        ready!(permits.of_kind.get_or_insert_with(|| kind.permits.request(any())).poll(cx));

        if let Some(limit) = kind.policy.limit.and_then(|name| limits.named(name)) {
            let request = limit.request_without_caller(split_id(effect.from).map(|(_, key)| key));
            // Another effect may have become the next one during the wait.
            drop(permits.declared.take_if(|permit| *permit.tenant() != request.tenant));
            ready!(permits.declared.get_or_insert_with(|| limit.permits.request(request)).poll(cx));
        }

        let permits = std::mem::take(permits);
        Poll::Ready(Some(Turn { entity: Arc::clone(entity), kind: Arc::clone(kind), permits }))
    }

    /// A limit grants a permit to a waiting request even if nobody polls that any more.
    pub(super) fn stop_asking(&mut self) {
        self.asking = Default::default();
    }

    pub(super) fn stop_asking_for(&mut self, rank: Rank) {
        self.asking[rank as usize] = Permits::default();
    }

    pub(crate) fn kind(&self) -> Option<&EffectKind> {
        self.code.as_ref().map(|(_, kind)| &**kind)
    }

    pub(crate) fn policy(&self) -> EffectPolicy {
        self.kind().map_or(EffectPolicy::DEFAULT, |kind| kind.policy)
    }
}
