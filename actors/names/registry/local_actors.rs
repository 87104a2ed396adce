//! The actors on this node that hold names or run as children. Each has a number that is used only once.
//!
//! ```text
//!  claim ─▶ wants(name) ─▶ directory: Claimed ─▶ held        the actor ends ─▶ its names are released
//!  message for a number ─▶ LocalActor ─▶ its mailbox
//! ```

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dashmap::DashMap;
use parking_lot::{Mutex, MutexGuard};
use ractor::{ActorCell, ActorStatus};
use tokio::sync::{Notify, broadcast};
use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::names::{Name, Reason};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::ActorName;

use super::conflicts::NameLost;
use crate::calls::delivery::Delivery;
use crate::calls::local_reply::LocalReply;
use crate::calls::mailbox::{Mailbox, MailboxSlot};
use crate::cluster::LeaseGuard;
use crate::names::children::child::{Arrival, ChildInbox};
use crate::overload::queue_budget::QueueStep;
use crate::supervision::{ActorTracker, SupervisedInstance};
use crate::watch;

/// Number of exited actors whose exit reason is kept for later requests.
const EXIT_REASONS_MAX: usize = 1024;

/// Names of one actor, of which there may be many.
type ClaimedNames = HashMap<Name, ClaimedName, foldhash::fast::RandomState>;

struct ClaimedName {
    since: UnixMillis,
    /// The last value that the directory has accepted. `None` until the claim has succeeded.
    value: Option<Bytes>,
}

/// Number of lost names that are kept for a slow listener.
const LOST_NAMES_MAX: usize = 1024;

/// Delivers a message to an actor, or else responds to the message.
type Deliver = Arc<dyn Fn(Delivery) + Send + Sync>;

/// The sending side of an actor's mailbox.
#[derive(Clone)]
enum Entrance {
    Child(ChildInbox),
    Hosted(Deliver),
}

/// One actor of this node.
pub(crate) struct LocalActor {
    entrance: Entrance,
    mailbox: Arc<Mailbox>,
    /// Names that it holds or is claiming.
    names: Mutex<ClaimedNames>,
    /// Receives the reason when the actor ends; closed without one if the reason is unknown. Created for the first watcher.
    ended: OnceLock<watch::Sender<Option<Reason>>>,
    /// Time since which it is registered here.
    since: UnixMillis,
    /// Sends the names that it loses to other actors. Created for the first listener.
    lost_names: OnceLock<broadcast::Sender<NameLost>>,
    /// The user's actor, if this is a hosted one.
    cell: Option<ActorCell>,
}

impl LocalActor {
    pub(crate) fn hosted(deliver: Deliver, since: UnixMillis) -> Self {
        Self::new(Entrance::Hosted(deliver), since)
    }

    pub(crate) fn of_child(inbox: ChildInbox, since: UnixMillis) -> Self {
        Self::new(Entrance::Child(inbox), since)
    }

    fn new(entrance: Entrance, since: UnixMillis) -> Self {
        Self {
            entrance,
            mailbox: Arc::default(),
            names: Mutex::default(),
            ended: OnceLock::new(),
            since,
            lost_names: OnceLock::new(),
            cell: None,
        }
    }

    /// Reports the length of its mailbox, and overloads.
    pub(crate) fn watched_by(self, supervised: &SupervisedInstance) -> Self {
        self.mailbox.report_to(supervised);
        self
    }

    pub(crate) fn with_mailbox(self, mailbox: Arc<Mailbox>) -> Self {
        Self { mailbox, ..self }
    }

    fn names(&self) -> MutexGuard<'_, ClaimedNames> {
        self.names.lock()
    }
}

/// The right to put one message into an actor's mailbox.
pub(crate) struct MailboxPermit {
    entrance: Entrance,
    place: MailboxSlot,
}

impl MailboxPermit {
    /// Puts the message into the mailbox, or sheds a call that the actor couldn't handle in time.
    #[inline(always)]
    pub(crate) fn deliver(self, mut delivery: Delivery, actor_tracker: &ActorTracker) {
        if let Err(rejection) = self.place.admit(&mut delivery, actor_tracker) {
            return delivery.reply_in_place(Err(rejection));
        }

        match self.entrance {
            // A child that just stopped drops the delivery, which then responds to its sender.
            Entrance::Child(inbox) => drop(inbox.put_one(Arrival::Delivery(delivery))),
            Entrance::Hosted(deliver) => deliver(delivery),
        }
    }

    /// The same for an [unsent](Delivery::unsent) call from this node.
    #[inline(always)]
    pub(crate) fn call(self, mut delivery: Delivery, actor_tracker: &ActorTracker) -> LocalReply {
        if let Err(rejection) = self.place.admit(&mut delivery, actor_tracker) {
            return delivery.reject(rejection);
        }

        match self.entrance {
            Entrance::Child(inbox) => inbox.call_child(delivery),
            Entrance::Hosted(deliver) => {
                let reply = delivery.open_channel();
                deliver(delivery);
                reply
            }
        }
    }

