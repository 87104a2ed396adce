//! The place of a node's durable data, and the operations on its plain files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use tumen_base::{durable, platform, private_files};

use super::SimulatedDisk;
use super::simulated::SimulatedFile;

/// Number of bytes that are written again at a time.
const REWRITE_LEN: usize = 1 << 20;

/// A node's data directory.
#[derive(Clone, Debug)]
pub enum DataDir {
    /// A directory of the operating system.
    Real(PathBuf),
    /// The disk of a simulated node.
    Simulated(SimulatedDisk),
}

/// A file that is open for writing.
#[derive(Debug)]
pub enum DataFile {
    /// A file of the operating system.
    Real(File),
    /// A file on a simulated disk.
    Simulated(SimulatedFile),
}

impl DataDir {
    /// Path of a file, for people.
    pub fn path_of(&self, name: &str) -> PathBuf {
        match self {
            Self::Real(dir) => dir.join(name),
            Self::Simulated(_) => name.into(),
        }
    }

    /// Id of the machine's boot, if the system provides one. During one boot, files keep even what no fsync has covered.
    pub fn machine_boot(&self) -> Option<String> {
        match self {
            Self::Real(_) => platform::machine_boot(),
            Self::Simulated(disk) => Some(disk.machine_boot().to_string()),
        }
    }

    /// Names of all files.
    pub fn names(&self) -> io::Result<Vec<String>> {
        match self {
            Self::Real(dir) => fs::read_dir(dir)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
            Self::Simulated(disk) => disk.with_files(|files| Ok(files.names())),
        }
    }

    /// Creates a file, or empties it.
    pub fn create(&self, name: &str) -> io::Result<DataFile> {
        match self {
            Self::Real(dir) => private_files::create(&dir.join(name)).map(DataFile::Real),
            Self::Simulated(disk) => disk.create(name).map(DataFile::Simulated),
        }
    }

    /// Opens a file of this directory a second time, so that both get each error of an fsync.
    pub(crate) fn open_again(&self, name: &str, file: &DataFile) -> io::Result<DataFile> {
        match file {
            DataFile::Real(_) => File::options().write(true).open(self.path_of(name)).map(DataFile::Real),
            DataFile::Simulated(file) => Ok(DataFile::Simulated(file.clone())),
        }
    }

    /// Reads a whole file.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        match self {
            Self::Real(dir) => fs::read(dir.join(name)).map_err(|error| named(name, &error)),
            Self::Simulated(disk) => disk.with_files(|files| Ok(files.contents(name)?.written.clone())),
        }
    }

    /// Waits until the disk has the contents of a file, even after [an fsync has failed](super::failed_sync).
    pub fn rewrite(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Real(dir) => File::options()
                .read(true)
                .write(true)
                .open(dir.join(name))
                .and_then(|file| rewrite(&file))
                .map_err(|error| named(name, &error)),
            Self::Simulated(disk) => disk.with_files(|files| files.contents(name).map(|file| file.sync())),
        }
    }

    /// Waits until the disk has the names of all files.
    pub fn sync(&self) -> io::Result<()> {
        match self {
            Self::Real(dir) => durable::sync(dir),
            Self::Simulated(disk) => disk.with_files(|files| {
                files.sync_names();
                Ok(())
            }),
        }
    }

    /// Removes a file.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Real(dir) => fs::remove_file(dir.join(name)),
            Self::Simulated(disk) => disk.with_files(|files| files.remove(name)),
        }
    }
}

fn named(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

fn rewrite(file: &File) -> io::Result<()> {
    let len = file.metadata()?.len();
    let zeros = vec![0; REWRITE_LEN];
    for at in (0..len).step_by(REWRITE_LEN) {
        let mut bytes = vec![0; (len - at).min(REWRITE_LEN as u64) as usize];
        file.read_exact_at(&mut bytes, at)?;
        // A hole in the file stays one, because the disk may be full.
        if bytes != zeros {
            file.write_all_at(&bytes, at)?;
        }
    }
    file.sync_data()
}

impl DataFile {
    /// Writes all bytes at this offset, without an fsync.
    pub fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        match self {
            Self::Real(file) => file.write_all_at(bytes, at),
            Self::Simulated(file) => file.write_at(bytes, at),
        }
    }

    /// Waits until the disk has the contents, with `fdatasync`.
    pub fn sync(&self) -> io::Result<()> {
        match self {
            Self::Real(file) => file.sync_data(),
            Self::Simulated(file) => file.sync(),
        }
    }
}
