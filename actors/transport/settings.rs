//! Settings of a transport, each with its unit, its default and its limits.

use std::time::Duration;

use tumen_core::cluster::transport::{Backoff, SILENT_AFTER};

use super::channels::{CHUNK_LEN_MAX, CONTROL_LEN_MAX, DATA_LEN_MAX};
use super::opening::Encryption;
use super::tls::Tls;

/// The transport's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Longest interval between two messages to a peer. Default 250 ms.
    pub heartbeat_every: Duration,
    /// A session is closed after this much silence. Default 1.5 s. Must be at least three times `heartbeat_every`, or
    /// else one slow heartbeat would close a session. A [long lease](super::Transport::set_lease) raises it. A closed
    /// session is only a suspicion that the peer is gone, never a proof.
    pub silent_after: Duration,
    /// Time in which a new connection must identify itself. Default 3 s. Longer than `silent_after`: a new node waits that
    /// long if a session that may be dead still has its name.
    pub handshake_within: Duration,
    /// The most connections that have not identified themselves yet. Default 128. Further ones are rejected with a reason.
    pub unidentified_max: usize,
    /// Deadline for a connection to open. Default 1 s.
    pub dial_within: Duration,
    /// Delay between dials. Default 10 ms, doubled up to 1 s. For addresses without a listener it grows up to
    /// [`DIAL_INTERVAL_MAX`](tumen_core::cluster::transport::dial_schedule::DIAL_INTERVAL_MAX), and later up to 10 s if the node
    /// there is neither a seed nor a member.
    pub backoff: Backoff,
    /// Time that the node with the larger name waits for the other one to dial. Default 300 ms.
    pub dial_delay: Duration,
    /// The most bytes in flight to one peer on its control lane. Default 4 MiB; at least twice [`CONTROL_LEN_MAX`].
    pub control_window: usize,
    /// The most requests in flight to one peer. Default 16,384.
    pub requests_max: usize,
    /// The most bytes of requests in flight to one peer, and the most bytes of replies that wait for it. Default 32 MiB; at
    /// least [`DATA_LEN_MAX`].
    pub data_window: usize,
    /// The most bytes in flight of one bulk transfer. Default 1 MiB; at least twice [`CHUNK_LEN_MAX`].
    pub bulk_window: usize,
    /// The most bulk transfers at a time from one peer. Default 8.
    pub bulks_max: usize,
    /// The connections without certificates that are encrypted. Default: all except those over loopback.
    pub encryption: Encryption,
    /// The node's certificates. Default: none.
    pub tls: Option<Tls>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat_every: Duration::from_millis(250),
            silent_after: SILENT_AFTER,
            handshake_within: Duration::from_secs(3),
            unidentified_max: 128,
            dial_within: Duration::from_secs(1),
            backoff: Backoff::default(),
            dial_delay: Duration::from_millis(300),
            control_window: 4 << 20,
            requests_max: 16_384,
            data_window: 32 << 20,
            bulk_window: 1 << 20,
            bulks_max: 8,
            encryption: Encryption::Auto,
            tls: None,
        }
    }
}

/// Two settings that contradict each other. Nothing was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} is {value}, but {needs}")]
pub struct SettingsError {
    /// Name of the setting to change.
    pub setting: &'static str,
    /// Its value.
    pub value: String,
    /// The requirement that it violates.
    pub needs: String,
}

impl Settings {
    /// Checks that the settings fit together.
    pub fn check(&self) -> Result<(), SettingsError> {
        let demand = |fits: bool, setting: &'static str, value: String, needs: String| {
            if fits { Ok(()) } else { Err(SettingsError { setting, value, needs }) }
        };
        let millis = |duration: Duration| format!("{} ms", duration.as_millis());

        demand(
            self.heartbeat_every >= Duration::from_millis(1),
            "heartbeat_every",
            millis(self.heartbeat_every),
            "at least 1 ms is needed".to_owned(),
        )?;
        demand(
            self.silent_after >= self.heartbeat_every * 3,
            "silent_after",
            millis(self.silent_after),
            format!("it must be at least three times heartbeat_every ({})", millis(self.heartbeat_every)),
        )?;
        demand(
            self.handshake_within > self.silent_after,
            "handshake_within",
            millis(self.handshake_within),
            format!("it must be longer than silent_after ({})", millis(self.silent_after)),
        )?;

        let bytes: [(&'static str, usize, usize); 5] = [
            ("control_window", self.control_window, 2 * CONTROL_LEN_MAX),
            ("data_window", self.data_window, DATA_LEN_MAX),
            ("bulk_window", self.bulk_window, 2 * CHUNK_LEN_MAX),
            ("unidentified_max", self.unidentified_max, 1),
            ("requests_max", self.requests_max, 1),
        ];
        for (setting, value, least) in bytes {
            demand(value >= least, setting, value.to_string(), format!("at least {least} is needed"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_do_not_fit_together_are_named() {
        assert_eq!(Settings::default().check(), Ok(()));
        let hasty = Settings { silent_after: Duration::from_millis(300), ..Settings::default() };
        assert_eq!(hasty.check().unwrap_err().setting, "silent_after");
        let narrow = Settings { control_window: 100, ..Settings::default() };
        assert_eq!(narrow.check().unwrap_err().setting, "control_window");
    }
}