    pub(crate) fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.place.mailbox)
    }
}

/// All actors of this node that are reachable by name or number. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalActors {
    shared: Arc<ActorsAndClaims>,
}

struct ActorsAndClaims {
    actors: DashMap<u64, LocalActor, foldhash::fast::RandomState>,
    last_number: AtomicU64,
    /// The exit reasons of the most recently exited actors.
    exit_reasons: Mutex<VecDeque<(u64, Reason)>>,
    /// True if this boot may hold names, by the newest snapshot that it has applied.
    may_claim: AtomicBool,
    /// Number of claims in progress.
    pending_claims: AtomicUsize,
    claims_done: Notify,
}

/// A claim in progress.
pub(crate) struct PendingClaim(LocalActors);

impl Drop for PendingClaim {
    fn drop(&mut self) {
        if self.0.shared.pending_claims.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.shared.claims_done.notify_waiters();
        }
    }
}

impl Default for LocalActors {
    fn default() -> Self {
        Self {
            shared: Arc::new(ActorsAndClaims {
                actors: DashMap::default(),
                last_number: AtomicU64::new(0),
                exit_reasons: Mutex::default(),
                may_claim: AtomicBool::new(false),
                pending_claims: AtomicUsize::new(0),
                claims_done: Notify::new(),
            }),
        }
    }
}

impl LocalActors {
    pub(crate) fn next_number(&self) -> u64 {
        self.shared.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn add(&self, actor: u64, local: LocalActor) {
        self.shared.actors.insert(actor, local);
    }

    /// Removes an actor, which receives no further messages. Returns its names.
    pub(crate) fn remove(&self, actor: u64, reason: Reason) -> Vec<Name> {
        let Some((_, local)) = self.shared.actors.remove(&actor) else { return Vec::new() };
        local.mailbox.close();

        let mut exit_reasons = self.exit_reasons();
        if exit_reasons.len() >= EXIT_REASONS_MAX {
            exit_reasons.pop_front();
        }
        exit_reasons.push_back((actor, reason.clone()));
        drop(exit_reasons);
        if let Some(ended) = local.ended.get() {
            ended.send_replace(Some(reason));
        }
        let names = std::mem::take(&mut *local.names());
        sorted(names.into_keys())
    }

    fn exit_reasons(&self) -> MutexGuard<'_, VecDeque<(u64, Reason)>> {
        self.shared.exit_reasons.lock()
    }

    /// Waits until an actor has exited, and returns the reason. Returns `None` if the actor is unknown, or exited too
    /// long ago.
    pub(crate) async fn wait_for_exit(&self, actor: u64) -> Option<Reason> {
        let running = self
            .shared
            .actors
            .get(&actor)
            .map(|local| local.ended.get_or_init(watch::Sender::default).subscribe());
        if let Some(mut ended) = running {
            return ended.wait_for(Option::is_some).await.map_or(None, |reason| reason.clone());
        }
        self.exit_reasons().iter().find(|(ended, _)| *ended == actor).map(|(_, reason)| reason.clone())
    }

    pub(crate) fn set_cell(&self, actor: u64, cell: ActorCell) {
        if let Some(mut local) = self.shared.actors.get_mut(&actor) {
            local.cell = Some(cell);
        }
    }

    /// The actor as reports name it, if it is watched.
    pub(crate) fn watched_name(&self, actor: u64) -> Option<ActorName> {
        self.shared.actors.get(&actor)?.mailbox.owner()
    }

    /// Returns false if the actor has exited, or is a hosted actor that is exiting.
    pub(crate) fn is_running(&self, actor: u64) -> bool {
        let runs = |cell: &ActorCell| cell.get_status() < ActorStatus::Stopping;
        self.shared.actors.get(&actor).is_some_and(|local| local.cell.as_ref().is_none_or(runs))
    }

    /// Returns whether this actor exists and holds or claims this name.
    pub(crate) fn holds(&self, name: &Name, actor: u64) -> bool {
        self.shared.actors.get(&actor).is_some_and(|local| local.names().contains_key(name))
    }

    /// Number of names that all actors hold or are claiming.
    pub(crate) fn count(&self) -> usize {
        self.shared.actors.iter().map(|local| local.names().len()).sum()
    }

    /// Names that an actor holds or is claiming, sorted.
    pub(crate) fn names_of(&self, actor: u64) -> Vec<Name> {
        self.shared.actors.get(&actor).map(|local| sorted(local.names().keys().cloned())).unwrap_or_default()
    }

    /// Adds a name to those of an actor. Returns whether it is new; `None` if there is no such actor.
    pub(crate) fn add_name(&self, name: &Name, actor: u64, now: UnixMillis) -> Option<bool> {
        let local = self.shared.actors.get(&actor)?;
        let mut names = local.names();
        let is_new = !names.contains_key(name);
        names.entry(name.clone()).or_insert(ClaimedName { since: now, value: None });
        Some(is_new)
    }

