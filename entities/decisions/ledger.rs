//! The unfinished effects of a partition, at the end of its primary's log.
//!
//! ```text
//!  logged ─▶ Paused ─ time, or cancelled ─▶ Ready ─ its turn ─▶ Running ─▶ removed
//!              ▲                                                   │
//!              └───────────────────────── failed ──────────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tumen_core::UnixMillis;
use tumen_core::entities::effects::{AttemptId, Cancellation, EffectPolicy, EffectProgress, History, id_of};
use tumen_core::entities::messages::requests::Backlog;
use tumen_core::entities::messages::{DurableMessage, Number};
use tumen_core::entities::projections::{Cursor, Lag, is_projection};
use tumen_core::entities::split_id;
use tumen_core::overload::Tenant;
use tumen_core::schedules::SKEW_MAX_MS;

use super::fairness::{Demand, Turns};
use crate::decisions::fairness::{Rank, Tenants};

/// All effects and cancellations in a partition's inbox.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    effects: BTreeMap<Number, Effect>,
    /// A kind keeps its index.
    kinds: Vec<Kind>,
    pauses: BTreeSet<(UnixMillis, Number)>,
    /// The cancelled effects that are ready. They need no turn.
    cancelled: BTreeSet<Number>,
    /// The cancellations, each with the number of its effects.
    cancellations: BTreeMap<Number, usize>,
    /// The cancellations that have no effects left.
    spent: BTreeSet<Number>,
    /// The effects that were cancelled during an attempt, which has yet to learn of it.
    cancelled_attempts: Vec<Number>,
}

#[derive(Debug)]
struct Kind {
    entity_kind: String,
    name: String,
    turns: Turns,
    /// Number of its effects that are rebuilds.
    rebuilds: usize,
    /// True if an effect is meant to wait long behind the attempt of an earlier one.
    has_long_turns: bool,
}

/// An effect that has not finished.
#[derive(Clone, Debug)]
pub(crate) struct Effect {
    /// Number of its message.
    pub(crate) number: Number,
    /// Index of its kind.
    pub(crate) kind: usize,
    /// Its attempts.
    pub(crate) progress: EffectProgress,
    /// Time since which this program can't run it.
    pub(crate) rejected_since: Option<UnixMillis>,
    /// True if it was cancelled together with the deletion of its entity.
    pub(crate) drops_result: bool,
    /// See [`Cursor::is_rebuild`].
    pub(crate) is_rebuild: bool,
    /// True if another worker has logged it.
    pub(crate) is_inherited: bool,
    bytes: Bytes,
    /// Its length without later progress, which counts towards the limits.
    len: usize,
    /// True if the effect is a projection whose backlog has made a handler fail since it last advanced.
    is_full: bool,
    since: UnixMillis,
    entity: Arc<str>,
    state: State,
    cancelled_by: Option<Number>,
    /// Alive while a handler that has cancelled it is still running.
    claim: Weak<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Paused(UnixMillis),
    Ready,
    /// It stays so until the outcome is logged.
    Running,
}

impl Effect {
    /// Its message, without the progress.
    pub(crate) fn sent_message(&self) -> DurableMessage<'_> {
        DurableMessage {
            cause: "",
            ..DurableMessage::decode(&self.bytes).expect("the ledger holds only readable letters")
        }
    }

    /// True from the beginning of an attempt until its outcome is logged.
    pub(crate) fn is_running(&self) -> bool {
        self.state == State::Running
    }

    /// True if an attempt has failed, or this program can't run it.
    pub(crate) const fn is_failing(&self) -> bool {
        self.progress.failing_since.is_some() || self.rejected_since.is_some()
    }

    /// True if no further attempt may begin.
    pub(crate) const fn is_cancelled(&self) -> bool {
        self.cancelled_by.is_some()
    }

    /// True if a running handler has cancelled it, and relies on its progress.
    pub(crate) fn is_claimed(&self) -> bool {
        self.claim.strong_count() > 0
    }
}

