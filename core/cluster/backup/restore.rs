//! The committed record of an unfinished restore. While it exists, nothing runs on the data.
//!
//! ```text
//!  none ─ begin ─▶ Data ─ all records written ─▶ Children ─ all started ─▶ none
//!                   └────────────────────────────────┴─ abandoned ─────────▶
//! ```
//!
//! The record is a reserved key of the configuration, so it survives restarts. But a node may receive it late.
//! Therefore each partition logs a *mark* before the first restored record: the version of the configuration that a
//! node must have before it runs anything on that log. The mark is a client session with a special nonce, which every
//! version of tumen replicates.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::configuration::{
    Configuration, ConfigurationEntry, ExpectedVersion, FLOOR_KEY, Json, Key, Write,
};
use crate::encoding::Encoding;
use crate::ids::{ConfigVersion, Epoch, Generation, MessageId};
use crate::reserved::ConfigKey;

/// The reserved key.
const KEY: &str = ConfigKey::Restore.name();
/// The source in the record of a restore that has yet to begin.
pub const AWAITED: &str = "await_restore";
/// Maximum number of characters in the name of a backup, and in its source.
const TEXT_LEN_MAX: usize = 512;

/// Type of a [`Confirm`] request. The value is arbitrary, but must never change.
pub const CONFIRM: MessageId = MessageId(0x7475_6d65_6e2e_7263);

/// Type of an empty request. The reply lists the kinds whose data the primary's node keeps, although its program
/// doesn't have them.
pub const UNREGISTERED: MessageId = MessageId(0x7475_6d65_6e2e_756b);
/// The upper half of the type of each [`Clear`] request.
const CLEAR: u64 = 0x746d_636c;

/// The highest 48 bits of a mark's nonce. The generation and the version follow.
const MARK: u128 = 0x7265_7374_6f72 << 80;
/// The nonces of all marks.
pub(crate) const MARKS: RangeInclusive<u128> = MARK..=MARK | ((1 << 80) - 1);

/// How to finish or abandon an unfinished restore, for errors and health.
pub const ADVICE: &str = "if `tumen restore` has exited, continue with the same command, or keep the data \
    restored so far with `tumen restore --abandon`";

/// An unfinished restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// Version of the record. It changes with the stage, and when the restore is continued.
    pub id: ConfigVersion,
    /// Its progress.
    pub stage: Stage,
    /// True if it replaces the cluster's own values and children.
    pub overwrite: bool,
    /// Name by which a second attempt recognises the backup.
    pub backup: String,
    /// Place of the backup, for people.
    pub source: String,
}

/// Progress of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Records are being written. No handler, hook, timer or reminder runs, and no child starts.
    Data,
    /// All records have been written, and the children from the backup are starting. Timers and reminders are
    /// still paused, because they may need these children.
    Children,
}

impl Stage {
    /// A human-readable description of what is paused in this stage.
    pub const fn effect(self) -> &'static str {
        match self {
            Self::Data => "calls are rejected, and nothing runs",
            Self::Children => {
                "all data is written, but children are missing, and timers and reminders are paused"
            }
        }
    }
}

impl Restore {
    /// Reads the record.
    pub fn of(configuration: &Configuration) -> Option<Self> {
        let entry = configuration.get(KEY)?;
        let mut parts = entry.value.as_str().trim_matches('"').split('|');
        let mut next = || parts.next().unwrap_or_default();
        Some(Self {
            id: entry.version,
            // An unknown stage from a later version pauses everything.
            stage: if next() == "children" { Stage::Children } else { Stage::Data },
            overwrite: next() == "overwrite",
            backup: next().to_owned(),
            source: next().to_owned(),
        })
    }

    /// The initial record of a new cluster that must run nothing until it is restored.
    pub fn awaited() -> Self {
        let id = ConfigVersion::ZERO;
        Self { id, stage: Stage::Data, overwrite: false, backup: String::new(), source: AWAITED.to_owned() }
    }

