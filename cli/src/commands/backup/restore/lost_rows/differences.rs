//! Collects the results of the comparison: records in the files of a backup, and doubts in a report.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use serde::Serialize;
use tumen::__cli::lost_rows::Finding;

use super::LostRowsArgs;
use crate::commands::backup::archive::{CHUNK_LEN, FileInfo, NewArchive, NewFile};
use crate::commands::client::CliError;

pub(super) struct Differences<'a> {
    archive: &'a NewArchive,
    files: BTreeMap<&'static str, OpenFile>,
    report: LostRowsReport,
}

/// A file, and the records that it does not have yet.
struct OpenFile {
    file: NewFile,
    lines: Vec<u8>,
    records: u64,
}

/// The result for the operator.
#[derive(Default, Serialize)]
pub(super) struct LostRowsReport {
    /// Number of records by kind.
    records: BTreeMap<&'static str, u64>,
    maybe_outdated: BTreeSet<String>,
    changed_since: BTreeSet<String>,
}

impl<'a> Differences<'a> {
    pub(super) fn new(archive: &'a NewArchive) -> Self {
        Self { archive, files: BTreeMap::new(), report: LostRowsReport::default() }
    }

    pub(super) fn add(&mut self, finding: Finding) -> Result<(), CliError> {
        match finding {
            Finding::MaybeOutdated(name) => _ = self.report.maybe_outdated.insert(name),
            Finding::Changed(name) => _ = self.report.changed_since.insert(name),
            Finding::Record { kind, line } => {
                let open = match self.files.entry(kind) {
                    Entry::Occupied(open) => open.into_mut(),
                    Entry::Vacant(vacant) => {
                        let file = self.archive.file(&format!("{kind}.kind.jsonl.gz"))?;
                        vacant.insert(OpenFile { file, lines: Vec::new(), records: 0 })
                    }
                };
                open.lines.extend(line);
                open.records += 1;
                if open.lines.len() >= CHUNK_LEN {
                    open.file.append(&take(&mut open.lines), take(&mut open.records))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<(Vec<FileInfo>, LostRowsReport), CliError> {
        let mut files = Vec::new();
        for (kind, OpenFile { file, lines, records }) in self.files {
            file.append(&lines, records)?;
            let info = file.finish()?;
            self.report.records.insert(kind, info.records);
            files.push(FileInfo { kind: Some(kind.to_owned()), ..info });
        }
        Ok((files, self.report))
    }
}

impl LostRowsReport {
    /// It names every row, because a second run would no longer find the restored ones.
    pub(super) fn text(&self, args: &LostRowsArgs) -> String {
        let counts =
            Vec::from_iter(self.records.iter().map(|(kind, count)| format!("{count} records of {kind}")));
        let counts = if counts.is_empty() { "nothing".to_owned() } else { counts.join(" and ") };
        let mut lines = vec![format!("{} {counts}", if args.dry_run { "would restore" } else { "restored" })];
        let outdated = match args.older_rows {
            true => "check these, because an unreadable write may have replaced or deleted them",
            false => {
                "only --older-rows restores these, because an unreadable write may have replaced or deleted them"
            }
        };
        let changed = "these stay, because they have changed since the loss or an earlier run (see --again); \
                       `tumen data salvage` reads their lost values";
        for (what, names) in [(outdated, &self.maybe_outdated), (changed, &self.changed_since)] {
            lines.extend((!names.is_empty()).then(|| format!("{what}:")));
            lines.extend(names.iter().map(|name| format!("  {name}")));
        }
        lines.join("\n")
    }
}
