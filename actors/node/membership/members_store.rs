//! The file in which a node records the other members of its cluster, even if it has no data directory.
//!
//! ```text
//!  snapshots, departures ─▶ follow ─▶ STATE_DIR/CLUSTER+NODE+ADDRESS.members ─▶ next start: the node dials these members,
//!                                                                              and waits for them before it founds
//! ```
//!
//! The file is outside `data_dir`, so it remains when that directory is emptied. It also records the path of `data_dir`, so that
//! a node notices if it is started with another one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use tumen_core::cluster::membership::bootstrap::members_file::{KnownMember, MembersFile};
use tumen_core::cluster::membership::gossip::{Liveness, View};
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterName, NodeBoot, NodeName};

use crate::cluster::membership::Members;
use crate::cluster::snapshots::Snapshots;
use crate::task;
use crate::{private_files, store};

/// The most bytes of the file that are read.
const LEN_MAX: u64 = 1 << 20;
const EXTENSION: &str = ".members";

/// The file that an earlier start of a node has left in the state directory.
#[derive(Clone, Debug)]
pub struct MembersRecord {
    /// The file's path.
    pub path: PathBuf,
    /// The file's contents.
    pub contents: MembersFile,
}

impl MembersRecord {
    /// Reads the record that the node has written while it had this address.
    pub fn read(dir: &Path, cluster: &ClusterName, node: &NodeName, address: &str) -> Option<Self> {
        Self::at(path(dir, cluster, node, address))
    }

    /// Reads the node's records for all addresses that it has had, sorted by path.
    pub fn read_all(dir: &Path, cluster: &ClusterName, node: &NodeName) -> Vec<Self> {
        let prefix = file_stem(cluster, node, "");
        let is_own = |name: &str| name.starts_with(&prefix) && name.ends_with(EXTENSION);
        let mut paths = BTreeSet::new();
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(is_own) {
                paths.insert(entry.path());
            }
        }
        paths.into_iter().filter_map(Self::at).collect()
    }

    /// Records only a node's data directory, in a directory that isn't its state directory. Members that the record already
    /// lists remain.
    ///
    /// # Errors
    /// The file can't be written. The previous record remains.
    pub fn write_data_dir(
        dir: &Path,
        cluster: &ClusterName,
        node: &NodeName,
        address: &str,
        data_dir: &Path,
    ) -> io::Result<()> {
        let MembersFile { join, members, .. } = read(&path(dir, cluster, node, address)).unwrap_or_default();
        MembersStore::new(dir.to_owned(), cluster.clone(), node, address, join, Some(data_dir)).write(members)
    }

    fn at(path: PathBuf) -> Option<Self> {
        Some(Self { contents: read(&path)?, path })
    }
}

/// Path of a node's record, and the start options that belong into it.
#[derive(Clone, Debug)]
pub(crate) struct MembersStore {
    dir: PathBuf,
    cluster: ClusterName,
    path: PathBuf,
    join: Vec<String>,
    data_dir: Option<String>,
}

impl MembersStore {
    pub(crate) fn new(
        dir: PathBuf,
        cluster: ClusterName,
        node: &NodeName,
        address: &str,
        join: Vec<String>,
        data_dir: Option<&Path>,
    ) -> Self {
        let path = path(&dir, &cluster, node, address);
        // The next boot may have another working directory.
        let data_dir =
            data_dir.and_then(|dir| std::path::absolute(dir).ok()?.into_os_string().into_string().ok());
        Self { dir, cluster, path, join, data_dir }
    }

    /// Returns the members that this node knew last. Returns none if the node has other seeds now than it had then, because
    /// it is about to join another cluster.
    pub(crate) fn read(&self) -> Vec<KnownMember> {
        let record = read(&self.path).unwrap_or_default();
        if self.join.is_empty() || self.join == record.join { record.members } else { Vec::new() }
    }

    /// Returns true if a member on this machine has lost all its data on disk, by its own record and its data directory.
    pub(crate) fn is_data_gone(&self, member: &KnownMember) -> bool {
        let record = read(&path(&self.dir, &self.cluster, &member.name, &member.address));
        let Some(data_dir) = record.and_then(|record| record.data_dir) else { return false };
        let files = [store::FILE_NAME, store::REPLICAS_FILE_NAME];
        let gone = |file| matches!(Path::new(&data_dir).join(file).try_exists(), Ok(false));
        files.into_iter().all(gone)
    }

    /// Replaces the record. After a crash the previous record remains.
    fn write(&self, members: Vec<KnownMember>) -> io::Result<()> {
        let record = MembersFile { join: self.join.clone(), data_dir: self.data_dir.clone(), members };
        private_files::create_dir_all(&self.dir)?;
        private_files::write(&self.path, record.to_string().as_bytes())
    }
}

