//! Takes the partitions through the [steps](Step) of the restore of one entity.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::{clock, task};
use tumen_core::cluster::backup::restore::Confirm;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::backup::one_entity::{Fate, Found, Listing, RESTORE_ONE, Step, merge};
use tumen_core::entities::handlers::origin;
use tumen_core::entities::messages::Number;
use tumen_core::entities::{EntityRecord, WORKER_KIND};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::key_rows::CopiedKey;
use tumen_core::table::Row;
use tumen_core::table::entities::{Calendar, Reminders};
use tumen_core::{ConfigVersion, PartitionId};

use super::restorer::{Restorer, decode};
use crate::error::Result;
use crate::node::workers::partition_client::after_write;
use crate::timers::times::read_cron;

/// Number of times that the restore begins, if its entity's primary keeps changing.
const ATTEMPTS: usize = 3;
/// Number of calls in a row that a hold must outlast: the search, the replacement and the drop.
const HELD_FOR_CALLS: u32 = 3;
/// Number of letters that one log entry drops.
const DROPPED_AT_ONCE: usize = 1024;

/// An entity as a backup has it, and the operator's options. A deletion is the restore of a [record](EntityRecord::deletion) that
/// has nothing, and all messages from and to the entity count as rolled back.
pub(crate) struct Request {
    pub(crate) record: EntityRecord,
    pub(crate) items: Vec<Bytes>,
    /// `None`: the entity keeps its idempotency keys.
    pub(crate) keys: Option<Vec<CopiedKey>>,
    pub(crate) sent_messages: Vec<Found>,
    pub(crate) is_check: bool,
    /// `None`: the restore changes nothing if rolled-back messages may be waiting.
    pub(crate) choice: Option<Choice>,
    /// `None`: the restore changes nothing if an overdue schedule would never run.
    pub(crate) overdue: Option<OverdueChoice>,
    /// Returns the application's name of a stored reminder.
    pub(crate) schedule_name: fn(&str) -> &str,
}

/// What the operator wants for the waiting messages whose causes the restore rolls back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Drop,
    Keep,
}

/// What the operator wants for the overdue schedules.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OverdueChoice {
    Run,
    Skip,
}

/// How a restore has ended.
pub(crate) enum Restored {
    /// The entity is restored, or the check is complete.
    Done(EntityRestoreOutcome),
    /// Nothing changed, because the request has no [`Choice`].
    NeedsChoice,
    /// Nothing changed, because the request has no [`OverdueChoice`] for the schedules with these names.
    NeedsOverdueChoice(Vec<String>),
}

pub(crate) struct EntityRestoreOutcome {
    /// The entity's letters in the cluster, and those that only the backup has.
    pub(crate) sent_messages: Vec<Found>,
    pub(crate) schedules: Vec<OverdueSchedule>,
    /// The partitions whose letters are not all listed.
    pub(crate) unanswered: Vec<PartitionId>,
    pub(crate) has_unknown_keys: bool,
}

/// A schedule in the backup whose time has passed.
#[derive(Serialize)]
pub(crate) struct OverdueSchedule {
    pub(crate) name: String,
    fate: ScheduleFate,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum ScheduleFate {
    RunsAgain,
    /// It is periodic, and continues at its next time.
    Continues,
    /// The entity has set another one with its name since, and that one stays.
    PresentKept,
    NeverRuns,
}

impl Restorer {
    pub(crate) async fn run(&self, request: &Request) -> Result<Restored> {
        for attempt in 0..ATTEMPTS {
            let token = clock::random_u64();
            let outcome = self.attempt(request, token).await;
            if !request.is_check {
                // A hold that this request misses expires.
                drop(self.ask(self.own_partition()?, Step::Release(token)).await);
            }
            match outcome {
                // The primary that has lost the hold may have replaced the entity first.
                Ok(Some(Restored::NeedsChoice | Restored::NeedsOverdueChoice(_))) if attempt > 0 => break,
                Err(err) if attempt > 0 => return Err(after_write(err)),
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(err) => return Err(err),
            }
        }
        Err(CallError::Timeout { maybe_applied: true }.into())
    }

