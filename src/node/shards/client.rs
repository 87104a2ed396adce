//! Calls to the shard that owns a key.
//!
//! ```text
//!  record ─▶ index ─▶ instance ─ the record is unchanged ─▶ call that instance ─ it has ended ─▶ pause, and begin again
//! ```
//!
//! An instance has one count for its whole life. So a call goes to one instance, and never to the next holder of its name.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tumen_actors::call_chain;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::trace::{self, Step};
use tumen_actors::transport::Deadline;
use tumen_core::call_chain::child_label;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply, after_doubt};

use super::Sets;
use super::casts::Casts;
use crate::error::{Error, Result};
use crate::node::message_names::MessageSender;
use crate::node::name_client::outcome;
use crate::node::{NameClient, PartitionClient, PreparedCall, ReplyBody, knowledge};
use crate::shards::{Address, Shard, Target};

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The part of a node that reaches shards.
pub(crate) struct ShardClient {
    pub(crate) sets: Sets,
    pub(super) partitions: PartitionClient,
    pub(super) sender: Arc<MessageSender>,
    names: Arc<NameClient>,
    pub(super) casts: Casts,
}

/// The reason why no instance takes a message.
pub(super) enum Absence {
    /// The set is starting or resizing.
    Changing,
    /// This shard doesn't run.
    Down(Name),
    /// The set doesn't run until an operator acts.
    Halted(String),
    /// There is no such set or index.
    Missing(Error),
}

impl ShardClient {
    pub(in crate::node) fn new(
        sets: Sets,
        partitions: PartitionClient,
        sender: Arc<MessageSender>,
        names: Arc<NameClient>,
    ) -> Self {
        Self { sets, partitions, sender, names, casts: Casts::new() }
    }

    /// Returns whether the cluster has this set, or this node declares it, with shards of this kind.
    pub(crate) fn has_set(&self, set: &Name, kind: &str) -> bool {
        match self.sets.get(set) {
            Some(known) => known.record.spec.kind.as_str() == kind,
            None => self.sets.declaration(set).is_some_and(|declared| declared.spec.kind.as_str() == kind),
        }
    }

    /// Returns the place of a starting shard in its set. An error is the reason why it may not start.
    pub(crate) fn place_in(&self, set: &Name, index: u32) -> Result<Shard, String> {
        let count = self.sets.get(set).map_or(0, |known| known.record.count);
        if index >= count {
            return Err(format!("the set {set} has no shard {index}"));
        }
        Ok(Shard { set: set.to_string().into(), index, count })
    }

    pub(crate) async fn call_prepared(
        &self,
        address: &Address,
        prepared: PreparedCall,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let encoded = prepared.map_err(|error| *error)?;
        let options = encoded.options(options);
        let encoding = encoded.encoding();
        let message_name = encoded.message_type.name;

        let call = |id, body| self.call_encoded(address, id, body, options);
        let reply =
            encoded.send_with(&self.sender, call, |result| result.as_ref().ok()?.as_ref().err()).await?;
        ReplyBody::new(reply, encoding, message_name)
    }

