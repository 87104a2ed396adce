//! Gives work that repeats after a restore its former ids.
//!
//! A backup has a bill that is due at noon. The original cluster charges it, and the restored one does so again. The payment
//! provider can drop the second charge only if both have one id. So a handler that runs for stored work has an *origin*, and
//! derives the ids of its effects and messages from it:
//!
//! ```text
//!  schedule "bill", due 12:00 ─▶ origin ─┬─▶ id of the first charge(10) ─▶ origin of the handler of its result ─▶ ..
//!                                        ├─▶ id of the second charge(10)
//!                                        └─▶ id of the first message to payer/7 ─▶ origin of that handler ─▶ ..
//! ```
//!
//! Each origin commits at most once in the history of a cluster, so no two effects share an id. A call is not stored, and has
//! no origin: its ids are random.

use twox_hash::XxHash3_128;

use crate::{SortedMap, UnixMillis};

/// The stored work for which a handler runs, and the ids that it has derived so far.
#[derive(Clone, Debug)]
pub struct Origin {
    seed: u128,
    /// By the hash of a subject. Equal subjects are numbered, and others may come in any order.
    counts: SortedMap<u128, u32>,
}

impl Origin {
    /// The origin of a reminder of this entity that is due at this time.
    pub fn of_reminder(entity: &str, name: &str, due: UnixMillis) -> Self {
        Self::of(&[b"reminder", entity.as_bytes(), name.as_bytes(), &due.0.to_le_bytes()])
    }

    /// The origin of a letter for this entity.
    pub fn of_letter(entity: &str, id: u128) -> Self {
        Self::of(&[b"letter", entity.as_bytes(), &id.to_le_bytes()])
    }

    fn of(parts: &[&[u8]]) -> Self {
        Self { seed: hash(parts), counts: SortedMap::new() }
    }

    /// Returns the id of the next effect with this name and this fingerprint of its parameters.
    pub fn next_effect(&mut self, name: &str, parameters: u64) -> u128 {
        self.next(hash(&[b"effect", name.as_bytes(), &parameters.to_le_bytes()]))
    }

    /// Returns the id of the next message with this name for this entity.
    pub fn next_letter(&mut self, name: &str, to: &str) -> u128 {
        self.next(hash(&[b"letter", name.as_bytes(), to.as_bytes()]))
    }

    fn next(&mut self, subject: u128) -> u128 {
        let count = self.counts.entry(subject).or_default();
        *count += 1;
        hash(&[&self.seed.to_le_bytes(), &subject.to_le_bytes(), &count.to_le_bytes()])
    }
}

/// Other systems store these ids, so this must never change.
fn hash(parts: &[&[u8]]) -> u128 {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend((part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    XxHash3_128::oneshot(&bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn noon() -> Origin {
        Origin::of_reminder("customer/7", "bill", UnixMillis(12))
    }

    #[test]
    fn the_order_of_different_effects_changes_no_id() {
        let mut one = noon();
        let small = one.next_effect("charge", 1);
        let large = one.next_effect("charge", 2);

        let mut other = noon();
        assert_eq!(other.next_effect("charge", 2), large);
        assert_eq!(other.next_effect("charge", 1), small);
    }

    #[test]
    fn different_effects_share_no_id() {
        let mut first = noon();
        let ids = [
            first.next_effect("charge", 1),
            first.next_effect("charge", 1),
            first.next_effect("charge", 2),
            first.next_effect("mail", 1),
            first.next_letter("charge", "payer/7"),
            Origin::of_reminder("customer/8", "bill", UnixMillis(12)).next_effect("charge", 1),
            Origin::of_reminder("customer/7", "fee", UnixMillis(12)).next_effect("charge", 1),
            Origin::of_reminder("customer/7", "bill", UnixMillis(13)).next_effect("charge", 1),
            Origin::of_letter("customer/7", 12).next_effect("charge", 1),
        ];
        assert_eq!(BTreeSet::from(ids).len(), ids.len());
    }
}
