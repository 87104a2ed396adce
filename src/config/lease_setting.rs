//! The value of the setting `lease`, a length or `auto`, and how it relates to a node's own settings.

use std::time::Duration;

use tumen_core::cluster::configuration::settings::{Difference, DifferenceKind, InvalidSetting};
use tumen_core::cluster::consensus::lease::{self, Origin};

use super::layer::find_setting;
use super::{Config, Value};
use crate::text::cleaned;

/// Name of the setting.
pub(crate) const NAME: &str = "lease";
/// The value with which the cluster chooses the length.
const AUTOMATIC: &str = "auto";

/// Parses a value of `tumen cluster set lease`. `None` means automatic.
#[cfg(feature = "http")]
pub(crate) fn parse(value: &str) -> Result<Option<Duration>, InvalidSetting> {
    if is_automatic(value) {
        return Ok(None);
    }
    Duration::parse_input(value)
        .map(Some)
        .map_err(|err| invalid(value, format!("it {err}, or write {AUTOMATIC}")))
}

/// Returns whether a value leaves the length to the cluster.
pub(super) fn is_automatic(value: &str) -> bool {
    matches!(cleaned(value).to_ascii_lowercase().as_str(), AUTOMATIC | "automatic" | "default")
}

/// Returns the text that [`parse`] reads.
pub(crate) fn show(length: Option<Duration>) -> String {
    length.map_or_else(|| AUTOMATIC.to_owned(), |length| length.show())
}

impl Config {
    /// Returns the shortest lease that fits this node's elections.
    pub(crate) const fn lease_min(&self) -> Duration {
        self.election_timeout_max.saturating_mul(2)
    }

    /// Checks a new lease of the cluster by the rules of the flag.
    pub(crate) fn check_lease(&self, length: Duration) -> Result<(), InvalidSetting> {
        let bounds = find_setting(NAME).and_then(|setting| setting.bounds);
        let reason = if length < self.lease_min() {
            format!("expected at least {}, which is twice election_timeout_max", self.lease_min().show())
        } else if let Some((low, high)) = bounds.filter(|(low, high)| !length.within(low, high)) {
            format!("expected {low} to {high}")
        } else if length >= self.stop_deadline {
            let deadline = self.stop_deadline.show();
            format!("it must be below stop_deadline ({deadline}), so raise that on all nodes first")
        } else {
            return Ok(());
        };
        Err(invalid(&length.show(), reason))
    }

    /// Compares the lease that this node was started with, if any, with the cluster's.
    pub(crate) fn lease_difference(&self, setting: lease::Setting) -> Option<Difference> {
        let chosen = (setting.origin != Origin::Automatic).then_some(setting.target);
        (self.is_given(NAME) && chosen != Some(self.lease)).then(|| Difference {
            setting: NAME.to_owned(),
            started_with: self.lease.show(),
            in_force: show(chosen),
            kind: DifferenceKind::Harmless,
        })
    }
}

fn invalid(value: &str, reason: String) -> InvalidSetting {
    InvalidSetting::Value { setting: NAME.to_owned(), value: value.to_owned(), why: reason }
}
