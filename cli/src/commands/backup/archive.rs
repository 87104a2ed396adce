//! The files of a backup: compressed records, and a manifest with a checksum for each file.
//!
//! ```text
//! DIR/kv.kind.jsonl.gz  carts.kind.jsonl.gz  config.jsonl.gz ..     one record a line: zcat FILE | head
//! DIR/backup.json                                                  written last: a backup without it is incomplete
//! DIR/incomplete.json                                              in its place, if data could not be read
//! ```
//!
//! A byte that is not valid text is written as the character U+EF00 plus the byte's value. The field `checksum` of
//! `backup.json` covers all its other fields, so whoever edits that file must remove the field.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use indicatif::HumanDuration;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tumen::__cli::shapes::MissingData;
use tumen::__cli::text::{self, TextError};
use tumen_actors::durable;
use tumen_actors::private_files;
use tumen_core::cluster::deploys::stored_names::NameRecord;

use super::create::{bar, now_ms};
use crate::commands::client::CliError;

/// The newest format. This version reads it and all older ones.
const FORMAT: u32 = 3;
/// Format of a backup that is not a consistent snapshot. It has no idempotency keys, and its messages have no ids.
const FORMAT_WITHOUT_CONSISTENT_SNAPSHOT: u32 = 2;
/// Format of such a backup without gaps and salvaged states, which all versions can restore.
const PLAIN_FORMAT: u32 = 1;
/// File name of the manifest of an incomplete backup. No script or older version mistakes it for a complete one.
pub(crate) const INCOMPLETE: &str = "incomplete.json";
/// File name of the manifest.
const MANIFEST: &str = "backup.json";
/// Approximate number of bytes of records that are compressed together.
pub(crate) const CHUNK_LEN: usize = 1 << 20;
/// Maximum length of a line in bytes: see `RECORDS_LEN_MAX` of the HTTP interface.
pub(crate) const LINE_LEN_MAX: u64 = 26 << 20;

/// The manifest of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// See [`FORMAT`].
    pub(crate) format: u32,
    /// The version of tumen that wrote the backup.
    pub(crate) tumen: String,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The cluster's random identity.
    pub(crate) id: String,
    /// The number of partitions.
    pub(crate) partitions: u32,
    /// The cluster's mode, which determines what the acknowledgement of a write guarantees.
    pub(crate) mode: String,
    /// The cluster's settings by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, String>,
    /// The names in the types of the cluster's programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) names: Option<NameRecord>,
    /// `true` if all records show the same moment. Otherwise each shows some moment between the start and the end.
    #[serde(default)]
    pub(crate) is_one_moment: bool,
    /// Start of the backup, in milliseconds since 1970.
    pub(crate) begun_at_ms: u64,
    /// End of the backup, in milliseconds since 1970.
    pub(crate) ended_at_ms: u64,
    /// Kinds and subjects excluded with `--without`.
    pub(crate) without: Vec<String>,
    /// The files of records.
    pub(crate) files: Vec<FileInfo>,
    /// The data that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<MissingData>,
    /// Kinds that the program no longer registers. The cluster keeps their data, but the backup doesn't contain it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unregistered: Vec<String>,
    /// `true` if it has only rows that the cluster has lost, so that the cluster's messages stay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keeps_messages: bool,
    /// No longer written. See [`has_older_effect_ids`](crate::migrations::has_older_effect_ids).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_nodes_before_0_1_13: bool,
}

impl Manifest {
    /// The name by which a second attempt recognises its restore.
    pub(crate) fn name(&self) -> String {
        format!("{}@{}", self.id, self.begun_at_ms)
    }

    /// Time since the backup began.
    pub(crate) fn age(&self) -> Duration {
        Duration::from_millis(now_ms().saturating_sub(self.begun_at_ms))
    }

    /// Its origin, for people.
    pub(crate) fn description(&self) -> String {
        let moment = if self.is_one_moment { "a consistent snapshot" } else { "NOT a consistent snapshot" };
        let cluster = match &*self.cluster {
            "" => String::new(),
            name => format!(" of the cluster {name} ({})", self.id),
        };
        format!("the backup{cluster} is {} old, and is {moment}", HumanDuration(self.age()))
    }

