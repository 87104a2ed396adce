//! The effects of one kind in one partition that wait for one of their node's permits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{AcquireError, OwnedSemaphorePermit};

use crate::entities::{EffectKind, EntityKind};

pub(super) struct Queue {
    entity: Arc<EntityKind>,
    kind: Arc<EffectKind>,
    receivers: VecDeque<Arc<str>>,
    /// Only the first effect asks, so a partition with a long queue doesn't starve the others.
    asking: Option<BoxFuture<'static, Result<OwnedSemaphorePermit, AcquireError>>>,
}

/// An effect that may run.
pub(super) struct Turn {
    pub(super) entity: Arc<EntityKind>,
    pub(super) kind: Arc<EffectKind>,
    pub(super) receiver: Arc<str>,
    _permit: OwnedSemaphorePermit,
}

impl Queue {
    pub(super) fn new(entity: &Arc<EntityKind>, kind: &Arc<EffectKind>) -> Self {
        Self { entity: Arc::clone(entity), kind: Arc::clone(kind), receivers: VecDeque::new(), asking: None }
    }

    pub(super) fn push(&mut self, receiver: Arc<str>) {
        self.receivers.push_back(receiver);
    }

    /// Takes out the first effect if it gets a permit. Otherwise the next permit wakes `cx`.
    pub(super) fn next_turn(&mut self, cx: &mut Context<'_>) -> Option<Turn> {
        self.receivers.front()?;
        let asking =
            self.asking.get_or_insert_with(|| Arc::clone(&self.kind.permits).acquire_owned().boxed());
        let Poll::Ready(permit) = asking.poll_unpin(cx) else { return None };
        self.asking = None;
        Some(Turn {
            _permit: permit.ok()?,
            entity: Arc::clone(&self.entity),
            kind: Arc::clone(&self.kind),
            receiver: self.receivers.pop_front()?,
        })
    }

    pub(super) fn stop_asking(&mut self) {
        // The semaphore assigns a permit to a waiting request even if nobody polls that any more.
        self.asking = None;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.receivers.is_empty()
    }
}
