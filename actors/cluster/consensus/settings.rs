//! Timing of consensus, and the limits between its settings.

use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use tumen_core::cluster::consensus::election::Timing;

/// The settings of consensus. All voters should have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// If an election has no result, the candidate retries after 50 % to 100 % of this time. Default 150 ms. Must be
    /// longer than `heartbeat`, and shorter than `election_timeout_max`.
    pub election_timeout_min: Duration,
    /// After a leader's last message, the voters reject every other candidate for this long. If a leader falls silent,
    /// a new leader is elected within 1.2 times this value. Default 300 ms. Must be at least six heartbeats, so that
    /// some heartbeats may be late. Must be at most half of a node's lease, which the lease settings check. It is also
    /// the timeout for a voter's reply, which grows up to tenfold if replies are slow.
    pub election_timeout_max: Duration,
    /// A leader sends a heartbeat every 1.5 times this value. Default 50 ms.
    pub heartbeat: Duration,
    /// Longest interval at which a leader verifies that a majority still follows it. Each heartbeat does so too. Default 250 ms.
    pub ack_every: Duration,
    /// Number of entries after which a snapshot of the state replaces the log. Default 128. A quarter as many entries
    /// remain, for voters that lag a little.
    pub snapshot_after: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
            heartbeat: Duration::from_millis(50),
            ack_every: Duration::from_millis(250),
            snapshot_after: 128,
        }
    }
}

/// The settings contradict each other. Nothing was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// An election would be repeated before its winner sends a heartbeat.
    #[error("heartbeat ({heartbeat:?}) must be at least 1 ms and less than election_timeout_min ({min:?})")]
    Heartbeat {
        /// The configured value.
        heartbeat: Duration,
        /// The configured value.
        min: Duration,
    },
    /// The lower bound is not below the upper one.
    #[error("election_timeout_min ({min:?}) must be less than election_timeout_max ({max:?})")]
    Order {
        /// The configured value.
        min: Duration,
        /// The configured value.
        max: Duration,
    },
    /// A few late heartbeats would replace a leader.
    #[error("election_timeout_max ({max:?}) must be at least six heartbeats ({heartbeat:?} each)")]
    Late {
        /// The configured value.
        max: Duration,
        /// The configured value.
        heartbeat: Duration,
    },
    /// A setting is zero that must not be.
    #[error("ack_every and snapshot_after must not be zero")]
    Zero,
}

/// Length of a snapshot's chunks, in bytes. It is small, so that nothing waits long behind a chunk.
const CHUNK_LEN: u64 = 128 << 10;
/// Deadline for the other side to store a chunk, in milliseconds.
const CHUNK_TIMEOUT_MS: u64 = 2_000;

impl Settings {
    /// Checks that the settings fit together.
    pub fn check(&self) -> Result<(), SettingsError> {
        let min = self.election_timeout_min;
        let max = self.election_timeout_max;
        let heartbeat = self.heartbeat;
        if heartbeat < Duration::from_millis(1) || heartbeat >= min {
            return Err(SettingsError::Heartbeat { heartbeat, min });
        }
        if min >= max {
            return Err(SettingsError::Order { min, max });
        }
        if max < heartbeat * 6 {
            return Err(SettingsError::Late { max, heartbeat });
        }
        if self.ack_every.is_zero() || self.snapshot_after == 0 {
            return Err(SettingsError::Zero);
        }
        Ok(())
    }

    /// Returns the timing of the election's decision logic.
    pub(super) fn timing(&self) -> Timing {
        Timing {
            // openraft counts from when it starts to handle a heartbeat, and this node from when the handling is done.
            lease: self.election_timeout_max + Duration::from_millis(2),
            spread: self.election_timeout_max / 6,
            retry: self.election_timeout_min / 2,
            retry_proven: Duration::from_millis(15),
        }
    }

    /// Returns openraft's own configuration.
    pub(super) fn openraft(&self) -> Arc<openraft::Config> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let max = millis(self.election_timeout_max);
        Arc::new(openraft::Config {
            cluster_name: "tumen".to_owned(),
            election_timeout_max: max,
            // openraft uses the next two values as the timeouts for votes and for entries. After a timeout it resends
            // the entries, which adds to the load of a busy voter. So both values are as long as openraft accepts, and
            // `confirm_leadership` sends heartbeats at the configured interval.
            election_timeout_min: max - 1,
            heartbeat_interval: max - 2,
            install_snapshot_timeout: CHUNK_TIMEOUT_MS,
            snapshot_max_chunk_size: CHUNK_LEN,
            max_payload_entries: 64,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: self.snapshot_after / 4,
            // A voter that lags by more than the log's length gets a snapshot anyway.
            replication_lag_threshold: self.snapshot_after * 4,
            // tumen's own state machine starts elections, after a round of pre-votes.
            enable_elect: false,
            ..openraft::Config::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_go_together_and_pairs_that_do_not_are_named() {
        let ms = Duration::from_millis;
        let good = Settings::default();
        assert_eq!(good.check(), Ok(()));
        assert!(good.openraft().as_ref().clone().validate().is_ok());
        let shortest =
            Settings { heartbeat: ms(1), election_timeout_min: ms(2), election_timeout_max: ms(6), ..good };
        assert_eq!(shortest.check(), Ok(()));
        assert!(shortest.openraft().as_ref().clone().validate().is_ok());
        let bad = |settings: Settings| settings.check().unwrap_err();
        assert!(matches!(bad(Settings { heartbeat: ms(150), ..good }), SettingsError::Heartbeat { .. }));
        assert!(matches!(bad(Settings { heartbeat: ms(0), ..good }), SettingsError::Heartbeat { .. }));
        let order = Settings { election_timeout_min: ms(300), ..good };
        assert!(matches!(bad(order), SettingsError::Order { .. }));
        let late = Settings { heartbeat: ms(60), ..good };
        assert!(matches!(bad(late), SettingsError::Late { .. }));
        assert_eq!(bad(Settings { ack_every: ms(0), ..good }), SettingsError::Zero);
    }
}
