//! The permit: the time until which no node can take over from a generation, so that the generation may serve.

use crate::cluster::recovery::lost_majority::Lineage;
use crate::time::MonotonicTime;

/// One node's knowledge of its generation's last renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Permit {
    renewed: Option<(Lineage, MonotonicTime)>,
    borrowed: Option<(Lineage, MonotonicTime)>,
}

impl Permit {
    /// This node has written the record. `end` is one window after a time *before* it sent the swap.
    pub const fn handle_renewed(&mut self, lineage: Lineage, end: MonotonicTime) {
        self.renewed = Some((lineage, end));
    }

    /// Another node has reported the remaining time of its [own permit](Self::own_end). `end` counts that time from
    /// *before* the request was sent.
    pub fn handle_borrowed(&mut self, lineage: Lineage, end: MonotonicTime) {
        self.borrowed = Some((lineage, end.max(end_for(lineage, self.borrowed))));
    }

    /// The end of the permit. The node may serve in this generation strictly before that time.
    pub fn end(&self, lineage: Lineage) -> MonotonicTime {
        self.own_end(lineage).max(end_for(lineage, self.borrowed))
    }

    /// The end of the permit according to this node's own renewals. A node lends only this permit, so that no permit
    /// travels in a circle.
    pub fn own_end(&self, lineage: Lineage) -> MonotonicTime {
        end_for(lineage, self.renewed)
    }
}

fn end_for(lineage: Lineage, permit: Option<(Lineage, MonotonicTime)>) -> MonotonicTime {
    match permit {
        Some((holder, end)) if holder == lineage => end,
        _ => MonotonicTime::ZERO,
    }
}
