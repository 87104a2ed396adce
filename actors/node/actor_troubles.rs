//! Checks this node's actors, and collects the reports of the other members.
//!
//! ```text
//!  Watchdog ─▶ TroubleReport ─▶ topic `actors` ─▶ every node ─▶ health, `tumen actors`
//! ```
//!
//! A node without troubles sends nothing. Nodes without `Feature::Supervision` keep the topic's values without reading them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::topics::{MESSAGE_LEN_MAX, Topic};
use tumen_core::ids::NodeName;
use tumen_core::supervision::TroubleReport;

use super::parts::NodeParts;
use crate::codec;
use crate::opaque::Opaque;
use crate::supervision::{PauseWatch, Watchdog};
use crate::upkeep;

/// A report whose kinds and numbers stay the same is published again after this time, for its ages and details.
const REFRESH_EVERY: Duration = Duration::from_secs(3);

/// Runs until the node stops. It belongs on the control threads, because handlers can block all others.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>, silence_grace: Duration) {
    let topic = Topic::new("actors").expect("a short name");
    let overseer = parts.runtime.lease_guard.overseer();
    let mut watchdog = Watchdog::new(overseer.clone());
    let mut pause_watch = PauseWatch::new(overseer.clone(), silence_grace);
    let mut published = Arc::<TroubleReport>::default();
    let mut published_at = parts.clock.now();
    loop {
        upkeep::pause(Watchdog::CHECK_EVERY).await;
        pause_watch.check();
        let own = watchdog.check();
        let now = parts.clock.now();
        let is_outdated = own != published && now.since(published_at) >= REFRESH_EVERY;
        if (is_outdated || !own.resembles(&published)) && publish(&parts, &topic, &own) {
            published = Arc::clone(&own);
            published_at = now;
        }
        let mut reports = reports_of_others(&parts, &topic);
        if !own.kinds.is_empty() {
            reports.insert(parts.id.node.clone(), own);
        }
        parts.view.health.report_actors(reports);
    }
}

/// Returns whether the report was published.
fn publish(parts: &NodeParts, topic: &Topic, report: &TroubleReport) -> bool {
    if report.kinds.is_empty() {
        parts.hub.release(topic);
        return true;
    }
    let published = parts.hub.retain(topic, codec::pack(report));
    published
        .inspect_err(|error| tracing::debug!(%error, "report about actors not published, retrying"))
        .is_ok()
}

fn reports_of_others(parts: &NodeParts, topic: &Topic) -> BTreeMap<NodeName, Arc<TroubleReport>> {
    let mut reports = BTreeMap::new();
    let Some(snapshot) = parts.view.snapshots.newest() else { return reports };
    for message in parts.hub.current(topic) {
        if message.publisher.node != parts.id.node
            && snapshot.names(&message.publisher)
            && let Ok(report) = codec::decode::<TroubleReport>(&message.body, MESSAGE_LEN_MAX)
        {
            reports.insert(message.publisher.node.clone(), Arc::new(report));
        }
    }
    reports
}