    /// `None`: the hold has not lasted, so the listings may be missing letters. None was dropped.
    async fn attempt(&self, request: &Request, token: u64) -> Result<Option<Restored>> {
        let is_deletion = request.record.is_deletion();
        let own = self.own_partition()?;
        let within = self.partitions.call_options().within * HELD_FOR_CALLS;
        let first = if request.is_check { Step::Search } else { Step::Hold { token, within } };
        let (reply, _) =
            self.partitions.call_until_served(WORKER_KIND, own, RESTORE_ONE, self.encode(first)?).await?;
        let Some(first) = decode(&reply)? else { return Ok(None) };
        let (parts, schedules) = self.plan_parts(request, &first.reminders);

        // A partition that is down must not prevent the restore.
        let mut others = self.partitions.of_users();
        others.retain(|partition| *partition != own);
        let replies = task::join_all(others.iter().map(|partition| self.ask(*partition, Step::Search))).await;

        let mut listings = vec![(own.index, first)];
        let mut unanswered = Vec::new();
        for (partition, reply) in others.into_iter().zip(replies) {
            let listing = reply.ok().flatten();
            if listing.as_ref().is_none_or(|listing| listing.is_truncated) {
                unanswered.push(partition);
            }
            listings.extend(listing.map(|listing| (partition.index, listing)));
        }

        if request.choice.is_none() && !request.is_check {
            // A message may have returned to the entity's partition during the search.
            let Some(returned) = self.ask(own, Step::Search).await? else { return Ok(None) };
            let is_partial = returned.is_truncated || !unanswered.is_empty();
            listings.push((own.index, returned));
            if is_partial || merge(&listings).iter().any(|it| is_deletion || it.fate.needs_choice()) {
                return Ok(Some(Restored::NeedsChoice));
            }
            listings.pop();
        }

        let lost = schedules.iter().filter(|it| matches!(it.fate, ScheduleFate::NeverRuns));
        let lost: Vec<String> = lost.map(|it| it.name.clone()).collect();
        if request.overdue.is_none() && !request.is_check && !lost.is_empty() {
            return Ok(Some(Restored::NeedsOverdueChoice(lost)));
        }

        let replace = Step::Replace { hold: Some(token), parts, keys: request.keys.clone() };
        let Some(last) = self.write(if request.is_check { Step::Search } else { replace }).await? else {
            return Ok(None);
        };
        let has_unknown_keys = last.has_unknown_keys;
        if last.is_truncated {
            unanswered.push(own);
        }
        listings.push((own.index, last));

        let mut messages = merge(&listings);
        if request.choice == Some(Choice::Drop) && !request.is_check {
            self.drop_unwanted(&mut messages, is_deletion).await;
        }
        messages.extend(self.backup.missing_from(&request.sent_messages, &messages, unanswered.is_empty()));
        let outcome =
            EntityRestoreOutcome { sent_messages: messages, schedules, unanswered, has_unknown_keys };
        Ok(Some(Restored::Done(outcome)))
    }

