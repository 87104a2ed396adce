//! Decides when a backup starts over.
//!
//! Each primary keeps its share of the consistent snapshot only for itself, so a snapshot is lost whenever a partition moves.
//! A rolling deploy moves partitions again and again. Such attempts don't count: the backup waits for a calm moment, and completes
//! between two restarts or after the last.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tumen::__cli::shapes::BackupContents;

use super::contents;
use crate::commands::backup::missing::{is_unavailable, needs_new_consistent_snapshot};
use crate::commands::client::{CliError, Client};

/// Number of attempts that may fail while the cluster doesn't change.
const FAILURES_MAX: u32 = 5;
/// Time for which the cluster must not have changed before an attempt. It grows with each failure that counts, because an
/// attempt that met damaged data needs the time for its repair.
const CALM_FOR: Duration = Duration::from_secs(2);
/// Time since the first failure after which no further attempt begins.
const RETRY_FOR: Duration = Duration::from_secs(3600);
/// Time for which the contacted node may be away, as in its own restart.
const AWAY_MAX: Duration = Duration::from_secs(120);

/// The failed attempts of one backup.
#[derive(Default)]
pub(super) struct Retries {
    first_at: Option<Instant>,
    failures: u32,
}

impl Retries {
    /// Waits for the next attempt after a failed one, which began when the cluster had the contents `before`. Returns its present
    /// contents, because a deploy may have added a kind.
    ///
    /// # Errors
    /// The backup has failed for good.
    pub(super) fn wait(
        &mut self,
        client: &Client,
        before: &BackupContents,
        err: CliError,
    ) -> Result<BackupContents, CliError> {
        if !is_unavailable(&err) && !needs_new_consistent_snapshot(&err) && !is_node_away(&err) {
            return Err(err);
        }
        eprintln!("warning: the backup starts over when the cluster is calm: {err}");
        let first_at = *self.first_at.get_or_insert_with(Instant::now);

        let mut present = contents_when_back(client)?;
        while first_at.elapsed() < RETRY_FOR {
            sleep(CALM_FOR * self.failures.max(1));
            let earlier = std::mem::replace(&mut present, contents_when_back(client)?);
            if present.id != before.id {
                return Err(CliError::Backup(format!("{} belongs to another cluster now", client.base())));
            }
            if present.version == earlier.version {
                self.failures += u32::from(present.version == before.version);
                return if self.failures < FAILURES_MAX { Ok(present) } else { Err(err) };
            }
        }
        Err(CliError::Backup(format!("the cluster has kept changing for an hour: {err}")))
    }
}

/// Returns the cluster's contents, and waits for them while the contacted node is away.
pub(super) fn contents_when_back(client: &Client) -> Result<BackupContents, CliError> {
    let begun = Instant::now();
    let mut has_warned = false;
    loop {
        match contents(client) {
            Err(err) if is_node_away(&err) && begun.elapsed() < AWAY_MAX => {
                if !std::mem::replace(&mut has_warned, true) {
                    eprintln!("warning: the backup waits up to {} s for its node: {err}", AWAY_MAX.as_secs());
                }
                sleep(CALM_FOR / 4);
            }
            ended => return ended,
        }
    }
}

/// Returns whether the contacted node is stopping, down, or not in its cluster yet. A proxy's error page is `Unexpected`.
fn is_node_away(error: &CliError) -> bool {
    match error {
        CliError::Rejected(reason) => ["stopping", "no_plan"].contains(&&*reason.code),
        other => matches!(
            other,
            CliError::Unreachable { .. } | CliError::NoResponse { .. } | CliError::Unexpected { .. }
        ),
    }
}
