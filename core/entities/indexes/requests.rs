//! The requests about indexes that a partition's entity worker handles.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::partitions::request::MessageId;

/// A [`Find`]. The reply is [`Findings`].
pub const FIND: MessageId = MessageId(0x656e_7469_7479_0080);
/// A [`Check`]. The reply is an optional [`Checked`], which is absent if the index is not ready.
pub const CHECK: MessageId = MessageId(0x656e_7469_7479_0081);
/// Maximum number of results in one page of a lookup.
pub const PAGE_LEN_MAX: usize = 1000;
/// Maximum number of entities that a report names.
pub const NAMED_MAX: usize = 10;
/// The obstacle of a primary that doesn't know a fingerprint.
pub const OTHER_PROGRAM: &str = "a node runs a program that lacks the index or has another version of it; finish the deploy, or roll it back; to change an index without refusals, add the new one beside it, or declare a harmless edit with \
    `#[index(was(..))]`: see \"Change an index\" in the guide";

/// Reads a range of an index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Find {
    /// The index's [fingerprint](super::IndexInfo::fingerprint), and between nodes its [address](super::address_of).
    pub index: u64,
    /// The keys of the rows.
    pub range: RowRange,
    /// The form of the response.
    pub wanted: Wanted,
}

/// A range of the keys of an index's rows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RowRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key behind the range.
    pub end: Vec<u8>,
}

/// The form of the response to a [`Find`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// Only whether the index is ready.
    Status,
    /// The first or last rows.
    Rows {
        /// Their maximum number.
        limit: u32,
        /// True for the last ones.
        is_descending: bool,
    },
    /// The number of rows. A partition that stops before the end also returns the last row that it has counted.
    Count,
}

/// The responses of one or more partitions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The keys of the rows.
    pub rows: Vec<Bytes>,
    /// The result of [`Wanted::Count`].
    pub count: u64,
    /// Number of partitions in which the index is not ready. If there is one, rows and count are incomplete.
    pub unready: u32,
    /// Number of entities that their builds have passed.
    pub indexed: u64,
    /// Estimate of the number of their entities.
    pub entities: u64,
    /// Keys and errors of entities at which their builds have stopped.
    pub failed: Vec<(String, String)>,
    /// Another reason why one of them makes no progress.
    pub obstacle: Option<String>,
    /// Number of partitions whose rows another build has written, and this one has yet to compare. Version 0.2.0 can't read
    /// this field, so it is 0 until the cluster's version is raised.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unchecked: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// Compares the next part of an index with the states. A partition rebuilds a wrong index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Check {
    /// As [`Find::index`].
    pub index: u64,
    /// The place at which it continues.
    pub after: CheckCursor,
}

/// The progress of a comparison.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CheckCursor {
    /// The entities up to this id have their rows.
    Entities(String),
    /// All entities have their rows, and the rows up to this key have their entities.
    Rows(Vec<u8>),
}

/// The result of a [`Check`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Checked {
    /// Number of entities whose rows it has looked up.
    pub entities: u64,
    /// The key of an entity with a missing or wrong row.
    pub wrong: Option<String>,
    /// `None` if the comparison is complete.
    pub next: Option<CheckCursor>,
}

impl RowRange {
    /// Removes a row and all that precede it in this direction.
    pub fn continue_after(&mut self, row: &[u8], is_descending: bool) {
        if is_descending && row < &self.end[..] {
            self.end = row.to_vec();
        } else if !is_descending && row >= &self.start[..] {
            self.start = [row, &[0]].concat();
        }
    }
}

impl Findings {
    /// The response of a partition that can't build the index.
    pub fn hindered(obstacle: impl Into<String>) -> Self {
        Self { unready: 1, obstacle: Some(obstacle.into()), ..Self::default() }
    }

    /// Combines the responses of different partitions.
    pub fn merge(responses: &[Self], wanted: Wanted) -> Self {
        let mut all = Self::default();
        for response in responses {
            all.rows.extend_from_slice(&response.rows);
            all.count += response.count;
            all.unready += response.unready;
            all.unchecked += response.unchecked;
            all.indexed += response.indexed;
            all.entities += response.entities;
            all.failed.extend(response.failed.iter().take(NAMED_MAX - all.failed.len()).cloned());
            all.obstacle = all.obstacle.or_else(|| response.obstacle.clone());
        }

        if let Wanted::Rows { limit, is_descending } = wanted {
            all.rows.sort_unstable();
            if is_descending {
                all.rows.reverse();
            }
            all.rows.truncate(limit as usize);
        }
        all
    }

    /// The human-readable reason why lookups are rejected.
    pub fn rejection(&self) -> Option<String> {
        let Self { unready, indexed, entities, .. } = self;
        match (self.failed.first(), &self.obstacle) {
            _ if *unready == 0 => None,
            (Some((key, error)), _) => Some(format!(
                "the entity {key:?} cannot be indexed: {error}; change or delete it, or deploy a version that can index it"
            )),
            (None, Some(obstacle)) => Some(obstacle.clone()),
            (None, None) => Some(format!(
                "it is being built (partitions left: {unready}, with {indexed} of about {entities} entities); retry later"
            )),
        }
    }
}

impl CheckCursor {
    /// The beginning of a comparison.
    pub const START: Self = Self::Entities(String::new());
}
