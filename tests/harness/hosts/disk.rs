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

    /// Tears the journal of a killed node after its last fsync, as a power cut does.
    pub fn lose_power(&self) {
        /// Length and first bytes of the stamp that follows each fsync.
        const STAMP: (usize, [u8; 4]) = (20, [0xfe, 0xff, 0xff, 0xff]);
        let files = fs::read_dir(&self.data).unwrap().map(|file| file.unwrap().path());
        let number = |file: &PathBuf| -> Option<u64> {
            file.file_name()?.to_str()?.strip_prefix("copies.")?.strip_suffix(".segment")?.parse().ok()
        };
        let last =
            files.filter(|file| number(file).is_some()).max_by_key(number).expect("the node has a segment");
        let mut bytes = fs::read(&last).unwrap();
        let stamp = bytes.windows(STAMP.1.len()).rposition(|here| here == STAMP.1).unwrap_or(0);
        bytes.truncate(stamp + STAMP.0);
        bytes.extend([0xa5; 512]);
        fs::write(last, bytes).unwrap();
    }
}