    /// Sets the version of tumen, and the oldest format that can describe the backup.
    pub(crate) fn with_versions(self) -> Self {
        let is_plain = self.missing.is_empty() && !self.files.iter().any(|file| file.is_state);
        let format = match (self.is_one_moment, is_plain) {
            (true, _) => FORMAT,
            (false, true) => PLAIN_FORMAT,
            (false, false) => FORMAT_WITHOUT_CONSISTENT_SNAPSHOT,
        };
        Self { format, tumen: env!("CARGO_PKG_VERSION").to_owned(), ..self }
    }
}

/// The contents of the manifest's file.
#[derive(Serialize)]
struct Sealed<'a> {
    #[serde(flatten)]
    manifest: &'a Manifest,
    checksum: String,
}

/// Returns the SHA-256 of a manifest's other fields. Their order and the spaces between them don't count.
fn checksum_of(mut fields: serde_json::Value) -> String {
    fields.sort_all_objects();
    HEXLOWER.encode(&Sha256::digest(fields.to_string()))
}

/// Returns whether the fields of a manifest's file are as they were written.
fn is_intact(mut fields: serde_json::Value) -> bool {
    let Some(named) = fields.as_object_mut() else { return false };
    if let Some(checksum) = named.remove("checksum") {
        return checksum == checksum_of(fields);
    }

    // Users remove the checksum when they edit the file, and add fields. But no field may be a checksum with a damaged name.
    !named.iter().any(|(name, value)| {
        let mut others = named.clone();
        others.remove(name);
        *value == checksum_of(others.into())
    })
}

/// One file of records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileInfo {
    /// Its name in the directory.
    pub(crate) name: String,
    /// The kind of worker whose state the file holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<String>,
    /// The subject of a file without worker state: `config`, `meta`, `children`, `keys` or `names`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    /// `true` if the file has no lines, but the salvaged state of one partition's worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_state: bool,
    /// Number of records, one per line.
    pub(crate) records: u64,
    /// Its size in bytes.
    pub(crate) bytes: u64,
    /// Its SHA-256, in hexadecimal digits.
    pub(crate) sha256: String,
}

impl FileInfo {
    /// The content of the file, for display and for `--without`.
    pub(crate) fn about(&self) -> &str {
        self.kind.as_deref().or(self.subject.as_deref()).unwrap_or(&self.name)
    }
}

/// Turns an I/O error into a failure that names this file.
pub(crate) fn file_error(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |reason| CliError::File { path: path.to_owned(), reason: reason.to_string() }
}

/// restic writes these without slashes, as in `s3:bucket/nightly`.
const RESTIC_SCHEMES: [&str; 8] = ["azure", "b2", "gs", "rclone", "rest", "s3", "sftp", "swift"];

/// A URL would be taken for a local folder with a colon in its name.
fn reject_url(dir: &Path) -> Result<(), CliError> {
    let text = dir.to_string_lossy();
    let is_scheme = |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let is_url = text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
        || text.split_once(':').is_some_and(|(scheme, _)| RESTIC_SCHEMES.contains(&scheme));
    if !is_url {
        return Ok(());
    }
    let reason = "this is a URL, and tumen reads and writes only local directories; nothing was done. Let restic or rclone \
        carry the directory, as the nightly job in `deploy` does";
    Err(CliError::File { path: dir.to_owned(), reason: reason.into() })
}

/// A backup that is being written.
#[derive(Debug)]
pub(crate) struct NewArchive {
    dir: PathBuf,
    created_dir: bool,
    written: Mutex<Vec<PathBuf>>,
}