    /// A configuration that has only this record.
    pub fn to_configuration(&self) -> Configuration {
        let mut configuration = Configuration::default();
        let expected = ExpectedVersion::Nothing;
        let write = Write {
            id: 1,
            known: ConfigVersion::ZERO,
            key: Self::key(),
            expected,
            value: Some(self.value()),
        };
        configuration.write(&write).expect("it is empty");
        configuration
    }

    /// Returns whether the restore has yet to begin. Any restore may replace such a record.
    pub fn is_awaited(&self) -> bool {
        self.backup.is_empty() && self.source == AWAITED
    }

    /// The reserved key of the record.
    pub fn key() -> Key {
        Key::new(KEY).expect("a short name")
    }

    /// The value of that key.
    pub fn value(&self) -> Json {
        let stage = if self.stage == Stage::Data { "data" } else { "children" };
        let existing = if self.overwrite { "overwrite" } else { "keep" };
        let text = format!("\"{stage}|{existing}|{}|{}\"", storable(&self.backup), storable(&self.source));
        Json::new(&text).expect("a short text without quotes")
    }

    /// Returns whether this is a restore of the backup with this name.
    pub fn is_of(&self, backup: &str) -> bool {
        self.backup == storable(backup)
    }
}

/// The other reserved keys of the configuration that backups and restores write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The moment of the last complete backup, in milliseconds since 1970.
    LastBackup,
    /// What the last restore has not written, as human-readable text. It applies once that restore is abandoned.
    Missing,
    /// No attempt of an effect or a projection begins.
    EffectsHeld,
    /// No schedule, timer or task begins either.
    WorkHeld,
    /// Projections are exempt from the pause of effects.
    ProjectionsReleased,
    /// See [`FLOOR_KEY`].
    NumberFloor,
    /// A key that never has a value. Deleting it changes nothing, but brings the node's configuration up to date.
    Nothing,
}

impl Note {
    /// Its key.
    pub fn key(self) -> Key {
        Key::new(self.name()).expect("a short name")
    }

    /// Its entry.
    pub fn of(self, configuration: &Configuration) -> Option<&ConfigurationEntry> {
        configuration.get(self.name())
    }

    /// Its value, without the quotes of a text.
    pub fn text_in(self, configuration: &Configuration) -> Option<&str> {
        Some(self.of(configuration)?.value.as_str().trim_matches('"'))
    }

    /// Returns the value for a text.
    pub fn value(text: &str) -> Json {
        Json::new(&format!("\"{}\"", storable(text))).expect("a short text without quotes")
    }

    const fn name(self) -> &'static str {
        match self {
            Self::LastBackup => ConfigKey::LastBackup.name(),
            Self::Missing => ConfigKey::RestoreLacks.name(),
            Self::EffectsHeld => ConfigKey::EffectsHeld.name(),
            Self::WorkHeld => ConfigKey::WorkHeld.name(),
            Self::ProjectionsReleased => ConfigKey::ProjectionsReleased.name(),
            Self::NumberFloor => FLOOR_KEY,
            Self::Nothing => ConfigKey::Nothing.name(),
        }
    }
}

fn storable(text: &str) -> String {
    let sent_messages = text.chars().take(TEXT_LEN_MAX);
    sent_messages
        .map(
            |sent_message| {
                if sent_message.is_control() || "\"\\|".contains(sent_message) { '?' } else { sent_message }
            },
        )
        .collect()
}

/// Requests that a partition's primary confirms that it has a version of the configuration, and that a write quorum has
/// the mark and the log up to `sequence`. The reply is the primary's epoch, or `NotReady`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Confirm {
    /// Version of the configuration.
    pub version: ConfigVersion,
    /// Epoch in which the entry was written. A primary of another epoch doesn't wait for it.
    pub epoch: Epoch,
    /// Sequence number of an entry in the partition's log.
    pub sequence: u64,
}

/// Deletes the next part of one kind's data in a partition. The reply is `after` for the next request, or empty at the end.
#[derive(Clone, Debug)]
pub struct Clear {
    /// Id of the restore. A primary rejects the request during any other restore, so that a late request deletes no
    /// restored data.
    pub restore: ConfigVersion,
    /// The last key that was deleted. Empty in the first request.
    pub after: Bytes,
}

