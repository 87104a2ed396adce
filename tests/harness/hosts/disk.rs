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
        let data = node.data_dir();
        let [source, library, flag] = ["c", "so", "hangs"].map(|extension| data.with_extension(extension));
        fs::write(&source, include_str!("hanging_fsync.c")).unwrap();
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        assert!(built.unwrap().success(), "cc cannot build {}", source.display());
        for (name, path) in [("LD_PRELOAD", &library), ("FSYNC_HANGS_WHILE", &flag)] {
            node.envs.push((name.to_owned(), path.to_str().unwrap().to_owned()));
        }
        Self { data, flag }
    }

    /// Lets each fsync wait until [`Self::resume`].
    pub fn hang(&self) {
        fs::write(&self.flag, "").unwrap();
    }

    /// Ends the hang.
    pub fn resume(&self) {
        fs::remove_file(&self.flag).unwrap();
    }

    /// Removes the journal of a killed node, as a power cut does. The one transaction whose fsync hung stays.
    pub fn lose_power(&self) {
        let files = fs::read_dir(&self.data).unwrap().map(|file| file.unwrap().path());
        let journal: Vec<PathBuf> =
            files.filter(|file| file.extension().is_some_and(|it| it == "log")).collect();
        assert!(!journal.is_empty(), "{} has no journal", self.data.display());
        journal.iter().for_each(|file| fs::remove_file(file).unwrap());
    }
}
