//! The difference between two strings of bytes, found by blocks as in rsync.

use std::collections::HashMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Number of bytes by which a common range is recognised.
const BLOCK_LEN: usize = 32;

/// Turns the old bytes into the new ones. Patches are stored, so this format must never change.
#[derive(Serialize, Deserialize)]
pub(super) struct Patch(Vec<Piece>);

/// New bytes, followed by a range of the old ones.
#[derive(Serialize, Deserialize)]
struct Piece {
    fresh: Bytes,
    from: usize,
    len: usize,
}

impl Patch {
    pub(super) fn between(old: &[u8], new: &Bytes) -> Self {
        // Match only unique blocks. Children resemble each other, so a block that occurs twice could match the wrong
        // child.
        let mut unique = HashMap::new();
        for (index, block) in old.as_chunks::<BLOCK_LEN>().0.iter().enumerate() {
            unique.entry(block.as_slice()).and_modify(|from| *from = None).or_insert(Some(index * BLOCK_LEN));
        }

        let mut pieces = Vec::new();
        let mut done = 0;
        let mut at = 0;
        while let Some(block) = new.get(at..at + BLOCK_LEN) {
            let Some(&Some(from)) = unique.get(block) else {
                at += 1;
                continue;
            };

            let before = common_len(old[..from].iter().rev(), new[done..at].iter().rev());
            let after = common_len(old[from..].iter(), new[at..].iter());
            pieces.push(Piece {
                fresh: new.slice(done..at - before),
                from: from - before,
                len: before + after,
            });
            at += after;
            done = at;
        }
        pieces.push(Piece { fresh: new.slice(done..), from: 0, len: 0 });
        Self(pieces)
    }

    /// Returns the new bytes. `None`: the patch doesn't fit the old ones, or the result exceeds `len_max`.
    pub(super) fn apply(&self, old: &[u8], len_max: usize) -> Option<Vec<u8>> {
        let mut new = Vec::with_capacity(old.len());
        for piece in &self.0 {
            new.extend_from_slice(&piece.fresh);
            new.extend_from_slice(old.get(piece.from..)?.get(..piece.len)?);
            if new.len() > len_max {
                return None;
            }
        }
        Some(new)
    }
}

fn common_len<'a>(one: impl Iterator<Item = &'a u8>, other: impl Iterator<Item = &'a u8>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count()
}
