//! Copies a cluster's records into the files of a backup.

use std::io::BufReader;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use indicatif::ProgressBar;
use tumen::__cli::shapes::{ConsistentSnapshot, EndOfRecords, ErrorBody, Gaps, MissingData};
use tumen_core::PartitionId;
use tumen_core::wire::stable_hash;

use super::CONCURRENCY;
use crate::commands::backup::archive::{CHUNK_LEN, NewFile, next_line};
use crate::commands::backup::missing::Missing;
use crate::commands::client::{CliError, Client, encoded};

/// Time for which a node may try to take a consistent snapshot. It first waits for failovers.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(120);
/// Number of partitions whose records wait in files of their own.
const SPOOLS_MAX: usize = 16;
/// Mean distance of the lines that can end a chunk, in bytes.
const CHUNK_LEN_MEAN: u64 = 128 << 10;
/// Interval at which a backup tells the primaries to keep its consistent snapshot.
const KEEP_SNAPSHOT_EVERY: Duration = Duration::from_secs(60);

/// Reads the data of one backup.
pub(super) struct Reader<'a> {
    pub(super) client: &'a Client,
    pub(super) partitions: u32,
    pub(super) missing: &'a Missing<'a>,
    pub(super) bar: &'a ProgressBar,
}

/// One file of a backup that is being written.
pub(super) struct Target<'a> {
    /// Its kind or subject.
    pub(super) name: &'a str,
    pub(super) is_kind: bool,
    pub(super) file: NewFile,
}

impl Reader<'_> {
    /// Fills the files from one consistent snapshot of the data.
    pub(super) fn write_all(&self, targets: &[Target<'_>]) -> Result<(), CliError> {
        let client = self.client;
        let without = self.missing.unserved();
        let path = format!("/backup/cuts?without={without}");
        let taken: ConsistentSnapshot =
            client.waiting_at_least(SNAPSHOT_WITHIN).post_bytes(&path, b"")?.value;

        let query = format!("&cut={}&without={without}", taken.cut);
        let write = |target: &Target<'_>| {
            self.bar.set_message(target.name.to_owned());
            match target.name {
                kind if target.is_kind => self.write_kind(kind, &query, &target.file),
                subject => self.copy(&format!("/backup/{subject}?gaps=true{query}"), &target.file),
            }
        };

        let path = &format!("/backup/cuts/{}", taken.cut);
        let (is_reading, ended) = mpsc::channel::<()>();
        let written = std::thread::scope(|scope| {
            scope.spawn(move || {
                while ended.recv_timeout(KEEP_SNAPSHOT_EVERY) == Err(RecvTimeoutError::Timeout) {
                    // If the copies expire, the next read reports that.
                    drop(client.order("PUT", path));
                }
            });
            let written = targets.iter().try_for_each(write);
            drop(is_reading);
            written
        });

        // Otherwise the copies expire.
        drop(client.delete(path));
        written
    }

    /// Backs up the partitions of one kind, several in parallel. The file has them in order, so that unchanged data gives
    /// unchanged bytes.
    fn write_kind(&self, kind: &str, query: &str, file: &NewFile) -> Result<(), CliError> {
        let partitions: Vec<_> = (0..self.partitions).map(PartitionId::user).collect();
        for group in partitions.chunks(SPOOLS_MAX) {
            let spools = group.iter().map(|partition| Ok((*partition, file.spool(partition.index)?)));
            let spools: Vec<_> = spools.collect::<Result<_, CliError>>()?;
            in_parallel(&spools, |(partition, spool)| {
                let path = format!("/backup/kinds/{}/{partition}?gaps=true{query}", encoded(kind));
                self.missing.read(*partition, kind, || self.copy(&path, spool))?;
                self.bar.inc(1);
                Ok(())
            })?;
            spools.into_iter().try_for_each(|(_, spool)| file.append_spool(spool))?;
        }
        Ok(())
    }

    /// Copies the records of a path. After an error the file has those that arrived before it.
    fn copy(&self, path: &str, file: &NewFile) -> Result<(), CliError> {
        let mut chunk = Vec::new();
        let mut records = 0;
        let add = |line: &[u8]| {
            chunk.extend_from_slice(line);
            records += 1;
            if ends_chunk(line, chunk.len()) {
                file.append(&std::mem::take(&mut chunk), std::mem::take(&mut records))?;
            }
            Ok(())
        };
        let read = read_records(self.client, path, add, |missing| self.missing.add(missing));
        if records > 0 {
            file.append(&chunk, records)?;
        }
        read
    }
}

/// Returns whether the records that are compressed together end with this line. Its content decides, so a changed record changes
/// the bytes of no later chunk.
fn ends_chunk(line: &[u8], chunk_len: usize) -> bool {
    chunk_len >= CHUNK_LEN
        || (chunk_len >= CHUNK_LEN / 16 && stable_hash(line) % CHUNK_LEN_MEAN < line.len() as u64)
}

/// Runs a job for each item, several at a time. None begins after an error.
pub(crate) fn in_parallel<T: Sync>(
    items: &[T],
    job: impl Fn(&T) -> Result<(), CliError> + Sync,
) -> Result<(), CliError> {
    let next = AtomicUsize::new(0);
    let has_failed = AtomicBool::new(false);
    let work = || {
        while !has_failed.load(Ordering::Relaxed)
            && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
        {
            job(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CONCURRENCY).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a job does not panic"))
    })
}

/// Passes on each record and each gap in the response for a path.
pub(crate) fn read_records(
    client: &Client,
    path: &str,
    mut on_record: impl FnMut(&[u8]) -> Result<(), CliError>,
    on_gaps: impl Fn(Vec<MissingData>),
) -> Result<(), CliError> {
    let no_response =
        |reason: String| CliError::NoResponse { url: client.base().to_owned(), reason, order: false };
    let unexpected = |reason: serde_json::Error| client.unexpected(reason.to_string());

    let mut lines = BufReader::new(client.stream(path)?);
    let mut line = Vec::new();
    let mut records = 0;
    while next_line(&mut lines, &mut line).map_err(|reason| no_response(reason.to_string()))? {
        // Records begin with their key or name, so these prefixes are unambiguous.
        if line.starts_with(b"{\"error\":") {
            return Err(CliError::Rejected(
                serde_json::from_slice::<ErrorBody>(&line).map_err(unexpected)?.error,
            ));
        } else if line.starts_with(b"{\"end\":") {
            let EndOfRecords { end } = serde_json::from_slice(&line).map_err(unexpected)?;
            let differs = || client.unexpected(format!("{path} has {end} records, but {records} arrived"));
            return if end == records { Ok(()) } else { Err(differs()) };
        } else if line.starts_with(b"{\"missing\":") {
            on_gaps(serde_json::from_slice::<Gaps>(&line).map_err(unexpected)?.missing);
        } else {
            on_record(&line)?;
            records += 1;
        }
        line.clear();
    }

    Err(no_response(format!("{path} ended after {records} records, before its last line")))
}
