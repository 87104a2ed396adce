//! The file that tells which code has crashed the previous process, for example by a stack overflow.
//!
//! The file exists from the node's start until a clean stop. If the node finds it at its start, it begins to record: before
//! it polls the application's code, it writes an *attempt* that names this work, and afterwards it erases that. So an
//! attempt that the next run reads was under way at the crash, and becomes a *finding*.
//!
//! ```text
//!  slots 0 to 31   findings of earlier runs, until the cluster has stored them
//!  later slots     one attempt for each poll that is under way
//!  a slot          checksum (u64) · length (u16) · text
//! ```
//!
//! The file is never synced to disk: the page cache outlives the process, and a handler can't cause a power failure. A power
//! cut can still leave an attempt on disk, so an attempt counts only during the same boot of the machine.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Once;

use bytes::Buf;
use parking_lot::Mutex;
use slab::Slab;
use tumen_core::UnixMillis;
use tumen_core::crashes::{Attempt, Finding, fingerprint};

use crate::{platform, private_files};

/// Length of a slot, in bytes. The longest key of an entity fits even if all of it is escaped.
const SLOT_LEN: usize = 4096;
const HEADER_LEN: usize = 10;
/// Number of slots for findings.
const FINDINGS_MAX: usize = 32;
/// Number of slots that are read.
const SLOTS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct AttemptsFile {
    path: PathBuf,
    file: File,
    /// Part of each finding's checksum. It identifies the program, so that a program isn't blamed for the
    /// crashes of the one that it replaces.
    findings_salt: u64,
    /// Part of each attempt's checksum. It identifies the program and the machine's boot.
    attempts_salt: u64,
    /// Hands out the slots for attempts.
    polls: Mutex<Slab<()>>,
    /// The content of the first slots.
    kept: Mutex<Vec<Finding>>,
    warning: Once,
}

/// A recorded attempt. Dropping it clears its slot, even after a panic.
pub(super) struct RecordedAttempt<'a> {
    file: &'a AttemptsFile,
    poll: usize,
}

impl AttemptsFile {
    /// Creates the file. If the last run has left one, this also returns its findings.
    pub(crate) fn open(
        path: PathBuf,
        node: &str,
        now: UnixMillis,
    ) -> io::Result<(Self, Option<Vec<Finding>>)> {
        Self::open_in_boot(path, node, now, &platform::machine_boot().unwrap_or_default())
    }

    fn open_in_boot(
        path: PathBuf,
        node: &str,
        now: UnixMillis,
        machine_boot: &str,
    ) -> io::Result<(Self, Option<Vec<Finding>>)> {
        let findings_salt = program_id();
        let attempts_salt = findings_salt ^ fingerprint(machine_boot.as_bytes());
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|it| it.take((SLOTS_MAX * SLOT_LEN) as u64).read_to_end(&mut bytes));

        // A slot of another program or boot has a wrong checksum, and so counts as empty.
        let texts = |salt| bytes.chunks(SLOT_LEN).map(move |slot| text_in(slot, salt));
        let attempts: Vec<&str> = texts(attempts_salt).skip(FINDINGS_MAX).flatten().collect();
        let new =
            attempts.iter().filter_map(|text| Finding::of_attempt(text, now, node, attempts.len() == 1));
        let earlier = texts(findings_salt).take(FINDINGS_MAX).flatten().filter_map(Finding::parse);
        let findings: Vec<Finding> = new.chain(earlier).take(FINDINGS_MAX).collect();

