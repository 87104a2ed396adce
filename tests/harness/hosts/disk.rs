//! A node's disk that can hang and lose power, without any help from the node's program.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::Node;

/// The disk of one node.
pub struct Disk {
    data: PathBuf,
    /// Each fsync of the node waits while this file exists.
    flag: PathBuf,
}

impl Disk {
    /// Replaces `fsync` in the node's further runs.
    pub fn attach(node: &mut Node) -> Self {
        let (disk, variables) = Self::for_directory(node.data_dir());
        node.envs.extend(variables);
        disk
    }

    /// Also returns the variables with which a node has to start.
    pub fn for_directory(data: PathBuf) -> (Self, [(String, String); 2]) {
        let [source, library, flag] = ["c", "so", "hangs"].map(|extension| data.with_extension(extension));
        fs::write(&source, include_str!("hanging_fsync.c")).unwrap();
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        assert!(built.unwrap().success(), "cc cannot build {}", source.display());
        let variables = [("LD_PRELOAD", &library), ("FSYNC_HANGS_WHILE", &flag)];
        let variables = variables.map(|(name, path)| (name.to_owned(), path.to_str().unwrap().to_owned()));
        (Self { data, flag }, variables)
    }

    /// Lets each fsync wait until [`Self::resume`].
    pub fn hang(&self) {
        fs::write(&self.flag, "").unwrap();
    }

    /// Ends the hang.
    pub fn resume(&self) {
        fs::remove_file(&self.flag).unwrap();
    }

    /// Notes what the files contain, just after [`Self::hang`]. No later write can reach a disk that hangs.
    pub fn note_content(&self) {
        let content = self.data.with_extension("content");
        fs::create_dir(&content).unwrap();
        for file in fs::read_dir(&self.data).unwrap().map(Result::unwrap) {
            // The node may have removed the file in the meantime.
            let copied = fs::copy(file.path(), content.join(file.file_name()));
            assert!(copied.is_ok() || !file.path().exists(), "{copied:?}");
        }
    }

    /// Leaves a killed node only the noted content. All hosts of the test have a new boot id from now on.
    pub fn lose_power(&self) {
        fs::remove_dir_all(&self.data).unwrap();
        fs::rename(self.data.with_extension("content"), &self.data).unwrap();
        let random = "/proc/sys/kernel/random";
        let id = self.data.with_extension("boot");
        super::run(None, &format!("cat {random}/uuid > {id:?}; mount --bind {id:?} {random}/boot_id"));
    }
}
