//! Finds the messages about which two partitions disagree, after one of them has lost acknowledged writes.
//!
//! Both count the messages between them. The receiver's count lies between the sender's confirmed messages and all its
//! messages:
//!
//! ```text
//!  receiver's count   ── too low: letters are missing ──┤ confirmed … sent ├── too high: letters lack their cause ──▶
//! ```
//!
//! Further messages would hide a difference. So each batch carries the sender's count, and the receiver records the
//! difference before it continues with that count.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Number;

/// Numbers of the messages from one partition to another that only one of them knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gap {
    /// They have arrived, and the sender has lost the change that sent them.
    pub without_cause: u64,
    /// They were confirmed, and the receiver has lost them.
    pub missing: u64,
}

/// A receiver's count of the messages from one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tally {
    /// Number of messages up to its mark, as the sender has counted them.
    pub count: u64,
    /// The differences that batches have shown.
    pub gap: Gap,
}

/// What a partition has accepted, by the index of the sender.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Received {
    /// [`Marks::accepted`](super::Marks::accepted).
    pub marks: BTreeMap<u32, Number>,
    /// [`Marks::tallies`](super::Marks::tallies).
    pub tallies: BTreeMap<u32, Tally>,
}

/// A sender's count of the messages for one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Number of messages with a receipt.
    pub confirmed: u64,
    /// Number of further messages that the receiver's mark covers.
    pub covered: u64,
}

impl Tally {
    /// The tally after `new` messages, before which the sender has counted `preceding` ones. `previous` is `None` if the
    /// messages so far were not counted.
    pub fn after_batch(previous: Option<Self>, preceding: u64, new: u64) -> Self {
        let sent = Sent { confirmed: preceding, covered: 0 };
        let gap = previous.map(|previous| sent.gap_between(previous, previous)).unwrap_or_default();
        Self { count: preceding.saturating_add(new), gap }
    }
}

impl Received {
    /// The tally for one sender. `None` if an older version has accepted or sent its last message, and counted nothing.
    pub fn tally_of(&self, source: u32) -> Option<Tally> {
        self.tallies
            .get(&source)
            .copied()
            .or_else(|| (!self.marks.contains_key(&source)).then(Tally::default))
    }
}

impl Sent {
    /// Compares this count with the receiver's tally, which was read both before and after it. So messages may travel
    /// during the comparison.
    pub fn gap_between(self, before: Tally, after: Tally) -> Gap {
        if before.gap != after.gap {
            // A batch has just recorded the difference.
            return after.gap;
        }
        let without_cause = before.count.saturating_sub(self.confirmed.saturating_add(self.covered));
        Gap {
            without_cause: after.gap.without_cause.saturating_add(without_cause),
            missing: after.gap.missing.saturating_add(self.confirmed.saturating_sub(after.count)),
        }
    }
}