impl Clear {
    /// Maximum number of rows that one request deletes.
    const ROWS_MAX: usize = 2048;
    /// Length of the rows after which a request deletes no further one, in bytes.
    const LEN_MAX: usize = 2 << 20;

    /// Returns the type of the request for this kind.
    pub fn id(kind: &str) -> MessageId {
        MessageId(CLEAR << 32 | crate::wire::stable_hash(kind.as_bytes()) >> 32)
    }

    /// Returns whether this is the type of the request for any kind.
    #[inline]
    pub const fn is_id(message: MessageId) -> bool {
        message.0 >> 32 == CLEAR
    }

    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        [&self.restore.0.to_le_bytes()[..], &self.after].concat().into()
    }

    /// Decodes a request. `None`: it is truncated.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (restore, after) = body.split_first_chunk()?;
        Some(Self {
            restore: ConfigVersion(u64::from_le_bytes(*restore)),
            after: Bytes::copy_from_slice(after),
        })
    }

    /// Takes the rows that one request deletes.
    ///
    /// # Errors
    /// The first error among them.
    pub fn take<R, E>(
        rows: impl Iterator<Item = Result<R, E>>,
        len_of: fn(&R) -> usize,
    ) -> Result<Vec<R>, E> {
        let mut taken = Vec::new();
        let mut len = 0;
        for row in rows.take(Self::ROWS_MAX) {
            let row = row?;
            len += len_of(&row);
            taken.push(row);
            if len >= Self::LEN_MAX {
                break;
            }
        }
        Ok(taken)
    }
}

/// Returns the nonce of the mark for the restore with this id.
pub fn mark(generation: Generation, id: ConfigVersion) -> u128 {
    MARK | (u128::from(generation.0 & 0xffff) << 64) | u128::from(id.0)
}

/// Returns the type of the query that reads records of this kind of worker.
pub fn read_id(kind: &str) -> MessageId {
    MessageId::of(&format!("tumen.backup.read:{kind}")).in_encoding(Encoding::Named)
}

/// Returns the type of the message that writes records of this kind of worker.
pub fn write_id(kind: &str) -> MessageId {
    MessageId::of(&format!("tumen.backup.write:{kind}")).in_encoding(Encoding::Named)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogPosition;
    use crate::partitions::entry::LogEntry;
    use crate::partitions::session::Sessions;

    #[test]
    fn a_record_reads_back_whatever_its_texts_are() {
        let backup = "a|b".to_owned();
        let source = "C:\\\"monday\"\n".to_owned();
        let written =
            Restore { id: ConfigVersion(1), stage: Stage::Children, overwrite: true, backup, source };
        let mut all = Configuration::default();
        assert_eq!(Restore::of(&all), None);
        let known = all.version();
        let expected = ExpectedVersion::Nothing;
        let value = Some(written.value());
        all.write(&Write { id: 1, known, key: Restore::key(), expected, value }).unwrap();
        let read = Restore::of(&all).unwrap();
        assert!(read.is_of("a|b") && !read.is_of("a"));
        assert_eq!(read, Restore { backup: "a?b".into(), source: "C:??monday??".into(), ..written });
    }

    #[test]
    fn a_log_demands_the_version_of_its_newest_mark() {
        let mut sessions = Sessions::default();
        let marks =
            [(1, 7), (1, 5), (0, 9)].map(|(generation, id)| mark(Generation(generation), ConfigVersion(id)));
        for (sequence, nonce) in (1..).zip([0, u128::MAX].into_iter().chain(marks)) {
            sessions.apply(LogPosition::new(Epoch(1), sequence), &LogEntry::OpenSession { nonce });
        }
        let demanded =
            [Some(0), Some(1), Some(2), None].map(|it| sessions.restore_mark(it.map(Generation)).0);
        assert_eq!(demanded, [9, 7, 0, 7]);
    }
}