impl NewArchive {
    /// Creates the directory for a new backup.
    ///
    /// # Errors
    /// The directory cannot be created, or it is not empty.
    pub(crate) fn new(dir: &Path) -> Result<Self, CliError> {
        reject_url(dir)?;
        let created_dir = !dir.exists();
        // The umask decides, because another user's program may upload the backup.
        private_files::create_dir_all(dir).map_err(file_error(dir))?;
        if fs::read_dir(dir).map_err(file_error(dir))?.next().is_some() {
            let reason = if dir.join(MANIFEST).exists() || dir.join(INCOMPLETE).exists() {
                "the directory already contains a backup; choose another one"
            } else {
                "the directory is not empty; choose another one, or remove the files of an interrupted backup"
            };
            return Err(CliError::File { path: dir.to_owned(), reason: reason.into() });
        }
        Ok(Self { dir: dir.to_owned(), created_dir, written: Mutex::default() })
    }

    fn create(&self, name: &str) -> Result<(PathBuf, File), CliError> {
        let path = self.dir.join(name);
        let file = private_files::create_new(&path).map_err(file_error(&path))?;
        self.written.lock().push(path.clone());
        Ok((path, file))
    }

    /// Creates a file of records.
    pub(crate) fn file(&self, name: &str) -> Result<NewFile, CliError> {
        let (path, file) = self.create(name)?;
        let state = NewFileState { file, hash: Sha256::new(), records: 0, bytes: 0 };
        Ok(NewFile { path, state: Mutex::new(state) })
    }

    /// Writes the manifest, which completes the backup.
    pub(crate) fn complete(&self, manifest: &Manifest) -> Result<(), CliError> {
        let checksum = checksum_of(serde_json::to_value(manifest).map_err(io::Error::from)?);
        let path = self.dir.join(if manifest.missing.is_empty() { MANIFEST } else { INCOMPLETE });

        // The names of the other files come first, so that no manifest lists a file that a power cut has taken.
        durable::sync(&self.dir).map_err(file_error(&self.dir))?;
        durable::write(&path, 0o600, |to| {
            serde_json::to_writer_pretty(&mut *to, &Sealed { manifest, checksum })?;
            to.write_all(b"\n")
        })
        .map_err(file_error(&path))
    }

    /// Removes the files written so far.
    pub(super) fn clear(&self) {
        // A file that cannot be removed does no harm: a restore rejects a directory without a manifest.
        for path in self.written.lock().drain(..) {
            drop(fs::remove_file(path));
        }
    }

    /// The same after a failed backup, together with a directory that the backup has created.
    pub(crate) fn remove(&self) {
        self.clear();
        if self.created_dir {
            drop(fs::remove_dir(&self.dir));
        }
    }
}

/// A file of records that several threads write.
#[derive(Debug)]
pub(crate) struct NewFile {
    path: PathBuf,
    state: Mutex<NewFileState>,
}

#[derive(Debug)]
struct NewFileState {
    file: File,
    hash: Sha256,
    records: u64,
    bytes: u64,
}

impl NewFile {
    /// Appends whole lines. The calling thread compresses them into a separate gzip member.
    pub(crate) fn append(&self, lines: &[u8], records: u64) -> Result<(), CliError> {
        let mut packed = GzEncoder::new(Vec::with_capacity(lines.len() / 4), Compression::fast());
        let packed =
            packed.write_all(lines).and_then(|()| packed.finish()).map_err(file_error(&self.path))?;
        let mut state = self.state.lock();
        state.file.write_all(&packed).map_err(file_error(&self.path))?;
        state.hash.update(&packed);
        state.records += records;
        state.bytes += packed.len() as u64;
        Ok(())
    }

    /// Creates a file without a name beside this one, for records that have to wait for their turn.
    pub(crate) fn spool(&self, number: u32) -> Result<Self, CliError> {
        let path = self.path.with_added_extension(format!("{number}.partial"));
        let file = private_files::create_new(&path).map_err(file_error(&path))?;
        fs::remove_file(&path).map_err(file_error(&path))?;
        let state = NewFileState { file, hash: Sha256::new(), records: 0, bytes: 0 };
        Ok(Self { path, state: Mutex::new(state) })
    }

