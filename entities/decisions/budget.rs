//! Shares a node's memory among waiting messages. [The limits of one entity or partition](tumen_core::entities::messages::Fill) aren't enough
//! for that, because thousands of receivers may each have a few messages.
//!
//! ```text
//!  alone, one sender gets 1/3 ─┤      one type of message or effect gets 1/2 ─┤      all together get the limit ─┤
//! ```

/// Bytes that each message counts besides its length, for its row and its place in an inbox.
pub(crate) const MESSAGE_OVERHEAD: usize = 512;

/// The bytes of the messages that wait in the partitions which a node leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BudgetUse {
    /// What the node allows.
    pub(crate) limit: usize,
    /// All messages.
    pub(crate) total: usize,
    /// The messages from the new message's sender to other entities.
    pub(crate) of_sender: usize,
    /// The messages with the same name as the new message.
    pub(crate) of_name: usize,
}

impl BudgetUse {
    /// Returns the limit of a node with this much memory. It also holds replicas of the messages of other primaries.
    pub(crate) fn limit_for(memory: u64, replicas: u32) -> usize {
        usize::try_from(memory / 4 / u64::from(replicas.max(1))).unwrap_or(usize::MAX)
    }

    /// Returns whether the message may be added. The heaviest users are rejected first.
    pub(crate) const fn has_capacity(&self) -> bool {
        let free = self.limit.saturating_sub(self.total);
        self.of_name < free && self.of_sender < free / 2
    }

    /// Like `has_capacity`, for a message that the handler of another durable message sends. The total doesn't count,
    /// because it includes the messages that wait for this handler.
    pub(crate) const fn has_capacity_to_drain(&self) -> bool {
        self.of_name < self.limit / 4 * 3 && self.of_sender < self.limit / 2
    }
}
