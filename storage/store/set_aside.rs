//! Quarantine: data that a node stopped using although it had no durable replacement. Only an operator removes it.
//!
//! ```text
//!  DIR/set-aside/<kind>-<Unix time in ms>/   files as in a data directory, and why.txt
//! ```
//!
//! Files that never change are hard links, so they take additional space only once the node has removed its own name
//! for them.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tumen_base::durable::sync;
use tumen_base::private_files;
use tumen_core::sorting::SharedSort;

/// Name of the directory in a data directory.
pub const DIR_NAME: &str = "set-aside";
/// It is written last, so a directory that has it is complete.
pub const WHY_FILE: &str = "why.txt";

/// One quarantined directory or file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantineEntry {
    /// Its name, which is unique on this node.
    pub name: String,
    /// Its absolute path.
    pub path: PathBuf,
    /// Length of all its files in bytes.
    pub len: u64,
    /// The reason, if one was recorded.
    pub why: Option<String>,
}

/// Creates a directory, which `fill` provides with files, and returns its path once the disk has it. `fill` must leave the
/// originals in place, because the directory is removed after an error.
pub fn create(
    data_dir: &Path,
    kind: &str,
    reason: &str,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    let parent = data_dir.join(DIR_NAME);
    private_files::create_dir_all(&parent)?;
    let mut millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let dir = loop {
        let dir = parent.join(format!("{kind}-{millis}"));
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => millis += 1,
            created => break created.map(|()| dir)?,
        }
    };
    let filled = fill(&dir).and_then(|()| {
        let note = dir.join(WHY_FILE);
        writeln!(private_files::create(&note)?, "{reason}")?;
        [&note, &dir, &parent, data_dir].into_iter().try_for_each(sync)
    });
    filled.inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
    Ok(dir)
}

/// Quarantines the file with a node's votes, and returns its new directory.
pub fn move_votes(file: &Path, reason: &str) -> io::Result<PathBuf> {
    let data_dir = file.parent().unwrap_or(Path::new("."));
    let dir = create(data_dir, "votes", reason, |dir| link(file, &dir.join(super::FILE_NAME)))?;
    // The old name goes only once the disk has the new one (K1).
    fs::remove_file(file)?;
    sync(data_dir).map(|()| dir)
}

/// Gives a file a second name, or copies it if the file system has no links.
pub fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| copy(from, to))
}

/// Copies a file, and waits until the disk has the contents.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to).and_then(|_| sync(to))
}

/// The paths in a directory, sorted. A missing directory has none.
pub fn paths_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.shared_sort_by(Ord::cmp);
    Ok(paths)
}

/// Lists what is quarantined in a data directory. Blocks while the disk works.
///
/// # Errors
/// The operating system's error.
pub fn list(data_dir: &Path) -> io::Result<Vec<QuarantineEntry>> {
    let entry = |path: PathBuf| QuarantineEntry {
        name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        len: len_of(&path),
        why: fs::read_to_string(path.join(WHY_FILE)).ok().map(|reason| reason.trim().to_owned()),
        path,
    };
    Ok(paths(&std::path::absolute(data_dir)?)?.into_iter().map(entry).collect())
}

/// Removes an entry for good. `false`: there is none of this name. Blocks while the disk works.
///
/// # Errors
/// The operating system's error. A part of the entry may be removed.
pub fn remove(data_dir: &Path, name: &str) -> io::Result<bool> {
    // The name is compared and never joined, so it cannot lead to any other file.
    let is_named = |path: &PathBuf| path.file_name().is_some_and(|found| found == name);
    let Some(path) = paths(data_dir)?.into_iter().find(is_named) else { return Ok(false) };
    let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
    removed.map(|()| true)
}

fn paths(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = paths_in(data_dir)?;
    // Older versions renamed files in their place.
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_ours = ["tumen.", "copies.", "tables."].iter().any(|prefix| name.starts_with(prefix));
        is_ours && name.ends_with(".damaged") || name.starts_with("tumen.older-")
    });
    paths.extend(paths_in(&data_dir.join(DIR_NAME))?);
    Ok(paths)
}

/// A file that is removed concurrently counts as empty.
fn len_of(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => paths_in(path).iter().flatten().map(|path| len_of(path)).sum(),
        Ok(found) => found.len(),
        Err(_) => 0,
    }
}
