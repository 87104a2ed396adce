//! Remembers a failed fsync until the next start.
//!
//! After one, the kernel may keep the unwritten pages as if the disk had them: reads return them, and later fsyncs succeed.
//! So the next start writes the file again before it relies on it. The mark is an empty file. It needs no fsync itself,
//! because a restart of the machine drops those pages too.

use std::io;

use super::DataDir;

/// The mark of one file, or of the journal.
pub struct FailedSync<'a> {
    dir: &'a DataDir,
    name: String,
}

impl<'a> FailedSync<'a> {
    /// The mark for one file, or for the journal.
    pub fn of(dir: &'a DataDir, subject: &str) -> Self {
        Self { dir, name: format!("{subject}.sync-failed") }
    }

    /// Sets the mark, or logs that it can't.
    pub fn set(&self) {
        if let Err(error) = self.dir.create(&self.name) {
            tracing::error!(
                file = %self.dir.path_of(&self.name).display(), %error,
                "failed write cannot be recorded: restart the machine before you start this node again"
            );
        }
    }

    /// Returns whether the directory has the mark.
    pub fn is_set(&self) -> io::Result<bool> {
        Ok(self.dir.names()?.contains(&self.name))
    }

    /// Removes the mark.
    pub fn clear(&self) -> io::Result<()> {
        if self.is_set()? { self.dir.remove(&self.name) } else { Ok(()) }
    }
}