    /// Returns the parts that replace the entity, and what becomes of the overdue schedules in them.
    fn plan_parts(&self, request: &Request, present: &Reminders) -> (Vec<Bytes>, Vec<OverdueSchedule>) {
        let schedule_name = request.schedule_name;
        let now = self.partitions.runtime().lease_guard().clock().unix();
        if request.record.is_deletion() {
            let overdue = present.iter().filter(|it| it.due <= now).map(|it| OverdueSchedule {
                name: schedule_name(&it.name).to_owned(),
                fate: ScheduleFate::NeverRuns,
            });
            return (vec![Bytes::from_owner(request.record.clone())], overdue.collect());
        }

        let runs_overdue = request.overdue == Some(OverdueChoice::Run);
        let mut reminders = request.record.reminders();
        // The dead letter of a paused schedule isn't restored, so nobody could resume it.
        reminders.resume_all(Calendar { now, read_cron });
        let unskipped = reminders.clone();

        let mut schedules = Vec::new();
        let mut origins = Vec::new();
        for stored in reminders.skip_overdue(Calendar { now, read_cron }) {
            let name = schedule_name(&stored);
            let kept = present.iter().find(|it| schedule_name(&it.name) == name);
            let fate = match kept {
                _ if runs_overdue => ScheduleFate::RunsAgain,
                Some(kept) if !reminders.get(&stored).is_some_and(|own| own.has_times_of(kept)) => {
                    reminders.take(&stored);
                    reminders.insert(kept.clone());
                    // With the origin of the skipped run, its effects would get the ids of effects that have run.
                    origins.push(Row::deletion(stored.as_bytes()));
                    ScheduleFate::PresentKept
                }
                _ if reminders.get(&stored).is_some() => ScheduleFate::Continues,
                _ => ScheduleFate::NeverRuns,
            };
            schedules.push(OverdueSchedule { name: name.to_owned(), fate });
        }

        let record = request.record.with_reminders(if runs_overdue { &unskipped } else { &reminders });
        let mut parts = [vec![Bytes::from_owner(record.clone())], request.items.clone()].concat();
        if let Some(collection) = origin::collection_of(&record)
            && !origins.is_empty()
        {
            parts.push(ExportPart::of_items(&record, collection, origins.iter()));
        }
        (parts, schedules)
    }

    async fn drop_unwanted(&self, messages: &mut [Found], is_deletion: bool) {
        let mut unwanted = BTreeMap::<u32, Vec<&mut Found>>::new();
        for message in messages.iter_mut().filter(|it| is_deletion || it.fate == Fate::RolledBack) {
            unwanted.entry(message.partition.unwrap_or_default()).or_default().push(message);
        }
        let drops: Vec<_> =
            unwanted.into_iter().map(|(index, all)| self.drop_in(index, all, is_deletion)).collect();
        task::join_all(drops).await;
    }

    async fn drop_in(&self, index: u32, mut messages: Vec<&mut Found>, is_deletion: bool) {
        for chunk in messages.chunks_mut(DROPPED_AT_ONCE) {
            let places = chunk.iter().map(|it| (it.location, it.number)).collect();
            let step = if is_deletion { Step::DropAll(places) } else { Step::Drop(places) };
            let dropped = self.drop_once(PartitionId::user(index), step).await;
            for message in chunk {
                message.fate = match &dropped {
                    Some(dropped) => dropped.get(&message.number).copied().unwrap_or(Fate::InFlight),
                    None => Fate::MaybeDropped,
                };
            }
        }
    }

    /// Returns the letters that are durably dropped. `None`: the outcome is unknown.
    async fn drop_once(&self, partition: PartitionId, step: Step) -> Option<BTreeMap<Number, Fate>> {
        // This request is not idempotent: a second one could not tell a dropped letter from a delivered one.
        let options = self.partitions.call_options();
        let body = self.encode(step).ok()?;
        let position = Mutex::default();
        let router = self.partitions.runtime().router();
        let reply =
            router.call_partition_with_position(partition, RESTORE_ONE, body, options, &position).await;
        let listing = decode(&reply.ok()?).ok()??;

        let LogPosition { epoch, sequence } = position.into_inner();
        let confirm = Confirm { version: ConfigVersion::ZERO, epoch, sequence };
        let is_durable = self.partitions.confirm(partition, confirm).await.ok()? == epoch;
        is_durable.then(|| listing.found.iter().map(|it| (it.number, it.fate)).collect())
    }

    /// Takes a step that can be repeated, within the time of one call.
    async fn ask(&self, partition: PartitionId, step: Step) -> Result<Option<Listing>> {
        let options = CallOptions { idempotent: true, ..self.partitions.call_options() };
        let router = self.partitions.runtime().router();
        decode(&router.call_partition(partition, RESTORE_ONE, self.encode(step)?, options).await?)
    }
}