/// Returns the path of a node's record. It contains cluster, name and address, because nodes of several clusters may share
/// the directory.
fn path(dir: &Path, cluster: &ClusterName, node: &NodeName, address: &str) -> PathBuf {
    dir.join(file_stem(cluster, node, address) + EXTENSION)
}

fn file_stem(cluster: &ClusterName, node: &NodeName, address: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "+.-_@".contains(c) { c } else { '_' };
    format!("{cluster}+{node}+{address}").chars().map(plain).collect()
}

/// Reads a record. `None`: the file does not exist, or cannot be read.
fn read(path: &Path) -> Option<MembersFile> {
    let mut text = Vec::new();
    let read = File::open(path)
        .and_then(|file| io::Read::read_to_end(&mut io::Read::take(file, LEN_MAX), &mut text));
    match read {
        Ok(_) => Some(MembersFile::parse(&String::from_utf8_lossy(&text))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(
                file = %path.display(), %error,
                "list of previous members cannot be read, starting without it"
            );
            None
        }
    }
}

/// Keeps the record up to date until the node stops.
pub(crate) async fn follow(
    file: MembersStore,
    me: NodeBoot,
    loopback: Option<Loopback>,
    snapshots: Snapshots,
    members: Members,
) {
    let mut snapshots = snapshots.subscribe();
    let mut members = members.subscribe();
    let mut written = None;

    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let view = members.borrow_and_update().clone();
        // The record of a removed node keeps the last members that it knew, so that it can return to them.
        if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.names(&me)) {
            let now = others(&snapshot, &view, &me.node, loopback);
            if written.as_ref() != Some(&now) {
                let file = file.clone();
                let members = now.clone();
                let done =
                    task::spawn_blocking_io(move || file.write(members).map_err(|err| (err, file.path)))
                        .await;
                if let Ok(Err((error, path))) = done {
                    tracing::warn!(
                        file = %path.display(), %error,
                        "list of members not written, so this node needs --join to rejoin after a restart: choose a \
                         writable directory with --state-dir"
                    );
                }
                written = Some(now);
            }
        }

        let changed = tokio::select! {
            biased;
            changed = snapshots.changed() => changed,
            changed = members.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns the other members, without those that left gracefully and had no durable data: no node needs to ask them for any.
fn others(snapshot: &Snapshot, view: &View, me: &NodeName, loopback: Option<Loopback>) -> Vec<KnownMember> {
    let left =
        |name: &NodeName| view.nodes.iter().any(|seen| seen.name() == name && seen.state == Liveness::Left);
    let others = snapshot
        .servers()
        .filter(|member| member.name() != me)
        .map(|member| KnownMember::of(member, loopback));
    others.filter(|member| member.durable || !left(&member.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn member(node: &str) -> KnownMember {
        KnownMember { name: name(node), address: format!("{node}:1"), durable: true, local: false }
    }

    fn file(dir: &Path, node: &str, join: &[&str], data_dir: Option<&Path>) -> MembersStore {
        let cluster = ClusterName::new("..").unwrap_or_else(|_| ClusterName::new("shop").unwrap());
        let join = join.iter().map(|address| (*address).to_owned()).collect();
        MembersStore::new(dir.join("made"), cluster, &name(node), &format!("{node}:1"), join, data_dir)
    }

    #[test]
    fn members_are_read_back_by_the_same_node_that_joins_the_same_others() {
        let dir = tempfile::tempdir().unwrap();
        let joiner = file(dir.path(), "b", &["a:1"], None);
        assert!(joiner.read().is_empty());
        joiner.write(vec![member("a")]).unwrap();
        joiner.write(vec![member("a"), member("c")]).unwrap();
        assert_eq!(joiner.read(), [member("a"), member("c")]);
        assert!(file(dir.path(), "b", &["x:1"], None).read().is_empty(), "it is on its way to others");
        assert_eq!(file(dir.path(), "b", &[], None).read().len(), 2, "a founder has to be sure");
        assert!(file(dir.path(), "c", &[], None).read().is_empty());
        assert_eq!(fs::read_dir(dir.path().join("made")).unwrap().count(), 1, "no drafts are left");
    }

    #[test]
    fn data_is_gone_where_the_members_own_record_leads_to_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let me = file(dir.path(), "a", &[], None);
        let other = file(dir.path(), "b", &[], Some(&data));
        assert!(!me.is_data_gone(&member("b")), "nothing is known of it");
        other.write(vec![member("a")]).unwrap();
        assert!(me.is_data_gone(&member("b")));
        fs::create_dir_all(&data).unwrap();
        fs::write(data.join(store::FILE_NAME), "").unwrap();
        assert!(!me.is_data_gone(&member("b")));
    }
}
