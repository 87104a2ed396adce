//! The age of the last backup.

use super::page::{Kind, Page};
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let help = "Time since the last complete backup began. It has no value if the cluster never had one.";
    page.family("tumen_backup_age_seconds", Kind::Gauge, help);
    if let Some(age) = node.restores().backup_age() {
        page.sample(&[], age.as_secs());
    }
}
