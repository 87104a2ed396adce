//! Changes of files and directories that survive a power cut.
//!
//! An fsync of a file covers its contents, but not its name. A name is on disk only once its directory is synced, and that
//! holds for the name of a directory too.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

/// Creates a directory and its missing parents with this mode, and waits until the disk has their names.
///
/// # Errors
/// The operating system's error.
pub fn create_dir_all(path: &Path, mode: u32) -> io::Result<()> {
    create_and_sync(path, mode, sync)
}

fn create_and_sync(path: &Path, mode: u32, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let path = or_current(path);
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    // An empty directory may be just as new: an operator or an interrupted start has created it without an fsync.
    if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }

    let path = path.canonicalize()?;
    let device = path.metadata()?.dev();
    for parent in path.ancestors().skip(1) {
        // The names above a mount point belong to another file system.
        if parent.metadata()?.dev() != device {
            break;
        }
        match sync(parent) {
            // This program has created nothing in a directory that it can't even open or sync.
            Err(error) if is_out_of_reach(&error) => {}
            synced => synced?,
        }
    }
    Ok(())
}

fn is_out_of_reach(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::InvalidInput
            | ErrorKind::Unsupported
    )
}

/// Creates or replaces a file as a whole, and waits until the disk has its contents and its name. The file gets this mode,
/// without the bits of the umask.
///
/// A crash leaves the previous file intact, and may leave a file `NAME.RANDOM.partial`, which nothing reads.
///
/// # Errors
/// The error of `fill` or of the operating system. The file has either its previous contents or all of the new ones.
pub fn write(path: &Path, mode: u32, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let mut prefix = path.file_name().unwrap_or_default().to_owned();
    prefix.push(".");
    let partial = tempfile::Builder::new()
        .prefix(&prefix)
        .suffix(".partial")
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(parent_of(path))?;

    let mut writer = BufWriter::new(partial.as_file());
    fill(&mut writer)?;
    writer.into_inner()?.sync_all()?;

    partial.persist(path)?;
    sync_name(path)
}

/// Creates a file as a whole unless it exists, and waits until the disk has it. Of several processes, only one creates it.
///
/// # Errors
/// The operating system's error.
pub fn create_once(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    let mut partial =
        tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(parent_of(path))?;
    partial.write_all(contents)?;
    partial.as_file().sync_all()?;
    match partial.persist_noclobber(path) {
        Err(failure) if failure.error.kind() != ErrorKind::AlreadyExists => Err(failure.error),
        _ => sync_name(path),
    }
}

/// Renames a file whose contents are on disk, and waits until the disk has the new name.
///
/// # Errors
/// The operating system's error. The file may have either name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_name(to)
}

/// Waits until the disk has the name of a file.
///
/// # Errors
/// The operating system's error.
pub fn sync_name(file: &Path) -> io::Result<()> {
    sync(parent_of(file))
}

/// Waits until the disk has the contents of a file, or the names in a directory.
///
/// # Errors
/// The operating system's error.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn parent_of(file: &Path) -> &Path {
    or_current(file.parent().unwrap_or(file))
}

/// The parent of a bare file name is the empty path, which can't be opened.
fn or_current(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// Creates a directory, and returns the directories that were synced for it.
    fn synced_for(path: &Path) -> Vec<PathBuf> {
        let mut synced = Vec::new();
        let record = |dir: &Path| {
            synced.push(dir.to_owned());
            Ok(())
        };
        create_and_sync(path, 0o700, record).unwrap();
        synced
    }

    #[test]
    fn the_parent_of_every_new_directory_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let synced = synced_for(&root.join("a/b/data"));
        assert_eq!(synced[..3], [root.join("a/b"), root.join("a"), root]);
    }

    #[test]
    fn an_existing_directory_is_synced_until_it_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let data = root.join("data");
        fs::create_dir(&data).unwrap();
        assert_eq!(synced_for(&data)[0], root);

        fs::write(data.join("file"), "").unwrap();
        assert_eq!(synced_for(&data), [] as [PathBuf; 0]);
    }

    #[test]
    fn a_failed_fsync_is_an_error_but_a_foreign_parent_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        assert!(create_and_sync(&data, 0o700, |_| Err(io::Error::other("the disk failed"))).is_err());
        assert!(create_and_sync(&data, 0o700, |_| Err(ErrorKind::PermissionDenied.into())).is_ok());
    }

    #[test]
    fn a_file_is_replaced_as_a_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        write(&file, 0o600, |to| to.write_all(b"first")).unwrap();
        write(&file, 0o600, |to| to.write_all(b"second")).unwrap();

        let failed = write(&file, 0o600, |to| {
            to.write_all(&[0; 100_000])?;
            Err(ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(fs::read(&file).unwrap(), b"second");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_written_file_has_its_mode_without_the_umask() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |name: &str| dir.path().join(name).metadata().unwrap().mode() & 0o777;
        fs::write(dir.path().join("ordinary"), "").unwrap();
        write(&dir.path().join("shared"), 0o666, |_| Ok(())).unwrap();
        write(&dir.path().join("private"), 0o600, |_| Ok(())).unwrap();

        assert_eq!(mode("shared"), mode("ordinary"));
        assert_eq!(mode("private"), 0o600);
    }

    #[test]
    fn a_bare_file_name_is_in_the_current_directory() {
        assert!(sync_name(Path::new("export.json")).is_ok());
    }
}
