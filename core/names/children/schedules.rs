//! The stored record of a child's schedules. Only the current instance can write it, and it is [deleted](super::ending)
//! together with the saved state.
//!
//! It is metadata under a reserved key in the child's directory, so replicas and backups of every version keep it.

mod progress;
mod results;

use std::collections::BTreeMap;

use bytes::Bytes;

pub use self::progress::ScheduleProgress;
pub use self::results::{JobHistory, ScheduleFailures, ScheduleResults};
use crate::names::children::records;
use crate::names::registry::directory::{Change, Refused, VALUE_LEN_MAX};
use crate::names::{Directory, FencingToken, Name};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Schedules.name();

/// The progress of each schedule of one child, by the schedule's name. It is stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleRecord(pub BTreeMap<String, ScheduleProgress>);

impl ScheduleRecord {
    /// Reads a value of the metadata.
    ///
    /// # Errors
    /// The value is not such a record.
    pub fn decode(value: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(value).map(Self)
    }

    /// Returns the value for the metadata. The progress of 32 schedules always fits, but not with all their errors. So
    /// an oversized record loses its error texts, and then its results, because otherwise no schedule could run.
    pub fn encode(mut self) -> Bytes {
        let reductions: [fn(&mut ScheduleProgress); 2] = [
            |progress| {
                let failures = progress.results.failures.iter_mut();
                failures.for_each(|failures| failures.error = "see the log".to_owned());
            },
            |progress| {
                progress.results = ScheduleResults::default();
                progress.runs.forget_finished();
            },
        ];

        let mut value = self.to_json();
        for reduce in reductions {
            if value.len() > VALUE_LEN_MAX {
                self.0.values_mut().for_each(reduce);
                value = self.to_json();
            }
        }
        value
    }

    /// Returns the schedules that count as failing, with their names.
    pub fn into_failing(self) -> Vec<(String, ScheduleFailures)> {
        let failures = self.0.into_iter().filter_map(|(name, it)| Some((name, it.results.failures?)));
        failures.filter(|(_, failures)| failures.are_lasting()).collect()
    }

    fn to_json(&self) -> Bytes {
        serde_json::to_vec(&self.0).expect("text and numbers").into()
    }
}

/// Returns the key of a child's record.
pub fn key_of(child: &Name) -> Name {
    records::key_of(KEY_PREFIX, child)
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Checks a write of the instance with this fencing token.
///
/// # Errors
/// [`Refused::NotFound`]: that instance has been replaced. Otherwise as for metadata.
pub fn validate_put(
    directory: &Directory,
    child: &Name,
    claim_number: FencingToken,
    value: &Bytes,
) -> Result<Option<Change>, Refused> {
    records::check_instance(directory, child, claim_number)?;
    directory.validate_put_meta(&key_of(child), value)
}