    /// Appends all that such a file has.
    pub(crate) fn append_spool(&self, spool: Self) -> Result<(), CliError> {
        let NewFileState { mut file, records, bytes, .. } = spool.state.into_inner();
        let mut state = self.state.lock();
        let mut buffer = vec![0; CHUNK_LEN.min(bytes as usize)];
        file.rewind().map_err(file_error(&self.path))?;
        while let len @ 1.. = file.read(&mut buffer).map_err(file_error(&self.path))? {
            state.file.write_all(&buffer[..len]).map_err(file_error(&self.path))?;
            state.hash.update(&buffer[..len]);
        }
        state.records += records;
        state.bytes += bytes;
        Ok(())
    }

    /// Completes the file.
    pub(crate) fn finish(self) -> Result<FileInfo, CliError> {
        // Other tools reject a file without any gzip member.
        if self.state.lock().bytes == 0 {
            self.append(b"", 0)?;
        }
        let NewFileState { file, hash, records, bytes } = self.state.into_inner();
        file.sync_all().map_err(file_error(&self.path))?;
        let name = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(FileInfo {
            name,
            records,
            bytes,
            sha256: HEXLOWER.encode(&hash.finalize()),
            ..FileInfo::default()
        })
    }
}

/// A backup that was written to its end.
#[derive(Debug)]
pub(crate) struct Archive {
    pub(crate) dir: PathBuf,
    pub(crate) manifest: Manifest,
}

impl Archive {
    /// Opens the backup in this directory.
    ///
    /// # Errors
    /// The directory holds no complete backup, or one of a newer format.
    pub(crate) fn open(dir: &Path) -> Result<Self, CliError> {
        reject_url(dir)?;
        let path = dir.join(if dir.join(INCOMPLETE).exists() { INCOMPLETE } else { MANIFEST });
        let invalid = |reason: String| CliError::File { path: path.clone(), reason };
        let text = text::read_file(&path).map_err(|reason| match reason {
            TextError::Unreadable(reason) if reason.kind() == io::ErrorKind::NotFound => {
                invalid("this file does not exist, so the directory contains no complete backup".into())
            }
            TextError::Unreadable(reason) => invalid(reason.to_string()),
            reason => invalid(format!("this file does not describe a backup: it {reason}")),
        })?;

        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let unreadable =
            |reason: serde_json::Error| invalid(format!("this file does not describe a backup: {reason}"));
        let Format { format } = serde_json::from_str(&text).map_err(unreadable)?;
        if format > FORMAT {
            return Err(invalid(format!(
                "the backup has format {format}, but this version of tumen reads formats up to {FORMAT}; use a newer version"
            )));
        }

        let manifest: Manifest = serde_json::from_str(&text).map_err(unreadable)?;
        for FileInfo { name, .. } in &manifest.files {
            if Path::new(name).file_name().is_none_or(|last| last != name.as_str()) {
                return Err(invalid(format!("{name:?} is not the name of a file in this directory")));
            }
        }
        if !is_intact(serde_json::from_str(&text).map_err(unreadable)?) {
            let reason = "this file is damaged; nothing was changed. Use another copy of the backup. If you have edited the file, \
                remove its field \"checksum\"";
            return Err(invalid(reason.into()));
        }
        Ok(Self { dir: dir.to_owned(), manifest })
    }

    /// Checks that the manifest lists each file of records under its own kind or subject. That finds the worst damage in a
    /// manifest without a checksum.
    pub(super) fn check_listed(&self) -> Result<(), CliError> {
        for entry in fs::read_dir(&self.dir).map_err(file_error(&self.dir))? {
            let name = entry.map_err(file_error(&self.dir))?.file_name().to_string_lossy().into_owned();
            let Some(about) = name.strip_suffix(".kind.jsonl.gz").or(name.strip_suffix(".jsonl.gz")) else {
                continue;
            };
            if !self.manifest.files.iter().any(|file| file.name == name && file.about() == about) {
                let reason =
                    format!("this file is damaged, or {name} belongs to another backup: it is not listed");
                return Err(CliError::File { path: self.dir.join(MANIFEST), reason });
            }
        }
        Ok(())
    }