    /// Notes that the directory has accepted a name with this value.
    pub(crate) fn confirm(&self, name: &Name, actor: u64, value: Bytes) {
        if let Some(local) = self.shared.actors.get(&actor)
            && let Some(claimed) = local.names().get_mut(name)
        {
            claimed.value = Some(value);
        }
    }

    /// Returns the last value that was confirmed for a name.
    pub(crate) fn confirmed_value(&self, name: &Name, actor: u64) -> Option<Bytes> {
        self.shared.actors.get(&actor)?.names().get(name)?.value.clone()
    }

    /// The numbers of all actors that hold or claim names, sorted.
    pub(crate) fn with_names(&self) -> Vec<u64> {
        let named = self.shared.actors.iter().filter(|local| !local.names().is_empty());
        let mut actors: Vec<u64> = named.map(|local| *local.key()).collect();
        actors.sort_unstable();
        actors
    }

    /// Time since which the actor has wanted this name. For a child, the time of its registration.
    pub(crate) fn since(&self, name: &Name, actor: u64) -> UnixMillis {
        let local = self.shared.actors.get(&actor);
        local.map_or(UnixMillis(u64::MAX), |local| local.names().get(name).map_or(local.since, |it| it.since))
    }

    /// Removes a name that another actor now holds, and informs the listeners.
    pub(crate) fn remove_lost(&self, lost: &NameLost, actor: u64) {
        let Some(local) = self.shared.actors.get(&actor) else { return };
        if local.names().remove(&lost.name).is_some()
            && let Some(lost_names) = local.lost_names.get()
        {
            // There may be no listener.
            let _ = lost_names.send(lost.clone());
        }
    }

    /// Subscribes to the names that an actor loses to others.
    pub(crate) fn subscribe_lost_names(&self, actor: u64) -> Option<broadcast::Receiver<NameLost>> {
        let local = self.shared.actors.get(&actor)?;
        Some(local.lost_names.get_or_init(|| broadcast::Sender::new(LOST_NAMES_MAX)).subscribe())
    }

    pub(crate) fn remove_name(&self, name: &Name, actor: u64) {
        if let Some(local) = self.shared.actors.get(&actor) {
            local.names().remove(name);
        }
    }

    /// Reserves a mailbox slot for a call with this deadline, or for a cast. After an error, nothing has changed.
    pub(crate) fn admit(
        &self,
        actor: u64,
        deadline: Option<Instant>,
        entry: QueueStep,
        body_len: usize,
        lease_guard: &LeaseGuard,
    ) -> Result<MailboxPermit, CallError> {
        if !lease_guard.admits_messages() {
            return Err(lease_guard.rejection());
        }
        let local = self.shared.actors.get(&actor).ok_or(CallError::Fenced { changed: false })?;
        let entrance = local.entrance.clone();
        let mailbox = Arc::clone(&local.mailbox);
        drop(local);
        let place = mailbox
            .reserve(deadline, entry, body_len, lease_guard.actor_tracker())
            .ok_or(CallError::Overloaded)?;
        Ok(MailboxPermit { entrance, place })
    }

    /// Counts a call that [`Self::admit`] has rejected for lack of capacity.
    #[cold]
    pub(crate) fn count_rejection(&self, actor: u64, method: MessageId, actor_tracker: &ActorTracker) {
        if let Some(local) = self.shared.actors.get(&actor) {
            local.mailbox.count_rejection(method, actor_tracker);
        }
    }

    /// Calls a function with a child's inbox and its mailbox counter. No actor is added or removed during that call.
    #[inline]
    pub(crate) fn with_inbox<T>(
        &self,
        actor: u64,
        put: impl FnOnce(&ChildInbox, &Arc<Mailbox>) -> Option<T>,
    ) -> Option<T> {
        let local = self.shared.actors.get(&actor)?;
        let Entrance::Child(inbox) = &local.entrance else { return None };
        put(inbox, &local.mailbox)
    }

    pub(crate) fn set_may_claim(&self, may_claim: bool) {
        self.shared.may_claim.store(may_claim, Ordering::SeqCst);
    }

    /// Starts a claim. `None`: this boot may not hold names at present.
    pub(crate) fn begin_claim(&self) -> Option<PendingClaim> {
        self.shared.pending_claims.fetch_add(1, Ordering::SeqCst);
        let claim = PendingClaim(self.clone());
        self.shared.may_claim.load(Ordering::SeqCst).then_some(claim)
    }

    /// Waits for all claims that began while this boot was allowed to hold names.
    pub(crate) async fn wait_for_claims(&self) {
        loop {
            let ended = self.shared.claims_done.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if self.shared.pending_claims.load(Ordering::SeqCst) == 0 {
                return;
            }
            ended.await;
        }
    }
}

fn sorted(names: impl Iterator<Item = Name>) -> Vec<Name> {
    let mut names: Vec<Name> = names.collect();
    names.sort();
    names
}

impl fmt::Debug for LocalActors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalActors").field("actors", &self.shared.actors.len()).finish_non_exhaustive()
    }
}