        path.parent().map_or(Ok(()), private_files::create_dir_all)?;
        let file = private_files::create(&path)?;
        let kept = Mutex::new(findings.clone());
        let opened = Self {
            path,
            file,
            findings_salt,
            attempts_salt,
            polls: Mutex::default(),
            kept,
            warning: Once::new(),
        };
        opened.write_findings(&findings);
        Ok((opened, read.is_ok().then_some(findings)))
    }

    /// Drops the findings that the next run doesn't need.
    pub(crate) fn retain(&self, is_needed: impl FnMut(&Finding) -> bool) {
        let mut kept = self.kept.lock();
        let previous_len = kept.len();
        kept.retain(is_needed);
        if kept.len() < previous_len {
            self.write_findings(&kept);
            (kept.len()..previous_len).for_each(|slot| self.clear(slot));
        }
    }

    /// Deletes the file after a clean stop.
    pub(crate) fn remove(&self) {
        // If the file remains, the only consequence is that the next run records its attempts.
        drop(fs::remove_file(&self.path));
    }

    /// Records an attempt. Returns `None` if it could not be recorded.
    pub(super) fn record(&self, attempt: Attempt<'_>) -> Option<RecordedAttempt<'_>> {
        let poll = self.polls.lock().insert(());
        let recorded = RecordedAttempt { file: self, poll };
        self.write(FINDINGS_MAX + poll, &attempt).then_some(recorded)
    }

    fn write_findings(&self, findings: &[Finding]) {
        for (slot, finding) in findings.iter().enumerate() {
            self.write(slot, finding);
        }
    }

    fn write(&self, slot: usize, text: &dyn std::fmt::Display) -> bool {
        let mut bytes = [0; SLOT_LEN];
        let mut free = &mut bytes[HEADER_LEN..];
        if write!(free, "{text}").is_err() {
            return false;
        }
        let end = SLOT_LEN - free.len();
        let salt = if slot < FINDINGS_MAX { self.findings_salt } else { self.attempts_salt };
        let checksum = fingerprint(&bytes[HEADER_LEN..end]) ^ salt;
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
        bytes[8..HEADER_LEN].copy_from_slice(&((end - HEADER_LEN) as u16).to_le_bytes());
        self.write_at(slot, &bytes[..end])
    }

    fn clear(&self, slot: usize) {
        self.write_at(slot, &[0; HEADER_LEN]);
    }

    fn write_at(&self, slot: usize, bytes: &[u8]) -> bool {
        let Err(error) = self.file.write_all_at(bytes, (slot * SLOT_LEN) as u64) else { return true };
        self.warning.call_once(|| {
            tracing::warn!(file = %self.path.display(), %error, "attempt not recorded, so code that crashes this node is not found");
        });
        false
    }
}

impl Drop for RecordedAttempt<'_> {
    fn drop(&mut self) {
        self.file.clear(FINDINGS_MAX + self.poll);
        self.file.polls.lock().remove(self.poll);
    }
}

/// Returns the text of a slot, unless the slot is empty or its checksum is wrong.
fn text_in(mut slot: &[u8], salt: u64) -> Option<&str> {
    let checksum = slot.try_get_u64_le().ok()?;
    let len = usize::from(slot.try_get_u16_le().ok()?);
    let text = slot.get(..len).filter(|text| fingerprint(text) ^ salt == checksum)?;
    std::str::from_utf8(text).ok()
}

/// Identifies this executable. Only the linker's id is the same for copies that were installed at different times.
pub fn build_id() -> u64 {
    /// Type and owner of the ELF note with that id, which lies within the first 4 KiB.
    const NOTE: &[u8] = b"\x03\0\0\0GNU\0";

    let mut head = [0; 4096];
    let read = std::env::current_exe().and_then(File::open).and_then(|mut file| file.read_exact(&mut head));
    let has_id = read.is_ok() && head.windows(NOTE.len()).any(|bytes| bytes == NOTE);
    if has_id { tumen_core::wire::stable_hash(&head) } else { program_id() }
}

/// A number that changes with each build of this program.
fn program_id() -> u64 {
    let file = std::env::current_exe().and_then(fs::metadata);
    file.map_or(0, |file| file.len().rotate_left(32) ^ file.mtime().unsigned_abs())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tumen_core::crashes::Work;
    use tumen_core::partitions::request::MessageId;
    use tumen_core::supervision::HandlerKind;

    use super::*;

    /// Starts a run, which exits during a poll if `crashes` is true. Returns the number of findings at its start.
    fn run(dir: &Path, machine_boot: &str, crashes: bool) -> usize {
        let (file, findings) =
            AttemptsFile::open_in_boot(dir.join("attempts"), "node-1", UnixMillis(1), machine_boot).unwrap();
        if crashes {
            let work = Work::of_entity("cart/7", HandlerKind::Message(MessageId::of("add")), 0);
            std::mem::forget(file.record(Attempt { work: &work, is_suspect: false }));
        }
        findings.unwrap_or_default().len()
    }

    #[test]
    fn a_power_cut_blames_no_code() {
        let dir = tempfile::tempdir().unwrap();
        for machine_boot in ["first", "second", "third", "fourth"] {
            assert_eq!(run(dir.path(), machine_boot, true), 0);
        }
    }

    #[test]
    fn a_crash_is_found_and_its_finding_outlasts_a_restart_of_the_machine() {
        let dir = tempfile::tempdir().unwrap();
        run(dir.path(), "first", true);
        assert_eq!(run(dir.path(), "first", false), 1);
        assert_eq!(run(dir.path(), "second", false), 1);
    }
}
