//! Remembers the processes that have disappeared without a graceful stop. A crashed pod returns under a new name, so
//! nothing but this list connects its crashes.

use std::collections::VecDeque;
#[cfg(feature = "http")]
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::NodeBoot;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::snapshot::Snapshot;

#[cfg(feature = "http")]
const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// Each process is a series of a metric.
const REMEMBERED_MAX: usize = 32;

/// The lost processes, the oldest first.
#[derive(Debug, Default)]
pub(super) struct LostNodes(VecDeque<(Instant, NodeBoot)>);

impl LostNodes {
    /// Compares two successive snapshots, which belong to different generations after a takeover.
    pub(super) fn handle_snapshot(&mut self, before: &Snapshot, after: &Snapshot) {
        // A node that stops gracefully is `Leaving` first.
        for member in before.servers().filter(|member| member.status == Status::Up) {
            let is_lost = match after.member(member.name().as_str()) {
                Some(next) => next.status == Status::Lost || next.id() != member.id(),
                None => after.generation != before.generation,
            };
            if is_lost && self.0.iter().all(|(_, known)| known != member.id()) {
                self.0.push_back((Instant::now(), member.id().clone()));
            }
        }
        self.0.drain(..self.0.len().saturating_sub(REMEMBERED_MAX));
    }

    #[cfg(feature = "http")]
    pub(super) fn recent(&self) -> Vec<NodeBoot> {
        self.0.iter().filter(|(at, _)| at.elapsed() < REMEMBERED_FOR).map(|(_, boot)| boot.clone()).collect()
    }
}
