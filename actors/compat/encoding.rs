//! Tracks which old formats this node still has to write, because some member can't read the newer ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::Encoding;

/// The encoding that every member of the newest snapshot can read. All clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommonEncoding {
    /// True if a member runs version 0.1.0. It is false until the first snapshot arrives.
    is_positional: Arc<AtomicBool>,
    /// True once the cluster has switched its data format.
    has_tables: Arc<AtomicBool>,
    /// True after the switch while every member reads tables as streams of rows.
    has_streams: Arc<AtomicBool>,
    /// True while every member can read the count that follows a batch of sent messages.
    counts_messages: Arc<AtomicBool>,
}

impl CommonEncoding {
    pub(crate) fn get(&self) -> Encoding {
        if self.is_positional.load(Ordering::Relaxed) { Encoding::Positional } else { Encoding::Named }
    }

    pub(crate) fn has_tables(&self) -> bool {
        self.has_tables.load(Ordering::Relaxed)
    }

    pub(crate) fn has_streams(&self) -> bool {
        self.has_streams.load(Ordering::Relaxed)
    }

    pub(crate) fn counts_messages(&self) -> bool {
        self.counts_messages.load(Ordering::Relaxed)
    }

    pub(crate) fn handle_snapshot(&self, snapshot: &Snapshot) {
        self.is_positional.store(!snapshot.all_have(Feature::NamedFields), Ordering::Relaxed);
        self.has_tables.store(snapshot.has_tables(), Ordering::Relaxed);
        let has_streams = snapshot.has_tables() && snapshot.oldest_release() >= Release::V0_1_2;
        self.has_streams.store(has_streams, Ordering::Relaxed);
        self.counts_messages.store(snapshot.all_have(Feature::Repairs), Ordering::Relaxed);
    }
}
