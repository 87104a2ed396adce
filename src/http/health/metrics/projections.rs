//! Metrics of the projections in the partitions that this node leads.

use tumen_core::entities::projections::{Lag, short_name};

use super::page::{Kind, Page, Seconds};
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let kinds = node.entity_client().entity_kinds();
    let infos = kinds.all.iter().flat_map(|kind| &kind.projections);
    let mut lags: Vec<Lag> = infos.map(|info| kinds.per_node.backlogs.lag_of(info.name)).collect();
    let missing = kinds.per_node.backlogs.missing().into_iter().filter(|it| it.node == *node.name());
    lags.extend(missing.map(|it| Lag { name: it.name, oldest: Some(it.since), ..Lag::default() }));
    if lags.is_empty() {
        return;
    }

    let mut put = |name, help, read: &dyn Fn(&Lag) -> String| {
        page.family(name, Kind::Gauge, help);
        lags.iter().for_each(|lag| page.sample(&[("projection", short_name(&lag.name))], read(lag)));
    };
    let now = node.runtime().lease_guard().clock().unix();
    let age = |lag: &Lag| Seconds(lag.millis(now).saturating_mul(1000)).to_string();
    put("tumen_projection_lag_seconds", "Age of the oldest change that a projection has not read.", &age);
    put("tumen_projection_waiting", "Entities with unread changes.", &|lag| lag.waiting.to_string());
    put("tumen_projection_failing", "Entities whose last attempt has failed.", &|lag| {
        lag.failing.to_string()
    });
}
