//! How the cluster relates to a backup, which decides what the operator must confirm, and whether effects are paused.

use tumen::__cli::shapes::{BackupContents, BeginRestore, EarlierIds, KeptByKind};
use tumen_core::cluster::backup::restore::AWAITED;

use super::{RestoreArgs, unfinished};
use crate::commands::backup::archive::Archive;
use crate::commands::backup::create::{contents, read_records};
use crate::commands::client::{CliError, Client, encoded};

/// The subjects whose records a restore can replace.
const REPLACED_SUBJECTS: [&str; 3] = ["config", "meta", "children"];

/// The cluster that a backup is restored into.
pub(super) struct Target<'a> {
    client: &'a Client,
    archive: &'a Archive,
    args: &'a RestoreArgs,
    cluster: BackupContents,
    /// True if the backup is of another cluster.
    is_foreign: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It has nothing that the restore could replace or mix with the backup.
    Empty,
    HasData,
    /// The same restore is unfinished. The command that began it has asked, copied and paused.
    Continued,
}

impl<'a> Target<'a> {
    pub(super) fn new(
        client: &'a Client,
        archive: &'a Archive,
        begin: &BeginRestore,
        args: &'a RestoreArgs,
    ) -> Result<Self, CliError> {
        let cluster = contents(client)?;
        let id = &archive.manifest.id;
        let is_foreign = !id.is_empty()
            && *id != cluster.id
            && !client.get::<EarlierIds>("/backup")?.value.earlier_ids.contains(id);
        let state = match unfinished(client)? {
            Some(other) if other.source == AWAITED => State::Empty,
            Some(other) if other.backup == begin.backup && (other.overwrite || !begin.overwrite) => {
                State::Continued
            }
            // Data that can't be read may still exist.
            None if has_data(client, &cluster).is_ok_and(|has_data| !has_data) => State::Empty,
            Some(_) | None => State::HasData,
        };
        Ok(Self { client, archive, args, cluster, is_foreign, state })
    }

    /// Returns whether the restore pauses all background work, which the backup's own cluster may still be doing.
    pub(super) fn holds_work(&self) -> bool {
        // A salvage may not know its cluster. One with data is the cluster that it repairs.
        let is_new = self.is_foreign || (self.archive.manifest.id.is_empty() && self.state == State::Empty);
        self.args.hold_effects || (is_new && self.args.partition.is_empty() && self.state != State::Continued)
    }

    /// Rejects the backup of another cluster, unless the operator has confirmed it.
    pub(super) fn check_origin(&self) -> Result<(), CliError> {
        let manifest = &self.archive.manifest;
        if !self.is_foreign
            || self.state != State::HasData
            || self.args.from_cluster.as_ref() == Some(&manifest.id)
        {
            return Ok(());
        }
        Err(CliError::Backup(format!(
            "{}, which has data. Nothing was changed. Check the directory and --http. If both are right, add --from-cluster {}",
            self.both_names(),
            manifest.id
        )))
    }

    /// Names both clusters. If the restore replaces data, as `loss` describes, lets the operator confirm that, and keeps a copy.
    pub(super) fn confirm(&self, loss: Option<&str>) -> Result<(), CliError> {
        if self.is_foreign {
            eprintln!("{}", self.both_names());
        }
        let Some(loss) = loss.filter(|_| self.state == State::HasData) else { return Ok(()) };
        let RestoreArgs { copy, consent, without, .. } = self.args;
        let loss =
            format!("In the cluster {} ({}), the restore {loss}", self.cluster.cluster, self.cluster.id);
        copy.confirm_and_take(self.client, consent, &loss, &self.archive.dir, without)
    }

    fn both_names(&self) -> String {
        let manifest = &self.archive.manifest;
        format!(
            "the backup is of the cluster {} ({}), but this is the cluster {} ({})",
            manifest.cluster, manifest.id, self.cluster.cluster, self.cluster.id
        )
    }
}

/// Jobs count too: the restore would pause them, and nothing tells a new cluster's jobs from those of production.
fn has_data(client: &Client, cluster: &BackupContents) -> Result<bool, CliError> {
    for kind in cluster.kinds.iter().filter(|one| one.backs_up) {
        if client
            .get::<KeptByKind>(&format!("/backup/kinds/{}", encoded(&kind.kind)))?
            .value
            .example
            .is_some()
        {
            return Ok(true);
        }
    }

    let mut has_records = false;
    for subject in REPLACED_SUBJECTS {
        let on_record = |_: &[u8]| {
            has_records = true;
            Ok(())
        };
        read_records(client, &format!("/backup/{subject}"), on_record, drop)?;
    }
    Ok(has_records)
}
