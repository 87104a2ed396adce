//! Counts the work that a restore would let run.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tumen::__cli::salvage::part_in;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::effects;
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::reserved::MetaKey;

use super::has_entities;
use crate::commands::backup::archive::{Archive, FileInfo};
use crate::commands::backup::create::now_ms;
use crate::commands::client::CliError;

/// The work in a backup that begins when its restore finishes.
#[derive(Default, Serialize)]
pub(super) struct WaitingWork {
    /// Numbers of unfinished effects, by their names.
    pub(super) effects: BTreeMap<String, u64>,
    /// Number of schedules of entities and children whose time has passed.
    pub(super) overdue_schedules: u64,
    /// The kinds of its entities.
    pub(super) entity_kinds: BTreeSet<String>,
}

/// A line in the file of metadata. Its texts keep printable bytes as they are.
#[derive(Deserialize)]
struct Meta {
    key: String,
    value: String,
}

/// The stored progress of a child's schedule.
#[derive(Deserialize)]
struct Progress {
    next_ms: u64,
}

impl WaitingWork {
    pub(super) fn of(archive: &Archive, files: &[&FileInfo]) -> Result<Self, CliError> {
        let mut work = Self::default();
        let now_ms = now_ms();
        for file in files {
            if has_entities(file) && !file.is_state {
                archive.each_line(file, |line| {
                    work.add_part(&read_part(line)?, now_ms);
                    Ok(())
                })?;
            } else if file.subject.as_deref() == Some("meta") {
                archive.each_line(file, |line| {
                    work.add_meta(&serde_json::from_slice(line).map_err(std::io::Error::from)?, now_ms);
                    Ok(())
                })?;
            }
        }
        Ok(work)
    }

    fn add_part(&mut self, part: &[u8], now_ms: u64) {
        match ExportPart::decode(part) {
            Some(ExportPart::Record(record)) => {
                self.entity_kinds.insert(record.kind_and_key().0.to_owned());
                self.overdue_schedules +=
                    record.reminders().iter().filter(|it| it.due.0 <= now_ms).count() as u64;
            }
            Some(ExportPart::SentMessage { change, .. }) => {
                for (location, _, message) in ExportPart::messages_in(change) {
                    if let Some(name) =
                        DurableMessage::decode(&message).and_then(|message| effects::name_of(message.to))
                        && location == MessageLocation::Inbox
                    {
                        *self.effects.entry(name.to_owned()).or_default() += 1;
                    }
                }
            }
            Some(ExportPart::Items { .. }) | None => {}
        }
    }

    fn add_meta(&mut self, Meta { key, value }: &Meta, now_ms: u64) {
        if key.starts_with(MetaKey::Schedules.name())
            && let Ok(schedules) = serde_json::from_str::<BTreeMap<String, Progress>>(value)
        {
            self.overdue_schedules += schedules.values().filter(|it| it.next_ms <= now_ms).count() as u64;
        }
    }

    /// One line for each sort of work. `held` describes what the cluster will keep paused.
    pub(super) fn lines(&self, held: Option<&str>) -> Vec<String> {
        let fate = held.unwrap_or("they run after the restore, unless you add --hold-effects");
        let mut lines = Vec::new();
        if !self.effects.is_empty() {
            let total: u64 = self.effects.values().sum();
            let kinds: Vec<_> =
                self.effects.iter().map(|(name, count)| format!("{count} of {name}")).collect();
            lines.push(format!("unfinished effects in the backup: {total} ({}); {fate}", kinds.join(", ")));
        }
        if self.overdue_schedules > 0 {
            lines.push(format!("overdue schedules in the backup: {}; {fate}", self.overdue_schedules));
        }
        lines
    }
}

/// Returns the part in a line of the file of entities.
pub(super) fn read_part(line: &[u8]) -> Result<Vec<u8>, CliError> {
    part_in(line).ok_or_else(|| {
        CliError::Backup("a record of the entities cannot be read; nothing was changed".into())
    })
}
