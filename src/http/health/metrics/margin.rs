//! Metrics of the margin. Only voters have samples, because only they know which replicas count.

use super::page::{Kind, Page};
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let margin = node.margins().own();

    page.family("tumen_margin", Kind::Gauge, "Number of nodes, or of zones, that may fail together.");
    if let Some(margin) = &margin {
        page.sample(&[("of", "nodes")], margin.survives.nodes);
        page.sample(&[("of", "zones")], margin.survives.zones);
    }

    let help = "1 if the margin is smaller than the nodes allow, or than they allowed before a loss.";
    page.family("tumen_margin_short", Kind::Gauge, help);
    if let Some(margin) = &margin {
        page.sample(&[], u8::from(margin.shortfall.is_some()));
    }
}
