//! Identity of a gossiping node: its name, its boot id, and its revival.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::cluster::membership::member::NodeInfo;
use crate::ids::{Boot, NodeBoot, NodeName};
use crate::wire::{StableHasher, stable_hash};

/// One identity of a node in the gossip. Cheap to clone.
///
/// SWIM's *down* is final for an identity, and a running process cannot change its boot id. So a node that was marked
/// as down by mistake, because it was frozen or isolated, returns with a higher `revival`.
#[derive(Clone)]
pub(super) struct Identity(Arc<Inner>);

struct Inner {
    info: Arc<NodeInfo>,
    revival: u64,
    /// Its encoding in a packet. An update that is known already is recognised by these bytes.
    bytes: Box<[u8]>,
    /// Its part of the hash over a list of nodes.
    hash: u64,
    /// Hash of the name, which distinguishes most names.
    name_hash: u64,
}

impl Identity {
    pub(super) fn new(info: Arc<NodeInfo>, revival: u64) -> Self {
        let bytes = super::packet::identity_bytes(&info, revival);
        let mut hash = StableHasher::new();
        hash.write_str(info.name().as_str());
        hash.write_u64(info.boot().0);
        hash.write_u64(revival);
        let name_hash = stable_hash(info.name().as_str().as_bytes());
        Self(Arc::new(Inner { info, revival, bytes, hash: hash.finish(), name_hash }))
    }

    pub(super) fn info(&self) -> &Arc<NodeInfo> {
        &self.0.info
    }

    pub(super) fn id(&self) -> &NodeBoot {
        &self.0.info.id
    }

    pub(super) fn name(&self) -> &NodeName {
        &self.0.info.id.node
    }

    pub(super) fn boot(&self) -> Boot {
        self.0.info.id.boot
    }

    pub(super) fn revival(&self) -> u64 {
        self.0.revival
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    pub(super) fn hash(&self) -> u64 {
        self.0.hash
    }

    /// The hash of its name.
    pub(super) fn name_hash(&self) -> u64 {
        self.0.name_hash
    }

    /// The same boot, with a revival after the given one.
    pub(super) fn revived_after(&self, revival: u64) -> Self {
        Self::new(self.0.info.clone(), revival.saturating_add(1))
    }

    /// Compares the age of two identities of one name.
    pub(super) fn cmp_age(&self, other: &Self) -> Ordering {
        (self.boot(), self.revival()).cmp(&(other.boot(), other.revival()))
    }
}

/// A boot never changes its description of itself, so the description is not compared.
impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || (self.revival() == other.revival() && self.id() == other.id())
    }
}

impl Eq for Identity {}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.id(), self.revival())
    }
}

/// The common part of all identities of one node, which is its name. foca searches its list by it.
pub(super) struct NameKey(Identity);

impl PartialEq for NameKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.name_hash() == other.0.name_hash() && self.0.name() == other.0.name()
    }
}

impl foca::Identity for Identity {
    type Addr = NameKey;

    fn renew(&self) -> Option<Self> {
        (self.revival() < u64::MAX).then(|| self.revived_after(self.revival()))
    }

    fn addr(&self) -> NameKey {
        NameKey(self.clone())
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.cmp_age(adversary).is_gt()
    }
}
