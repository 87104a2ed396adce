//! Reports when the holders of a name exit. A monitor only reads this node's table, so it has no queue and costs other
//! nodes nothing.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::names::registry::claim::Blameless;
use tumen_core::names::{Name, Reason, directory_of};

use super::directory_client::DirectoryClient;
use super::table::NameWatch;
use crate::maintenance_timer;

/// Interval at which a name without a claim is checked, until it is certain to be free. Nothing else announces that.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for the directory to confirm that a name is free.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// The exit of a name's holder.
#[derive(Debug)]
pub struct HolderEnd {
    /// The reason.
    pub reason: Reason,
    /// True if the name belongs to a child that starts again.
    pub will_restart: bool,
}

/// A monitor of one name.
pub struct NameMonitor {
    name: Name,
    directories: DirectoryClient,
    watch: NameWatch,
    /// Number of exits that were already reported, or happened before the monitor was created.
    seen: u64,
    is_over: bool,
}

impl NameMonitor {
    pub(crate) fn new(name: Name, directories: DirectoryClient) -> Self {
        let watch = directories.table.watch(&name);
        Self { seen: watch.end_count(), name, directories, watch, is_over: false }
    }

    /// Waits for the next exit. Several exits since the last call count as one. Returns `None` if the name had already
    /// become free.
    pub async fn next(&mut self) -> Option<HolderEnd> {
        let mut is_confirmed = false;
        while !self.is_over {
            let DirectoryClient { table, reclaims, .. } = &self.directories;
            // Check `is_pending` before and after the lookup. A name that is claimed again is marked as pending before
            // it leaves the table, and is back in the table before the mark is removed.
            let was_pending = reclaims.is_pending(&self.name);
            let claim = table.claim(&self.name);
            let is_free = claim.is_none() && !was_pending && !reclaims.is_pending(&self.name);
            let instance = claim.as_ref().filter(|claim| claim.node().is_some()).map(|claim| claim.number);
            let end = self.watch.end_after(self.seen);

            match end {
                Some(end) if instance == Some(end.number) => self.watch.changed().await,
                Some(end) => {
                    self.seen = end.nth;
                    self.is_over = is_free || !end.will_restart;
                    return Some(HolderEnd { reason: end.reason, will_restart: !self.is_over });
                }
                None if is_free && is_confirmed => {
                    self.is_over = true;
                    let reason = Reason::from(Blameless::NoHolder);
                    return Some(HolderEnd { reason, will_restart: false });
                }
                // Another node may have registered the name a moment ago.
                None if is_free => {
                    let deadline = Instant::now() + CONFIRM_WITHIN;
                    is_confirmed =
                        self.directories.catch_up(directory_of(&self.name), deadline).await.is_ok();
                    if !is_confirmed {
                        maintenance_timer::timeout(CHECK_EVERY, self.watch.changed()).await;
                    }
                }
                None if claim.is_some() => {
                    is_confirmed = false;
                    self.watch.changed().await;
                }
                None => {
                    is_confirmed = false;
                    maintenance_timer::timeout(CHECK_EVERY, self.watch.changed()).await;
                }
            }
        }
        None
    }
}
