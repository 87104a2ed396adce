//! The files of a simulated disk, each as the operating system shows it and as the last fsync left it.

use std::collections::BTreeMap;
use std::io;

/// Number of bytes that a power cut keeps or loses together.
const SECTOR_LEN: usize = 512;

#[derive(Debug, Default)]
pub(in crate::store) struct Files {
    inodes: BTreeMap<u64, Contents>,
    last_inode: u64,
    names: BTreeMap<String, u64>,
    synced_names: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
pub(in crate::store) struct Contents {
    pub(in crate::store) written: Vec<u8>,
    synced: Vec<u8>,
    /// Number of bytes at the start that are the same in both.
    unchanged: usize,
}

impl Files {
    pub(in crate::store) fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    /// Creates or empties a file, and returns its inode.
    pub(super) fn create(&mut self, name: &str) -> u64 {
        self.last_inode += 1;
        let inode = *self.names.entry(name.to_owned()).or_insert(self.last_inode);
        let contents = self.inode(inode);
        contents.written = Vec::new();
        contents.unchanged = 0;
        inode
    }

    pub(in crate::store) fn contents(&mut self, name: &str) -> io::Result<&mut Contents> {
        let inode = *self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.inode(inode))
    }

    pub(super) fn inode(&mut self, inode: u64) -> &mut Contents {
        self.inodes.entry(inode).or_default()
    }

    pub(in crate::store) fn remove(&mut self, name: &str) -> io::Result<()> {
        let inode = self.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
        if !self.synced_names.values().any(|synced| *synced == inode) {
            self.inodes.remove(&inode);
        }
        Ok(())
    }

    pub(in crate::store) fn sync_names(&mut self) {
        self.synced_names.clone_from(&self.names);
        self.inodes.retain(|inode, _| self.names.values().any(|named| named == inode));
    }

    /// Takes back each change of a name, a length or a sector that no fsync has covered, unless `survives` returns true.
    pub(super) fn cut_power(&mut self, mut survives: impl FnMut() -> bool) {
        let present = std::mem::take(&mut self.names);
        let mut names = self.synced_names.clone();
        names.retain(|name, _| present.contains_key(name) || !survives());
        names.extend(present.into_iter().filter(|_| survives()));
        self.names = names;
        self.sync_names();
        for file in self.inodes.values_mut() {
            let mut kept = file.synced.clone();
            if survives() {
                kept.resize(file.written.len(), 0);
            }
            for (sector, written) in kept.chunks_mut(SECTOR_LEN).zip(file.written.chunks(SECTOR_LEN)) {
                let len = sector.len().min(written.len());
                if sector[..len] != written[..len] && survives() {
                    sector[..len].copy_from_slice(&written[..len]);
                }
            }
            *file = Contents { unchanged: kept.len(), written: kept.clone(), synced: kept };
        }
    }
}

impl Contents {
    pub(super) fn write_at(&mut self, bytes: &[u8], at: usize) {
        self.unchanged = self.unchanged.min(at);
        if self.written.len() < at {
            self.written.resize(at, 0);
        }
        let (replacing, appended) = bytes.split_at(bytes.len().min(self.written.len() - at));
        self.written[at..at + replacing.len()].copy_from_slice(replacing);
        self.written.extend_from_slice(appended);
    }

    pub(in crate::store) fn sync(&mut self) {
        self.synced.truncate(self.unchanged);
        self.synced.extend_from_slice(&self.written[self.unchanged..]);
        self.unchanged = self.written.len();
    }
}