    /// Compares the checksums of all files.
    pub(crate) fn check_all(&self) -> Result<(), CliError> {
        let files = &self.manifest.files;
        let checking =
            bar(files.iter().map(|file| file.bytes).sum(), "checksums {bar:30} {bytes}/{total_bytes}");
        files.iter().try_for_each(|file| self.check(file, |len| checking.inc(len)))?;
        checking.finish_and_clear();
        Ok(())
    }

    /// Passes on each line of a file.
    pub(crate) fn each_line(
        &self,
        info: &FileInfo,
        mut visit: impl FnMut(&[u8]) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut records = self.records(info, CHUNK_LEN)?;
        while let Some((lines, _)) = records.next()? {
            lines.split_inclusive(|byte| *byte == b'\n').try_for_each(&mut visit)?;
        }
        Ok(())
    }

    /// Compares a file's checksum. Calls `read` with the length of each piece that was read.
    fn check(&self, info: &FileInfo, read: impl Fn(u64)) -> Result<(), CliError> {
        let path = self.dir.join(&info.name);
        let mut file = File::open(&path).map_err(file_error(&path))?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; CHUNK_LEN];
        loop {
            match file.read(&mut buffer).map_err(file_error(&path))? {
                0 => break,
                len => {
                    hash.update(&buffer[..len]);
                    read(len as u64);
                }
            }
        }
        if HEXLOWER.encode(&hash.finalize()) == info.sha256 {
            return Ok(());
        }
        let reason =
            "the file is damaged: its SHA-256 differs from the one in backup.json; nothing was changed";
        Err(CliError::File { path, reason: reason.into() })
    }

    /// Reads a file's records in pieces of about `piece_len` bytes.
    pub(crate) fn records(
        &self,
        info: &FileInfo,
        piece_len: usize,
    ) -> Result<Records<impl BufRead + Send + use<>>, CliError> {
        let path = self.dir.join(&info.name);
        let file = File::open(&path).map_err(file_error(&path))?;
        Ok(Records {
            lines: BufReader::new(MultiGzDecoder::new(BufReader::new(file))),
            path,
            piece_len,
            is_state: info.is_state,
        })
    }
}

/// The records of one file in order.
#[derive(Debug)]
pub(crate) struct Records<R> {
    path: PathBuf,
    lines: R,
    piece_len: usize,
    is_state: bool,
}

impl<R: BufRead> Records<R> {
    /// Returns the next lines and their number, or `None` at the end of the file. A state is one piece.
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, CliError> {
        let mut chunk = Vec::new();
        let mut records = 0;
        if self.is_state {
            let len = self.lines.read_to_end(&mut chunk).map_err(file_error(&self.path))?;
            return Ok((len > 0).then_some((chunk, 1)));
        }
        while chunk.len() < self.piece_len
            && next_line(&mut self.lines, &mut chunk).map_err(file_error(&self.path))?
        {
            records += 1;
        }
        Ok((records > 0).then_some((chunk, records)))
    }
}

