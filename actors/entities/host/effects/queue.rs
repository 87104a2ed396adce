//! One partition's requests for its node's permits to run a kind of effect.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::OwnedSemaphorePermit;
use tumen_core::entities::mail::Letter;
use tumen_core::entities::mail::effect::{EffectPolicy, Rank};
use tumen_core::entities::split_id;

use crate::entities::{EffectKind, EntityKind, EntityKinds};

pub(super) struct Queue {
    /// `None`: this program has no such effect.
    code: Option<(Arc<EntityKind>, Arc<EffectKind>)>,
    /// Only one effect of each rank asks, so a partition with many doesn't starve the others.
    asking: [Option<BoxFuture<'static, Turn>>; 3],
}

/// The right to run an attempt.
pub(super) struct Turn {
    pub(super) entity: Arc<EntityKind>,
    pub(super) kind: Arc<EffectKind>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Queue {
    pub(super) fn new(kinds: &EntityKinds, entity_kind: &str, name: &str) -> Self {
        let code = kinds.get(entity_kind).ok().and_then(|entity| {
            let kind = entity.effects.iter().find(|kind| kind.name == name)?;
            Some((Arc::clone(entity), Arc::clone(kind)))
        });
        Self { code, asking: Default::default() }
    }

    /// Creates the queue for the kind of this effect.
    pub(super) fn of(kinds: &EntityKinds, effect: &Letter<'_>) -> Self {
        Self::new(kinds, split_id(effect.from).unwrap_or_default().0, effect.name)
    }

    /// Waits for the permits of one attempt. `None`: this program has no such effect.
    pub(super) fn poll_turn(&mut self, rank: Rank, cx: &mut Context<'_>) -> Poll<Option<Turn>> {
        let Some((entity, kind)) = &self.code else { return Poll::Ready(None) };
        let ask = || acquire(Arc::clone(entity), Arc::clone(kind), rank).boxed();
        let turn = ready!(self.asking[rank as usize].get_or_insert_with(ask).poll_unpin(cx));
        self.stop_asking_for(rank);
        Poll::Ready(Some(turn))
    }

    /// A semaphore assigns a permit to a waiting request even if nobody polls that any more.
    pub(super) fn stop_asking(&mut self) {
        self.asking = Default::default();
    }

    pub(super) fn stop_asking_for(&mut self, rank: Rank) {
        self.asking[rank as usize] = None;
    }

    pub(super) fn kind(&self) -> Option<&EffectKind> {
        self.code.as_ref().map(|(_, kind)| &**kind)
    }

    pub(super) fn policy(&self) -> EffectPolicy {
        self.kind().map_or(EffectPolicy::DEFAULT, |kind| kind.policy)
    }
}

async fn acquire(entity: Arc<EntityKind>, kind: Arc<EffectKind>, rank: Rank) -> Turn {
    let of_rank = Arc::clone(&kind.rank_permits[rank as usize]).acquire_owned().await;
    let of_kind = Arc::clone(&kind.permits).acquire_owned().await;
    Turn { entity, kind, _permits: [of_rank, of_kind].map(|it| it.expect("the semaphores are never closed")) }
}
