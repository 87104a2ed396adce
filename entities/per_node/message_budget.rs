//! Accounts for the memory of the sent messages that wait in the partitions whose primary is this node. [`BudgetUse`]
//! decides who may add a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::wire::stable_hash;

use crate::decisions::budget::{BudgetUse, MESSAGE_OVERHEAD};

/// While less than `limit / ANONYMOUS_PART` is used, a message is counted only in the total, which takes no lock.
const ANONYMOUS_PART: usize = 16;

/// The bytes of the waiting messages and effects, and their limit.
#[derive(Debug)]
pub struct MessageBudget {
    limit: AtomicUsize,
    total: AtomicUsize,
    /// The bytes used by each sender, and by each message name.
    time_slices: Mutex<foldhash::HashMap<Share, usize>>,
}

/// The hash of a sender's id, or of a message's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Share {
    Sender(u64),
    Name(u64),
}

/// A message that is charged to the budget until its last copy is dropped.
struct Charged {
    sent_message: Bytes,
    budget: Arc<MessageBudget>,
    time_slices: Option<[Share; 2]>,
}

impl Default for MessageBudget {
    fn default() -> Self {
        Self {
            limit: AtomicUsize::new(usize::MAX),
            total: AtomicUsize::new(0),
            time_slices: Mutex::default(),
        }
    }
}

impl MessageBudget {
    pub(crate) fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// The utilisation of the limit.
    pub(crate) fn used_ratio(&self) -> f64 {
        self.total.load(Ordering::Relaxed) as f64 / self.limit.load(Ordering::Relaxed) as f64
    }

    /// Number of senders and names whose next message would be rejected.
    pub(crate) fn full_count(&self) -> usize {
        let unused = self.use_by_nobody();
        // No share exceeds the total.
        if (BudgetUse { of_sender: unused.total, of_name: unused.total, ..unused }).has_capacity() {
            return 0;
        }

        let [no_sender, _] = shares_of("", "");
        let is_full = |share: &Share, len: usize| match share {
            Share::Sender(_) => *share != no_sender && !BudgetUse { of_sender: len, ..unused }.has_capacity(),
            Share::Name(_) => !BudgetUse { of_name: len, ..unused }.has_capacity(),
        };
        self.time_slices.lock().iter().filter(|(share, len)| is_full(share, **len)).count()
    }

    /// Returns the same message, wrapped so that it is charged to the budget for as long as it exists.
    pub(crate) fn charge(self: &Arc<Self>, message: Bytes) -> Bytes {
        let size = message.len() + MESSAGE_OVERHEAD;
        let mut time_slices = None;
        if self.total.fetch_add(size, Ordering::Relaxed)
            >= self.limit.load(Ordering::Relaxed) / ANONYMOUS_PART
        {
            // An entity's messages to itself aren't charged to it as a sender, so that they can't keep its handlers
            // from sending.
            time_slices =
                DurableMessage::decode(&message).map(|DurableMessage { from, to, name, .. }| {
                    shares_of(if from == to { "" } else { from }, name)
                });
        }

        if let Some(time_slices) = time_slices {
            let mut all = self.time_slices.lock();
            time_slices.into_iter().for_each(|share| *all.entry(share).or_default() += size);
        }
        Bytes::from_owner(Charged { sent_message: message, budget: Arc::clone(self), time_slices })
    }

    /// Returns the current usage that applies to a new message with this sender and name. The sender is empty outside a
    /// handler.
    pub(crate) fn use_by(&self, sender: &str, name: &str) -> BudgetUse {
        let unused = self.use_by_nobody();
        if unused.total < unused.limit / ANONYMOUS_PART {
            return unused;
        }

        let all = self.time_slices.lock();
        let [of_sender, of_name] = shares_of(sender, name).map(|share| all.get(&share).copied().unwrap_or(0));
        BudgetUse { of_sender: if sender.is_empty() { 0 } else { of_sender }, of_name, ..unused }
    }

    fn use_by_nobody(&self) -> BudgetUse {
        let limit = self.limit.load(Ordering::Relaxed);
        BudgetUse { limit, total: self.total.load(Ordering::Relaxed), of_sender: 0, of_name: 0 }
    }
}

fn shares_of(sender: &str, name: &str) -> [Share; 2] {
    [Share::Sender(stable_hash(sender.as_bytes())), Share::Name(stable_hash(name.as_bytes()))]
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.sent_message
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        let size = self.sent_message.len() + MESSAGE_OVERHEAD;
        self.budget.total.fetch_sub(size, Ordering::Relaxed);

        let Some(time_slices) = self.time_slices else { return };
        let mut all = self.budget.time_slices.lock();
        for share in time_slices {
            let left = all.remove(&share).unwrap_or(size) - size;
            if left > 0 {
                all.insert(share, left);
            }
        }
    }
}