/// Appends the next line with its line end. Returns `false` at the end of the input.
pub(crate) fn next_line(from: &mut impl BufRead, into: &mut Vec<u8>) -> io::Result<bool> {
    let len = from.by_ref().take(LINE_LEN_MAX).read_until(b'\n', into)?;
    if len > 0 && into.last() != Some(&b'\n') {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a record is truncated or too long"));
    }
    Ok(len > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_a_changed_byte_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("a/b");
        let new = NewArchive::new(&dir).unwrap();
        let file = new.file("x.jsonl.gz").unwrap();
        let long = format!("\"{}\"\n", "x".repeat(CHUNK_LEN));
        file.append(b"1\n2\n", 2).unwrap();
        file.append(long.as_bytes(), 1).unwrap();
        let files = vec![file.finish().unwrap(), new.file("empty.jsonl.gz").unwrap().finish().unwrap()];
        assert!(Archive::open(&dir).unwrap_err().to_string().contains("no complete backup"));
        new.complete(&Manifest { format: FORMAT, files, ..Manifest::default() }).unwrap();
        let archive = Archive::open(&dir).unwrap();
        let [info, empty] = &archive.manifest.files[..] else { panic!() };
        archive.check(info, |_| {}).unwrap();
        let mut records = archive.records(info, CHUNK_LEN).unwrap();
        assert_eq!(records.next().unwrap(), Some((format!("1\n2\n{long}").into_bytes(), 3)));
        assert_eq!(
            (records.next().unwrap(), archive.records(empty, CHUNK_LEN).unwrap().next().unwrap()),
            (None, None)
        );

        let path = dir.join(&info.name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[20] ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(archive.check(info, |_| {}).unwrap_err().to_string().contains("damaged"));
        assert!(NewArchive::new(&dir).unwrap_err().to_string().contains("already contains a backup"));
    }

    #[test]
    fn a_backup_that_failed_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("new");
        let new = NewArchive::new(&inner).unwrap();
        new.file("x.jsonl.gz").unwrap().append(b"1\n", 1).unwrap();
        new.remove();
        assert!(!inner.exists());
    }

    #[test]
    fn a_manifest_may_have_a_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        let json = serde_json::to_string(&Manifest { format: FORMAT, ..Manifest::default() }).unwrap();
        let marked = format!("\u{feff}{json}\r\n");
        let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [marked.into_bytes(), utf_16] {
            fs::write(dir.path().join(MANIFEST), bytes).unwrap();
            assert_eq!(Archive::open(dir.path()).unwrap().manifest.format, FORMAT);
        }
    }

    #[test]
    fn no_changed_bit_of_a_manifest_goes_unnoticed() {
        let dir = tempfile::tempdir().unwrap();
        let new = NewArchive::new(dir.path()).unwrap();
        let file =
            FileInfo { kind: Some("kv".into()), ..new.file("kv.kind.jsonl.gz").unwrap().finish().unwrap() };
        let manifest =
            Manifest { files: vec![file], is_one_moment: true, ..Manifest::default() }.with_versions();
        new.complete(&manifest).unwrap();
        assert_eq!(Archive::open(dir.path()).unwrap().manifest, manifest);

        let path = dir.path().join(MANIFEST);
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.trim_ascii_end().len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            fs::write(&path, &damaged).unwrap();
            assert!(Archive::open(dir.path()).is_err(), "{}", String::from_utf8_lossy(&damaged));
        }
    }

    #[test]
    fn a_manifest_without_a_checksum_may_have_further_fields() {
        let dir = tempfile::tempdir().unwrap();
        let mut fields = serde_json::to_value(Manifest::default()).unwrap();
        fields["uploaded_by"] = "the nightly job".into();
        fs::write(dir.path().join(MANIFEST), fields.to_string()).unwrap();
        assert_eq!(Archive::open(dir.path()).unwrap().manifest, Manifest::default());
    }

    #[test]
    fn a_manifest_without_a_checksum_must_list_each_file_under_its_kind() {
        let dir = tempfile::tempdir().unwrap();
        let file = NewArchive::new(dir.path()).unwrap().file("kv.kind.jsonl.gz").unwrap().finish().unwrap();
        for (kinds, is_intact) in [(&["kv"][..], true), (&["kw"], false), (&[], false)] {
            let files =
                kinds.iter().map(|kind| FileInfo { kind: Some((*kind).into()), ..file.clone() }).collect();
            let json = serde_json::to_string(&Manifest { files, ..Manifest::default() }).unwrap();
            fs::write(dir.path().join(MANIFEST), json).unwrap();
            assert_eq!(Archive::open(dir.path()).unwrap().check_listed().is_ok(), is_intact, "{kinds:?}");
        }
    }

    #[test]
    fn newer_formats_and_files_elsewhere_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let open_error = |json: &str| {
            fs::write(dir.path().join(MANIFEST), json).unwrap();
            Archive::open(dir.path()).unwrap_err().to_string()
        };
        assert!(open_error(r#"{"format":99,"files":7}"#).contains("format 99"));
        assert!(open_error("{}").contains("does not describe a backup"));
        let manifest = Manifest {
            files: vec![FileInfo { name: "../x".into(), ..FileInfo::default() }],
            ..Manifest::default()
        };
        assert!(open_error(&serde_json::to_string(&manifest).unwrap()).contains("../x"));
    }
}
