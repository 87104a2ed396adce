//! Nobody notices a deploy: no actor is away for long, the nodes are even afterwards, and a broken release stops at its first node.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::application::{Release, Role};
use super::promises::Verdict;
use super::{Life, Platform};
use crate::SECOND;
use crate::http_client::HttpClient;

/// Longest time from the end of a child's stop hook to its next start, and longest time of a request.
const AWAY_MAX: Duration = SECOND;
/// A release that works passes its gate in less time.
const GATE_WITHIN: Duration = Duration::from_secs(5);
/// A node is less than this many children from its share. Rounding takes one, and a single move isn't worth a restart.
const OFF_SHARE: usize = 2;

/// The times for which actors were away during one step.
#[derive(Default)]
pub(super) struct Absences {
    stopped_at: BTreeMap<String, Instant>,
    pub(super) too_long: Vec<String>,
}

impl Absences {
    pub(super) fn handle_stop(&mut self, id: &str) {
        self.stopped_at.insert(id.to_owned(), Instant::now());
    }

    pub(super) fn handle_start(&mut self, id: &str) {
        if let Some(stopped_at) = self.stopped_at.remove(id) {
            self.handle_wait(id, stopped_at.elapsed());
        }
    }

    pub(super) fn handle_wait(&mut self, actor: &str, time: Duration) {
        if time > AWAY_MAX {
            tracing::info!(actor, ?time, "actor was away for long");
            self.too_long.push(format!("{actor} for {time:?}"));
        }
    }
}

impl Life {
    /// Gives one node a release in which children can't start, and takes it back.
    pub(super) async fn try_canary(&self) {
        // Each node tries a set or a kind with several children. An only child is tried before the last old node stops.
        let mut broken: &[Role] =
            &[Role::Office, Role::Import, Role::Step, Role::Job, Role::Shard, Role::Helper];
        if self.orders().shards > 1 {
            broken = self.pick(&[broken, &[Role::Shard]]);
        }

        let release = self.orders().release;
        self.cluster.deploy(Release { broken, ..release }.setup(self.platform));
        let mut canary = self.pick(&self.cluster.numbers());
        match self.platform {
            Platform::Disks => self.cluster.restart(canary).await,
            Platform::Pods => canary = self.cluster.add_node().await,
        }
        self.cluster.settle().await;

        let client = HttpClient::at(&self.cluster, canary);
        let begun = Instant::now();
        let mut reason = String::new();
        while begun.elapsed() < GATE_WITHIN {
            let (status, body) = client.send("GET /ready?actors=tried", "").await;
            assert_eq!(status, 503, "a release without {broken:?} has passed its first node");
            reason = body;
            sleep(SECOND / 2).await;
        }
        assert!(reason.contains("this release is broken"), "the gate doesn't name the error: {reason}");

        self.cluster.deploy(release.setup(self.platform));
        match self.platform {
            Platform::Disks => self.cluster.restart(canary).await,
            Platform::Pods => self.cluster.remove_node(canary).await,
        }
        self.cluster.settle().await;
    }

    pub(super) fn check_spread(&self) -> Verdict {
        if !self.orders().release.rebalances {
            return Ok(());
        }

        let children = self.cluster.any_node().which_children("", 100).unwrap_or_default();
        let mut loads: BTreeMap<usize, usize> =
            self.cluster.numbers().into_iter().map(|number| (number, 0)).collect();
        for host in children.iter().filter_map(|child| child.stage.node()) {
            *loads.entry(self.cluster.number_of(&host.node)).or_default() += 1;
        }

        let nodes = loads.len();
        if loads.values().any(|load| (load * nodes).abs_diff(children.len()) >= OFF_SHARE * nodes) {
            return Err(format!("the children are uneven: {loads:?}"));
        }
        Ok(())
    }
}