impl Ledger {
    /// Adds an effect, or a cancellation of the effects that it already has. `is_inherited`: another worker has logged it.
    pub(crate) fn push(&mut self, number: Number, bytes: &Bytes, is_inherited: bool) {
        let Some(message) = DurableMessage::decode(bytes) else { return };
        if let Some(cancellation) = Cancellation::of(&message) {
            return self.cancel(number, &cancellation);
        }

        let mut progress = EffectProgress::decode(message.cause);
        if number.is_restored() || (is_inherited && progress.history == History::Local) {
            progress.history = History::Unknown;
        }

        let kind = self.find_kind(message.from, message.name).unwrap_or_else(|| {
            let entity_kind = split_id(message.from).unwrap_or_default().0.to_owned();
            self.kinds.push(Kind {
                entity_kind,
                name: message.name.to_owned(),
                turns: Turns::default(),
                rebuilds: 0,
                has_long_turns: false,
            });
            self.kinds.len() - 1
        });
        let entity: Arc<str> = message.from.into();
        self.kinds[kind].turns.add(&entity, number, bytes.len());
        if progress.failing_since.is_some() {
            self.kinds[kind].turns.set_failing(&entity, true);
        }
        let is_rebuild = is_projection(message.name) && Cursor::of(&message).is_rebuild;
        if is_rebuild {
            self.kinds[kind].turns.set_rebuild(&entity, true);
            self.kinds[kind].rebuilds += 1;
        }

        let state =
            if progress.detached_on.is_some() { State::Running } else { State::Paused(progress.not_before) };
        let effect = Effect {
            number,
            kind,
            progress,
            rejected_since: None,
            drops_result: false,
            is_rebuild,
            is_inherited,
            bytes: bytes.clone(),
            len: bytes.len(),
            is_full: false,
            since: message.since,
            entity,
            state,
            cancelled_by: None,
            claim: Weak::new(),
        };
        self.effects.insert(number, effect);
        self.set_state(number, state);
    }

    fn cancel(&mut self, by: Number, cancellation: &Cancellation<'_>) {
        let mut count = 0;
        for number in self.numbers_of(cancellation.entity) {
            let Some(effect) = self.effects.get_mut(&number) else { continue };
            if effect.drops_result || !cancellation.covers(&effect.sent_message()) {
                continue;
            }

            count += 1;
            effect.drops_result = cancellation.drops_results;
            // It replaces an earlier one, so repeated cancellations don't pile up.
            let previous = effect.cancelled_by.replace(by);
            if previous.is_none() && effect.is_running() {
                self.cancelled_attempts.push(number);
            }
            self.release(previous);
            self.resume(number);
        }

        self.cancellations.insert(by, count);
        if count == 0 {
            self.spent.insert(by);
        }
    }

    /// An effect no longer needs this cancellation.
    fn release(&mut self, cancellation: Option<Number>) {
        let Some(number) = cancellation else { return };
        let Some(count) = self.cancellations.get_mut(&number) else { return };
        *count -= 1;
        if *count == 0 {
            self.spent.insert(number);
        }
    }

    /// Returns the effects that a handler is cancelling. They are [claimed](Effect::is_claimed) while `claim` lives.
    pub(crate) fn claim(&mut self, cancellation: &Cancellation<'_>, claim: &Arc<()>) -> Vec<Effect> {
        let mut claimed = Vec::new();
        for number in self.numbers_of(cancellation.entity) {
            if let Some(effect) = self.effects.get_mut(&number)
                && cancellation.covers(&effect.sent_message())
            {
                effect.claim = Arc::downgrade(claim);
                claimed.push(effect.clone());
            }
        }
        claimed
    }

    /// Takes over an effect's message that was logged with further progress, or that an operator has retried.
    pub(crate) fn rewrite(&mut self, number: Number, bytes: &Bytes) {
        let Some(effect) = self.effects.get_mut(&number) else { return self.push(number, bytes, false) };
        let Some(message) = DurableMessage::decode(bytes) else { return };

        // Only a projection changes its body and its time.
        let len = effect.len + message.body.len() - effect.sent_message().body.len();
        self.kinds[effect.kind].turns.resize(&effect.entity, effect.len, len);
        effect.len = len;
        effect.since = message.since;
        effect.progress = EffectProgress::decode(message.cause);
        effect.bytes = bytes.clone();

        if effect.is_rebuild && !Cursor::of(&message).is_rebuild {
            effect.is_rebuild = false;
            self.kinds[effect.kind].turns.set_rebuild(&effect.entity, false);
            self.kinds[effect.kind].rebuilds -= 1;
            let state = effect.state;
            self.set_state(number, state);
        }
    }

    /// Removes an effect or a cancellation whose deletion was logged.
    pub(crate) fn remove(&mut self, number: Number) {
        self.cancellations.remove(&number);
        self.spent.remove(&number);
        self.cancelled.remove(&number);

        let Some(effect) = self.effects.remove(&number) else { return };
        if let State::Paused(until) = effect.state {
            self.pauses.remove(&(until, number));
        }
        self.kinds[effect.kind].turns.remove(&effect.entity, number, effect.len);
        self.kinds[effect.kind].rebuilds -= usize::from(effect.is_rebuild);
        self.release(effect.cancelled_by);
    }

    /// Returns each effect once that was cancelled during an attempt.
    pub(crate) fn take_cancelled_attempts(&mut self) -> Vec<Number> {
        std::mem::take(&mut self.cancelled_attempts)
    }

