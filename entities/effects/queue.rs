//! One partition's queue for the node-wide permits that are needed to run one kind of effect.
//!
//! ```text
//!  a tenant has a ready effect ─▶ a permit of its rank ─▶ one of its kind ─▶ one of the declared limit ─▶ attempt
//! ```
//!
//! Each tenant requests permits for one effect of each rank, and the limits decide whose turn it is. So neither a
//! tenant nor a partition with many effects can starve the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tumen_actors::overload::limits::{DeclaredLimit, Limits, Permit};
use tumen_core::entities::effects::EffectPolicy;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::split_id;
use tumen_core::overload::{Request, Size, Sort, Tenant, Work};

use crate::decisions::fairness::Rank;
use crate::decisions::ledger::{Effect, Ledger};
use crate::{EffectKind, EntityKind, EntityKinds};

pub(super) struct Queue {
    /// `None`: this program has no such effect.
    code: Option<(Arc<EntityKind>, Arc<EffectKind>)>,
    /// For each rank, the tenants that may have a ready effect, in the order of their last turns.
    lines: [VecDeque<(Tenant, Permits)>; Rank::ALL.len()],
}

/// The permits of one attempt, in the order in which they are requested.
#[derive(Default)]
pub(super) struct Permits {
    of_rank: Option<Permit>,
    of_kind: Option<Permit>,
    /// Set if the effect's kind uses a declared concurrency limit.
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
        Self { code, lines: Default::default() }
    }

    pub(super) fn is_projection(&self) -> bool {
        self.code
            .as_ref()
            .is_some_and(|(_, kind)| tumen_core::entities::projections::is_projection(kind.name))
    }

    /// Creates the queue for the kind of this effect.
    pub(crate) fn of(kinds: &EntityKinds, effect: &DurableMessage<'_>) -> Self {
        Self::new(kinds, split_id(effect.from).unwrap_or_default().0, effect.name)
    }

    /// Waits until an effect of this rank has its permits. The returned turn is `None` if this program doesn't have the
    /// effect. `index` is the kind's index in the ledger.
    pub(super) fn poll_turn(
        &mut self,
        ledger: &mut Ledger,
        index: usize,
        rank: Rank,
        limits: &Limits,
        cx: &Context<'_>,
    ) -> Poll<(Effect, Option<Turn>)> {
        let policy = self.policy();
        let limit = self.limit(limits);
        let line = &mut self.lines[rank as usize];
        line.extend(ledger.take_new_tenants(index, rank).map(|tenant| (tenant, Permits::default())));

        let mut place = 0;
        // Only the first `concurrency` tenants can get a permit of this rank, so only those are polled.
        while place < line.len().min(policy.concurrency.into()) {
            let (tenant, permits) = &mut line[place];
            // A tenant requests permits only if it has a ready effect. That may change during the wait, so the ledger
            // picks the effect afterwards.
            let may_ask =
                permits.of_rank.is_some() || ledger.next_turn(index, rank, tenant, &policy).is_some();
            if may_ask
                && let Some((_, kind)) = &self.code
                && permits.poll(kind, limit, rank, tenant, cx).is_pending()
            {
                place += 1;
                continue;
            }

            let Some((tenant, permits)) = line.remove(place) else { break };
            if let Some(effect) = ledger.next_turn(index, rank, &tenant, &policy) {
                line.push_back((tenant, Permits::default()));
                let turn = self.code.clone().map(|(entity, kind)| Turn { entity, kind, permits });
                return Poll::Ready((effect.clone(), turn));
            }
        }
        Poll::Pending
    }

    /// Withdraws all requests for permits. A limit grants a permit to a waiting request even if nobody polls the
    /// request any more.
    pub(super) fn stop_asking(&mut self) {
        let asking = self.policy().concurrency.into();
        for (_, permits) in self.lines.iter_mut().flat_map(|line| line.iter_mut().take(asking)) {
            *permits = Permits::default();
        }
    }

    /// The declared concurrency limit that the effect's kind uses.
    pub(super) fn limit<'a>(&self, limits: &'a Limits) -> Option<&'a Arc<DeclaredLimit>> {
        limits.named(self.kind()?.policy.limit?)
    }

    pub(crate) fn kind(&self) -> Option<&EffectKind> {
        self.code.as_ref().map(|(_, kind)| &**kind)
    }

    pub(crate) fn policy(&self) -> EffectPolicy {
        self.kind().map_or(EffectPolicy::DEFAULT, |kind| kind.policy)
    }
}

impl Permits {
    fn poll(
        &mut self,
        kind: &EffectKind,
        limit: Option<&Arc<DeclaredLimit>>,
        rank: Rank,
        tenant: &Tenant,
        cx: &Context<'_>,
    ) -> Poll<()> {
        let request = |sort| Request { tenant: tenant.clone(), depth: 0, work: Work::New, sort };
        let of_rank = self.of_rank.get_or_insert_with(|| {
            let permits = &kind.rank_permits[rank as usize];
            // Apply the declared limit's per-tenant size here too. Otherwise a tenant that is waiting for its share of
            // the declared limit would collect all permits of the kind.
            if let Some(limit) = limit {
                permits.resize(Size { per_tenant: limit.permits.size().per_tenant, ..permits.size() });
            }
            permits.request(request(Sort::Effect))
        });
        ready!(of_rank.poll(cx));

        let sort = if rank == Rank::Rebuild { Sort::Rebuild } else { Sort::Effect };
        ready!(self.of_kind.get_or_insert_with(|| kind.permits.request(request(sort))).poll(cx));

        let Some(limit) = limit else { return Poll::Ready(()) };
        self.declared.get_or_insert_with(|| limit.permits.request(request(sort))).poll(cx)
    }
}