    pub(crate) async fn call_encoded(
        &self,
        address: &Address,
        id: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Reply> {
        let set = address.set()?;
        self.partitions.check_not_restoring()?;
        if options.idempotency_key.is_some() {
            return Err(Error::refused(
                "a shard stores no idempotency keys, so the message was not sent; send it without a key",
            ));
        }

        let call = async move {
            let deadline = Deadline::after(options.within);
            if !self.wait_for_earlier_casts(set, address.target, deadline).await {
                return Ok(Err(CallError::Timeout { maybe_applied: false }));
            }
            let result = self.deliver(set, address.target, id, &body, options.idempotent, deadline).await;
            self.sets.runtime.router().durations().record(outcome(&result), deadline.elapsed());
            result
        };
        if !trace::is_enabled() {
            return call.await;
        }
        call_chain::traced(Step::Call, &child_label(set), None, call, outcome).await
    }

    /// Calls the owner, and waits for one while the set changes or the shard moves.
    pub(super) async fn deliver(
        &self,
        set: &Name,
        target: Target,
        id: MessageId,
        body: &Bytes,
        is_idempotent: bool,
        deadline: Deadline,
    ) -> Result<Reply> {
        let runtime = &self.sets.runtime;
        let mut has_caught_up = false;
        let mut is_in_doubt = false;

        let absence = loop {
            let absence = match self.find(set, target) {
                Ok((name, holder)) => {
                    let (id, body) = self.names.with_call_chain(&name, id, body.clone())?;
                    match runtime.names().call_actor(&holder, id, body, deadline).await {
                        Err(why) if why.is_safe_to_retry() => {}
                        // The other node is cut off and this one is not, so the shard will soon run elsewhere.
                        Err(CallError::NoQuorum) if runtime.lease_guard().is_open() => {}
                        Err(CallError::Timeout { maybe_applied: true } | CallError::Fenced { .. })
                            if is_idempotent =>
                        {
                            is_in_doubt = true;
                        }
                        Err(why) if is_in_doubt => return Ok(Err(after_doubt(why))),
                        reply => return Ok(reply),
                    }
                    Absence::Down(name)
                }
                Err(absence) => absence,
            };

            let left = deadline.instant().saturating_duration_since(Instant::now());
            if matches!(absence, Absence::Halted(_) | Absence::Missing(_)) {
                // Another node may have changed the set a moment ago.
                if has_caught_up || self.sets.catch_up(set, left).await.is_err() {
                    break absence;
                }
                has_caught_up = true;
                continue;
            }

            let pause = pause_after(deadline.elapsed());
            let blocks_resize =
                || self.sets.get(set).is_some_and(|it| it.record.is_resizing() && it.is_caller());
            if left <= pause || runtime.is_ending() || blocks_resize() {
                break absence;
            }
            sleep(pause).await;
        };

        if is_in_doubt {
            return Ok(Err(CallError::Timeout { maybe_applied: true }));
        }
        Err(self.error_of(set, absence))
    }

    /// Returns the instance that owns the target by this node's table.
    pub(super) fn find(&self, set: &Name, target: Target) -> Result<(Name, ActorAddress), Absence> {
        let not_started = || self.sets.obstacle(set).map_or(Absence::Changing, Absence::Halted);
        let Some(known) = self.sets.get(set) else {
            let may_come = self.sets.declaration(set).is_some() || self.sets.table().awaits_copy();
            return Err(if may_come { not_started() } else { Absence::Missing(self.sets.not_found(set)) });
        };

        let record = &known.record;
        if record.wanted == 0 {
            return Err(Absence::Halted(
                "it is paused, because its count is 0; `tumen shards resume` starts it again".to_owned(),
            ));
        }
        if let Target::Index(index) = target
            && index >= record.wanted
        {
            let why = format!("the set {set} has {} shards, and none with the index {index}", record.wanted);
            return Err(Absence::Missing(Error::NotFound(why)));
        }
        if record.count != record.wanted {
            return Err(not_started());
        }

        let name = known.names[target.index(record.count) as usize].clone();
        // The holder is read between two equal readings of the record, so it has that record's count.
        match self.sets.table().reachable_holder(&name) {
            Some(holder) if self.sets.is_current(&known) => Ok((name, holder)),
            _ => Err(Absence::Down(name)),
        }
    }

    pub(super) fn error_of(&self, set: &Name, absence: Absence) -> Error {
        let runtime = &self.sets.runtime;
        if runtime.is_ending() {
            return Error::Stopped;
        }
        if let Err(uninformed) = knowledge::check_name(runtime, set) {
            return uninformed;
        }

        let why = match absence {
            Absence::Missing(error) => return error,
            Absence::Changing => format!("the set of shards {set} is starting or resizing"),
            Absence::Halted(why) => format!("the set of shards {set} does not run: {why}"),
            Absence::Down(name) => self
                .names
                .why_not_running(&name)
                .unwrap_or_else(|| format!("the shard {name} does not answer")),
        };
        Error::NotRunning(format!("{why}; nothing changed; retry later"))
    }
}

/// Returns the pause of a message that has waited this long. Many messages that wait for long thus cost little.
pub(super) fn pause_after(waited: Duration) -> Duration {
    (waited / 8).clamp(PAUSE_MIN, PAUSE_MAX)
}
