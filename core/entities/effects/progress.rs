//! The history of an effect's attempts. It is stored as text in its message's `cause`, which every version keeps and
//! backs up.
//!
//! ```text
//!  history · attempts · time of the first failure · end of the pause · last error
//! ```

use crate::UnixMillis;

/// Length at which an error is truncated, in bytes.
const ERROR_LEN_MAX: usize = 2048;
/// Separates the history from the node of a detached attempt. Older versions read that as an unknown history, and run
/// the effect again.
const DETACHED: char = '+';

/// The attempts of an effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EffectProgress {
    /// Whether there may have been further attempts.
    pub history: History,
    /// Number of attempts that have begun.
    pub attempts: u32,
    /// Time of the first failure.
    pub failing_since: Option<UnixMillis>,
    /// No attempt begins before this time.
    pub not_before: UnixMillis,
    /// Reason of the last failure.
    pub error: String,
    /// The earlier primary on which the last attempt continues, as a [`NodeBoot`](crate::NodeBoot) is displayed.
    pub detached_on: Option<String>,
}

/// Whether all attempts of an effect are counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// All attempts are counted.
    Complete,
    /// All attempts are counted until the partition moves, because a member runs a version that doesn't count them.
    Local,
    /// The effect may have run uncounted: under such a version, after its backup, or before it was a dead letter.
    #[default]
    Unknown,
}

impl EffectProgress {
    /// Writes it as a text.
    pub fn encode(&self) -> String {
        let history = match self.history {
            History::Complete => "complete",
            History::Local => "local",
            History::Unknown => "unknown",
        };
        let failing_since = self.failing_since.map_or(0, |since| since.0);
        let error = &self.error[..self.error.floor_char_boundary(ERROR_LEN_MAX)];
        let mark = self.detached_on.as_ref().map(|node| format!("{DETACHED}{node}")).unwrap_or_default();
        format!("{history}{mark} {} {failing_since} {} {error}", self.attempts, self.not_before.0)
    }

    /// Reads that text. An empty one means an unknown history.
    pub fn decode(text: &str) -> Self {
        let mut parts = text.splitn(5, ' ');
        let mut next = || parts.next().unwrap_or_default();
        let mut first = next().splitn(2, DETACHED);
        let history = first.next().unwrap_or_default();
        Self {
            detached_on: first.next().map(str::to_owned),
            history: match history {
                "complete" => History::Complete,
                "local" => History::Local,
                _ => History::Unknown,
            },
            attempts: next().parse().unwrap_or(0),
            failing_since: next().parse::<u64>().ok().filter(|since| *since > 0).map(UnixMillis),
            not_before: UnixMillis(next().parse().unwrap_or(0)),
            error: next().to_owned(),
        }
    }

    /// Returns whether an attempt may have begun.
    pub fn may_have_run(&self) -> bool {
        self.attempts > 0 || self.history == History::Unknown
    }
}
