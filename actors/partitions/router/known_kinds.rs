//! The kinds of workers that this node knows: those that its program registers, and those that primaries have described.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::SortedMap;
use tumen_core::call_chain::CallChain;
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, Kind};
use tumen_core::partitions::request::{CallError, Header, MessageId, Reply};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::erasure::ERASE;
use tumen_core::wire::StableHasher;

use super::LIST_WORKERS;
use crate::calls::built_in::BuiltInRequests;
use crate::calls::worker::{DuplicateHandling, Kinds, KindsByGroup, WorkerKind};
use crate::codec;

/// Requests the [`Description`] of the message type in the body from a primary.
pub(super) const DESCRIBE: MessageId = MessageId(0x7475_6d65_6e2e_646d);

/// How a primary handles a message type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) kind: Kind,
    is_replicated: bool,
    is_query: bool,
}

impl Description {
    pub(super) const fn handling(&self) -> DuplicateHandling {
        match self {
            Self { is_query: true, .. } => DuplicateHandling::ReadOnly,
            Self { is_replicated: true, .. } => DuplicateHandling::AppliedOnce,
            Self { .. } => DuplicateHandling::AppliedTwice,
        }
    }
}

/// The message types that this node can send.
pub(super) struct KnownKinds {
    registered: KindsByGroup,
    /// The requests to entities and about sessions, which are the same in all programs.
    built_in: BuiltInRequests,
    learned: ArcSwap<SortedMap<MessageId, Description>>,
    /// Hash of the boots that gave the descriptions.
    boots: AtomicU64,
}

impl KnownKinds {
    pub(super) fn new(registered: KindsByGroup) -> Self {
        Self {
            registered,
            built_in: BuiltInRequests::new(),
            learned: ArcSwap::default(),
            boots: AtomicU64::new(0),
        }
    }

    /// Forgets the descriptions if a node has started or stopped, because a deploy can change a kind.
    pub(super) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut boots = StableHasher::new();
        snapshot.servers().for_each(|member| boots.write_u64(member.info.boot().0));
        let boots = boots.finish();
        if self.boots.swap(boots, Ordering::Relaxed) != boots {
            self.learned.store(Arc::default());
        }
    }

    /// Remembers a primary's description of a message type.
    pub(super) fn learn(&self, message: MessageId, description: &Description) {
        self.learned.rcu(|before| {
            let mut all = SortedMap::clone(before);
            all.insert(message, description.clone());
            all
        });
    }

    /// The registered kinds of a group.
    #[inline]
    pub(super) fn of(&self, group: GroupId) -> &Kinds {
        self.registered.of(group)
    }

    /// The registered kinds of the users' partitions.
    #[inline]
    pub(super) const fn users(&self) -> &Kinds {
        &self.registered.users
    }

    /// Returns the registered kind of the users' partitions that handles a message.
    #[inline]
    pub(super) fn kind_of(&self, message: MessageId) -> Option<&WorkerKind> {
        self.users().iter().nth(self.users().index_for(message)?)
    }

    /// Rejects a call to a worker that is itself waiting for this call. The entity worker does this check for its own
    /// entities.
    #[inline]
    pub(super) fn check_cycle(&self, callers: &CallChain, header: &Header) -> Result<(), CallError> {
        if callers.is_empty() || header.message == SessionControl::message() {
            return Ok(());
        }
        let kind = self.kind_of(header.message);
        kind.map_or(Ok(()), |kind| callers.check_worker(&kind.name, header.fence.partition))
    }

    /// Returns whether this message is known to be for a replicated worker, and no query.
    pub(super) fn changes_replicated_worker(&self, message: MessageId) -> bool {
        self.handling(GroupId::Users, message) == Some(DuplicateHandling::AppliedOnce)
            && self.built_in.known_handling(message).is_none()
    }

    /// The descriptions that primaries have given.
    pub(super) fn learned(&self) -> arc_swap::Guard<Arc<SortedMap<MessageId, Description>>> {
        self.learned.load()
    }

    /// Effect of handling a message twice. `None`: a primary has to describe its type.
    #[inline]
    pub(super) fn handling(&self, group: GroupId, message: MessageId) -> Option<DuplicateHandling> {
        self.of(group).known_handling(message).or_else(|| self.unregistered_handling(message))
    }

    /// As [`Self::handling`], for a type that this program doesn't register.
    pub(super) fn unregistered_handling(&self, message: MessageId) -> Option<DuplicateHandling> {
        match message {
            DESCRIBE => Some(DuplicateHandling::ReadOnly),
            LIST_WORKERS | ERASE | restore::CONFIRM | restore::UNREGISTERED => {
                Some(DuplicateHandling::AppliedTwice)
            }
            _ => (self.learned.load().get(&message).map(Description::handling))
                .or_else(|| self.built_in.known_handling(message)),
        }
    }
}

/// Handles [`DESCRIBE`].
pub(super) fn respond_to_describe(kinds: &Kinds, body: &Bytes) -> Reply {
    let message = codec::decode(body, codec::FRAME_LEN_MAX).ok().map(MessageId);
    let kind = message.and_then(|message| kinds.iter().nth(kinds.index_for(message)?));
    let kind = kind.ok_or_else(|| CallError::Rejected("no worker handles this message type".into()))?;
    Ok(codec::encode(&Description {
        kind: kind.name.clone(),
        is_replicated: kind.is_replicated(),
        is_query: message.and_then(|message| kinds.known_handling(message))
            == Some(DuplicateHandling::ReadOnly),
    }))
}
