//! `tumen restore --replace`: deletes the cluster's data before the backup's is written.

use std::collections::BTreeSet;
use std::{fmt, io};

use serde::Deserialize;
use tumen::__cli::shapes::{BackupKind, Cleared, ClusterHealth};
use tumen_core::entities::WORKER_KIND;

use super::scope::{Scope, lasting};
use super::{RestoreArgs, path, piece_len, post_piece};
use crate::commands::backup::archive::{Archive, FileInfo};
use crate::commands::backup::create::{KEYS, bar, in_parallel, read_records};
use crate::commands::client::{CliError, Client, encoded};

/// Codes of the health reasons under which a restore would stop after it has deleted a part of the data.
const OBSTACLES: [&str; 4] = ["rows_lost", "rows_unavailable", "partitions_lost", "partitions_stalled"];

/// The data that gives way to a backup.
pub(super) struct Replacement<'a> {
    client: &'a Client,
    archive: &'a Archive,
    /// A kind that came after the backup is among them.
    kinds: Vec<&'a str>,
    subjects: Vec<&'a FileInfo>,
    /// True if a kind stays. Its idempotency keys can't be told from the others, so only those of replaced data are deleted.
    keeps_kinds: bool,
}

/// The part of a record that identifies it.
#[derive(Deserialize)]
struct Keyed {
    #[serde(alias = "name")]
    key: String,
}

impl<'a> Replacement<'a> {
    /// # Errors
    /// The rollback would be incomplete.
    pub(super) fn new(
        client: &'a Client,
        archive: &'a Archive,
        hosted: &'a [BackupKind],
        args: &RestoreArgs,
    ) -> Result<Self, CliError> {
        let manifest = &archive.manifest;
        let kept = [&args.without, &manifest.without, &manifest.unregistered];
        let is_replaced = |name: &str| !kept.into_iter().flatten().any(|kept| kept == name);
        let kinds = hosted.iter().filter(|one| is_replaced(&one.kind));
        if let Some(BackupKind { kind, .. }) = kinds.clone().find(|one| !one.backs_up) {
            return Err(CliError::Backup(format!(
                "workers of the kind {kind} have no backup, and cannot be rolled back. Nothing was changed. Keep their data \
                 with --without {kind}"
            )));
        }

        let obstacles = lasting(|| {
            let mut reasons = client.get::<ClusterHealth>("/health/cluster")?.value.reasons;
            reasons.retain(|reason| OBSTACLES.contains(&&*reason.code));
            Ok(reasons)
        })?;
        if let Some(reason) = obstacles.first() {
            return Err(CliError::Backup(format!(
                "the restore could stop halfway: {}. Nothing was changed. Follow `tumen doctor` first",
                reason.message
            )));
        }

        let is_subject = |file: &&FileInfo| {
            file.subject.as_deref().is_some_and(|name| ![KEYS, "names"].contains(&name) && is_replaced(name))
        };
        let subjects = manifest.files.iter().filter(is_subject).collect();
        let kinds: Vec<&str> = kinds.map(|one| &*one.kind).collect();
        Ok(Self { client, archive, keeps_kinds: kinds.len() < hosted.len(), kinds, subjects })
    }

    /// Deletes the data, while the restore with this id pauses the application.
    pub(super) fn delete(&self, scope: &Scope, id: u64) -> Result<(), CliError> {
        // Children stop before the configuration goes that they may use.
        self.subjects.iter().rev().try_for_each(|file| self.delete_later_records(file, scope, id))?;
        let partitions = scope.partitions(self.client)?;
        let deleting =
            bar((partitions.len() * self.kinds.len()) as u64, "deleting {bar:30} {pos}/{len} partitions");
        for kind in &self.kinds {
            in_parallel(&partitions, |partition| self.clear(kind, partition, id).map(|()| deleting.inc(1)))?;
        }
        deleting.finish_and_clear();
        if self.kinds.contains(&WORKER_KIND) {
            self.client.delete(&format!("/backup/messages?restore={id}{}", scope.query()))?;
        }
        if scope.forgets_keys && !self.keeps_kinds {
            self.client.delete(&format!("/backup/{KEYS}?restore={id}{}", scope.query()))?;
        }
        Ok(())
    }

    fn clear(&self, kind: &str, partition: &str, id: u64) -> Result<(), CliError> {
        let path = format!("/backup/kinds/{}/{}/clear?restore={id}", encoded(kind), encoded(partition));
        let mut cleared = Cleared::default();
        loop {
            cleared =
                self.client.post_bytes(&path, &serde_json::to_vec(&cleared).map_err(io::Error::from)?)?.value;
            if cleared.after.is_none() {
                return Ok(());
            }
        }
    }

    /// Deletes the values or children that are not in the file. The others stay, so that no watcher sees them vanish.
    fn delete_later_records(&self, file: &FileInfo, scope: &Scope, id: u64) -> Result<(), CliError> {
        let key_of = |line: &[u8]| match serde_json::from_slice(line) {
            Ok(Keyed { key }) => Ok(key),
            Err(err) => Err(CliError::Backup(format!("a record of {} cannot be read: {err}", file.about()))),
        };
        let mut saved = BTreeSet::new();
        let mut records = self.archive.records(file, 1)?;
        while let Some((line, _)) = records.next()? {
            saved.insert(key_of(&line)?);
        }
        let path = format!("{}?restore={id}", path(file));
        let mut pieces: Vec<Vec<u8>> = Vec::new();
        let add_if_later = |line: &[u8]| {
            if !saved.contains(&key_of(line)?) {
                match pieces.last_mut().filter(|piece| piece.len() < piece_len(file)) {
                    Some(piece) => piece.extend_from_slice(line),
                    None => pieces.push(line.to_vec()),
                }
            }
            Ok(())
        };
        read_records(self.client, &path, add_if_later, drop)?;
        let path = format!("{path}&existing=remove{}", scope.query());
        pieces.iter().try_for_each(|piece| post_piece(self.client, &path, piece).map(drop))
    }
}

impl fmt::Display for Replacement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> =
            self.kinds.iter().copied().chain(self.subjects.iter().map(|file| file.about())).collect();
        f.write_str(&names.join(", "))
    }
}
