//! The restore of one entity while the application runs.
//!
//! The entity's primary replaces the state and the idempotency keys in one log entry, between two handlers. Messages and effects
//! that the entity produced after the backup may still be waiting, although their cause is gone. Every partition lists those, and
//! drops them on request.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::UnixMillis;
use crate::entities::effects;
use crate::entities::messages::{Letter, Tray};
use crate::entities::projections::is_projection;
use crate::partitions::request::MessageId;
use crate::partitions::session::key_rows::CopiedKey;
use crate::wire::stable_hash;

/// An [`EntityRestore`]. The reply is a [`Waiting`]. The value is arbitrary, but must never change.
pub const RESTORE_ONE: MessageId = MessageId(0x656e_7469_7479_0009);

/// One partition's share of the restore of an entity.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EntityRestore {
    /// Id of the entity.
    pub id: String,
    /// Its record and its items, as [`ExportPart`](super::ExportPart)s. If there are none, the entity stays as it is.
    pub parts: Vec<Bytes>,
    /// The idempotency keys that replace its present ones. `None`: the present ones stay.
    pub keys: Option<Vec<CopiedKey>>,
    /// The [fingerprints](Pending::fingerprint) of its messages and effects in the backup.
    pub in_backup: BTreeSet<u64>,
    /// True if the messages and effects that it produced after the backup are dropped.
    pub drops: bool,
    /// The time at which the entity was replaced, if that has happened. Later messages come from the restored entity.
    pub replaced_at: Option<UnixMillis>,
}

/// The reply to an [`EntityRestore`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Waiting {
    /// The time of the reply, on the primary's clock.
    pub at: UnixMillis,
    /// The entity's messages and effects in the partition.
    pub pending: Vec<Pending>,
}

/// A message from or to the entity, or one of its effects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pending {
    /// Its sort, for people, such as `delayed message`.
    pub what: String,
    /// Name of its method.
    pub name: String,
    /// Id of the sender. Empty if no entity sent it.
    pub from: String,
    /// Id of the receiver. Empty for an effect.
    pub to: String,
    /// What becomes of it.
    pub fate: Fate,
    /// A hash that stays the same while it waits, and in a backup.
    pub fingerprint: u64,
}

/// What becomes of a [`Pending`] message or effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// Only the backup has it.
    NotSentAgain,
    /// It is delivered, and should be: the backup has it too, or another entity has sent it.
    Kept,
    /// It is delivered unless it is dropped, although the restore rolls back the change that produced it.
    RolledBack,
    /// The same, but it is too late to drop it.
    InFlight,
    /// It was dropped.
    Dropped,
    /// It is an effect that was dropped after an attempt had begun.
    DroppedAfterAttempt,
}

impl Pending {
    /// Describes a letter. `None`: it doesn't concern this entity, or it is only tumen's own bookkeeping.
    pub fn of(entity: &str, tray: Tray, letter: &Letter<'_>, fate: Fate) -> Option<Self> {
        let Letter { from, to, name, since, body, .. } = *letter;
        let is_effect = effects::is_effect(to);
        let is_internal = is_effect && (effects::name_of(to).is_none() || is_projection(name));
        if is_internal || (from != entity && to != entity) {
            return None;
        }

        let what = match tray {
            Tray::Dead => "dead letter",
            _ if is_effect => "effect",
            Tray::Delayed(_) => "delayed message",
            Tray::Inbox | Tray::Outbox(_) => "message",
        };
        // The receiver of an effect contains its id.
        let fingerprint = if is_effect {
            stable_hash(to.as_bytes())
        } else {
            stable_hash(
                &[from.as_bytes(), to.as_bytes(), name.as_bytes(), &since.0.to_le_bytes(), body].join(&0),
            )
        };
        let to = if is_effect { "" } else { to };
        Some(Self {
            what: what.into(),
            name: name.into(),
            from: from.into(),
            to: to.into(),
            fate,
            fingerprint,
        })
    }

    /// Adds later findings to a list. They replace earlier findings about the same letters.
    pub fn update(list: &mut Vec<Self>, later: Vec<Self>) {
        let found: BTreeSet<u64> = later.iter().map(|it| it.fingerprint).collect();
        list.retain(|it| !found.contains(&it.fingerprint));
        list.extend(later);
    }
}

impl EntityRestore {
    /// Describes a letter that waits in the cluster. `is_taken`: a handler has it. `None`: it is of no concern to the restore.
    pub fn judge(&self, tray: Tray, letter: &Letter<'_>, is_taken: bool) -> Option<Pending> {
        if self.replaced_at.is_some_and(|at| letter.since >= at) {
            return None;
        }
        let mut pending = Pending::of(&self.id, tray, letter, Fate::Kept)?;

        // A returned letter belongs to its receiver, who must learn of the rejection.
        if letter.from == self.id && !letter.is_returned() && !self.in_backup.contains(&pending.fingerprint) {
            // The receiver of a letter in an outbox may have accepted it already.
            let is_in_flight = is_taken || matches!(tray, Tray::Outbox(_));
            pending.fate = if is_in_flight { Fate::InFlight } else { Fate::RolledBack };
        }
        Some(pending)
    }
}
