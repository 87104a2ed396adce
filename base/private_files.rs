//! Files and directories that only this program's user can read, because applications may store confidential data.
//!
//! Existing files and directories keep their mode unless they are replaced, because a backup program may rely on it;
//! [`is_open_to_others`] finds such files, for a warning. On systems without file modes the system's defaults apply.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Creates a directory and its missing parents, each with mode 0700, and waits until the disk has their names.
///
/// # Errors
/// The operating system's error.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    crate::durable::create_dir_all(path, 0o700)
}

/// Opens a file for writing, and truncates it. A new file gets mode 0600.
///
/// # Errors
/// The operating system's error.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

/// Creates a file for reading and writing, with mode 0600.
///
/// # Errors
/// The file exists, or another error of the operating system.
pub fn create_new(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

/// Creates or replaces a file as a whole, with mode 0600, and waits until the disk has it.
///
/// # Errors
/// As [`durable::write`](crate::durable::write).
pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    crate::durable::write(path, 0o600, |file| file.write_all(contents))
}

/// Returns true if every user of this machine can read the file: its own mode and those of the directories above it allow
/// it.
pub fn is_open_to_others(file: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    let allows = |path: &Path, bit| path.metadata().is_ok_and(|found| found.permissions().mode() & bit != 0);
    let Ok(file) = file.canonicalize() else { return false };
    allows(&file, 0o004) && file.ancestors().skip(1).all(|directory| allows(directory, 0o001))
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn new_files_are_for_their_user_and_others_keep_their_mode() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        let inner = dir.path().join("a/b");
        let file = dir.path().join("a/b/file");
        create_dir_all(&inner).unwrap();
        drop(create(&file).unwrap());
        assert_eq!([mode(&dir.path().join("a")), mode(&inner), mode(&file)], [0o700, 0o700, 0o600]);

        set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        set_permissions(&inner, Permissions::from_mode(0o755)).unwrap();
        create_dir_all(&inner).unwrap();
        drop(create(&file).unwrap());
        assert_eq!([mode(&inner), mode(&file)], [0o755, 0o644]);
        assert!(!is_open_to_others(&file), "a directory above it lets nobody in");
        assert!(!is_open_to_others(&inner.join("missing")));
    }
}