    /// Records the limits that this program has for the kind with this index, before the kind's first pause is over.
    pub(crate) fn set_policy(
        &mut self,
        kind: usize,
        policy: &EffectPolicy,
        tenants: Option<Arc<dyn Tenants>>,
    ) {
        self.kinds[kind].turns.tenants = tenants;
        self.kinds[kind].has_long_turns = policy.ordered && policy.within > EffectPolicy::DEFAULT.within;
    }

    /// An effect has got its turn.
    pub(crate) fn set_running(&mut self, number: Number) {
        self.set_state(number, State::Running);
    }

    /// The application's code has finished an attempt.
    pub(crate) fn handle_attempt(&mut self, number: Number, has_failed: bool) {
        let Some(effect) = self.effects.get_mut(&number) else { return };
        effect.rejected_since = None;
        effect.is_full &= has_failed;
        self.kinds[effect.kind].turns.set_failing(&effect.entity, has_failed);
    }

    /// This program can't run an effect. Returns the time since which that is so.
    pub(crate) fn handle_rejected(&mut self, now: UnixMillis, number: Number) -> UnixMillis {
        self.effects.get_mut(&number).map_or(now, |effect| *effect.rejected_since.get_or_insert(now))
    }

    /// Lets an effect wait until this time. A cancelled one waits only for a deploy.
    pub(crate) fn pause(&mut self, number: Number, until: UnixMillis) {
        let can_end = self.get(number).is_some_and(|it| it.is_cancelled() && it.rejected_since.is_none());
        self.set_state(number, if can_end { State::Ready } else { State::Paused(until) });
    }

    /// Resumes a paused effect.
    pub(crate) fn resume(&mut self, number: Number) {
        if self.get(number).is_some_and(|effect| !effect.is_running()) {
            self.set_state(number, State::Ready);
        }
    }

    /// Resumes the effects whose pauses are over.
    pub(crate) fn handle_time(&mut self, now: UnixMillis) {
        while let Some(&(until, number)) = self.pauses.first()
            && until <= now
        {
            self.set_state(number, State::Ready);
        }
    }

    fn set_state(&mut self, number: Number, state: State) {
        let Some(effect) = self.effects.get_mut(&number) else { return };
        if let State::Paused(until) = std::mem::replace(&mut effect.state, state) {
            self.pauses.remove(&(until, number));
        }
        self.cancelled.remove(&number);

        let demand = match state {
            State::Paused(until) => {
                self.pauses.insert((until, number));
                Demand::None
            }
            State::Ready if effect.is_cancelled() => {
                self.cancelled.insert(number);
                Demand::None
            }
            State::Ready => Demand::Ready,
            State::Running => Demand::Running,
        };
        self.kinds[effect.kind].turns.set(&effect.entity, number, demand);
    }

    /// Returns the tenants that may have got an effect of this kind and rank. A tenant is not returned again until
    /// [`Self::next_turn`] has found none for it.
    pub(crate) fn take_new_tenants(&mut self, kind: usize, rank: Rank) -> impl Iterator<Item = Tenant> {
        self.kinds[kind].turns.take_new_tenants(rank)
    }

    /// The effect of a kind that gets a tenant's next slot of this rank.
    pub(crate) fn next_turn(
        &mut self,
        kind: usize,
        rank: Rank,
        tenant: &Tenant,
        policy: &EffectPolicy,
    ) -> Option<&Effect> {
        let number = self.kinds[kind].turns.next(rank, tenant, policy)?;
        self.get(number)
    }

    /// A cancelled effect that can be completed now.
    pub(crate) fn next_cancelled(&self) -> Option<&Effect> {
        self.get(*self.cancelled.first()?)
    }

    /// The cancellations that can be deleted.
    pub(crate) fn spent(&self) -> impl Iterator<Item = Number> {
        self.spent.iter().copied()
    }

    /// True if a turn, a cancelled effect or a spent cancellation may be available.
    pub(crate) fn has_work(&self) -> bool {
        !self.cancelled.is_empty()
            || !self.spent.is_empty()
            || self.kinds.iter().any(|kind| kind.turns.has_lines())
    }

    /// Returns the effect with the longest pause, if the clock is behind the one that has started it.
    pub(crate) fn waiting_for_clock(&self, now: impl FnOnce() -> UnixMillis) -> Option<&Effect> {
        let (until, number) = self.pauses.last()?;
        let effect = self.get(*number)?;
        (effect.since.min(*until).0 > now().0.saturating_add(SKEW_MAX_MS)).then_some(effect)
    }

    /// End of the first pause.
    pub(crate) fn next_at(&self) -> Option<UnixMillis> {
        self.pauses.first().map(|(until, _)| *until)
    }

    /// The kind of entity and the name of the kind of effect with this index.
    pub(crate) fn kind(&self, index: usize) -> Option<(&str, &str)> {
        self.kinds.get(index).map(|kind| (&*kind.entity_kind, &*kind.name))
    }

    fn find_kind(&self, entity: &str, name: &str) -> Option<usize> {
        let (entity_kind, _) = split_id(entity).unwrap_or_default();
        self.kinds.iter().position(|kind| kind.name == name && kind.entity_kind == entity_kind)
    }

    /// Finds an effect.
    pub(crate) fn get(&self, number: Number) -> Option<&Effect> {
        self.effects.get(&number)
    }

    /// Finds an entity's oldest effect with this name.
    pub(crate) fn first_of(&self, entity: &str, name: &str) -> Option<&Effect> {
        self.get(self.kinds[self.find_kind(entity, name)?].turns.first_of(entity)?)
    }

    /// Number of the cursors of a kind's projection that are rebuilds.
    pub(crate) fn rebuilds_of(&self, entity_kind: &str, name: &str) -> usize {
        let kind = self.kinds.iter().find(|kind| kind.name == name && kind.entity_kind == entity_kind);
        kind.map_or(0, |kind| kind.rebuilds)
    }

    /// A handler was rejected, because this projection has too many unread events.
    pub(crate) fn set_full(&mut self, entity: &str, name: &str) {
        let number = self.first_of(entity, name).map(|effect| effect.number);
        if let Some(effect) = number.and_then(|number| self.effects.get_mut(&number)) {
            effect.is_full = true;
        }
    }

    /// Finds the effect of an attempt, unless that attempt has finished or was replaced (O20).
    pub(crate) fn running(&self, id: AttemptId) -> Option<&Effect> {
        let effect = self.get(id.number)?;
        let is_same =
            effect.progress.attempts == id.attempt && id_of(effect.sent_message().to) == Some(id.effect);
        (is_same && effect.is_running()).then_some(effect)
    }

    /// The effects after this number, in order. With `entity`, only those of that entity.
    pub(crate) fn after(&self, after: Option<Number>, entity: Option<&str>) -> impl Iterator<Item = &Effect> {
        let later = self.effects.range(after.unwrap_or_default()..).map(|(_, effect)| effect);
        later.filter(move |it| Some(it.number) > after && entity.is_none_or(|entity| *it.entity == *entity))
    }

    fn numbers_of(&self, entity: &str) -> Vec<Number> {
        self.kinds.iter().flat_map(|kind| kind.turns.numbers_of(entity)).collect()
    }

    /// Returns whether an entity may add `count` effects of a kind, with `len` bytes.
    pub(crate) fn has_capacity(&self, entity: &str, name: &str, count: usize, len: usize) -> bool {
        self.find_kind(entity, name)
            .is_none_or(|kind| self.kinds[kind].turns.has_capacity(entity, count, len))
    }

    /// Returns whether an effect counts as waiting. Unless it is failing, it doesn't while it runs or is queued behind
    /// a long attempt.
    fn is_waiting(&self, effect: &Effect) -> bool {
        let kind = &self.kinds[effect.kind];
        let is_in_line = kind.has_long_turns && kind.turns.has_running(&effect.entity);
        effect.is_failing() || !(effect.is_running() || is_in_line)
    }

    /// The used part of the limit of the fullest kind, from 0 to 1.
    pub(crate) fn used_ratio(&self) -> f64 {
        self.kinds.iter().map(|kind| kind.turns.used_ratio()).fold(0.0, f64::max)
    }

    /// Its figures.
    pub(crate) fn backlog(&self) -> Backlog {
        let waiting = self.effects.values().filter(|effect| self.is_waiting(effect));
        let full_shares: usize = self.kinds.iter().map(|kind| kind.turns.full_count()).sum();
        let full_projections = self.effects.values().filter(|effect| effect.is_full).count();
        Backlog {
            waiting: self.effects.len() as u64,
            waiting_len: self.kinds.iter().map(|kind| kind.turns.byte_len() as u64).sum(),
            oldest: waiting.map(|effect| effect.since).min(),
            failing: self.effects.values().filter(|effect| effect.is_failing()).count() as u64,
            full: (full_shares + full_projections) as u64,
            ..Backlog::default()
        }
    }

    /// The figures of its projections, without [`Lag::started`].
    pub(crate) fn lags(&self) -> Vec<Lag> {
        let mut lags = Vec::new();
        for (index, kind) in self.kinds.iter().enumerate().filter(|(_, kind)| is_projection(&kind.name)) {
            let effects = self.effects.values().filter(|effect| effect.kind == index);
            lags.push(Lag {
                name: kind.name.clone(),
                waiting: kind.turns.count() as u64,
                failing: effects.clone().filter(|effect| effect.is_failing()).count() as u64,
                oldest: effects.map(|effect| effect.since).min(),
                started: 0,
            });
        }
        lags
    }
}
