//! Sends a node's reports about its children to the primaries of their directories, in a form that each can read.

use bytes::Bytes;
use tumen_core::SortedMap;
use tumen_core::ids::{Kind, NodeBoot, PartitionId};
use tumen_core::names::Name;
use tumen_core::names::children::running_children::NodeReport;
use tumen_core::supervision::Exit;

use super::child::ChildKinds;
use super::directory_agent::SupervisionContext;
use super::supervision_link::SupervisionMessage;

/// Approximate maximum length of a message with reports.
const REPORTS_LEN: usize = 1 << 20;

pub(crate) struct ReportSender<'a> {
    pub(crate) context: &'a SupervisionContext,
    pub(crate) kinds: &'a ChildKinds,
}

impl ReportSender<'_> {
    /// Sends these reports to each directory's primary, if this node knows it. Lost reports are sent again.
    pub(crate) fn send(&self, reports: SortedMap<PartitionId, Vec<NodeReport>>) {
        if reports.is_empty() {
            return;
        }

        let mut by_node: SortedMap<NodeBoot, Vec<(PartitionId, NodeReport)>> = SortedMap::new();
        let Some(cluster) = self.context.link.cluster() else { return };
        let table = self.context.router.routing_table();
        for (directory, reports) in reports {
            if let Ok(located) = table.primary_of(directory) {
                let reports = self.with_pauses(reports).into_iter().map(|report| (directory, report));
                by_node.entry(located.primary.clone()).or_default().extend(reports);
            }
        }
        drop(table);

        for (node, reports) in by_node {
            let mut batch = Vec::new();
            let mut len = 0;
            for (directory, report) in reports {
                len += len_of(&report);
                // The data that many children hand over together may exceed the limit of one message, and such a
                // message would never arrive.
                if len > REPORTS_LEN && !batch.is_empty() {
                    let reports = std::mem::take(&mut batch);
                    self.context.link.send(&node, SupervisionMessage::Reports { cluster, reports });
                    len = len_of(&report);
                }
                match batch.last_mut() {
                    Some((of, reports)) if *of == directory => reports.push(report),
                    _ => batch.push((directory, vec![report])),
                }
            }
            self.context.link.send(&node, SupervisionMessage::Reports { cluster, reports: batch });
        }
    }

    /// Puts the kinds' restart delays before reports that may cause a restart.
    fn with_pauses(&self, reports: Vec<NodeReport>) -> Vec<NodeReport> {
        if !reports.iter().any(|it| {
            matches!(
                it,
                NodeReport::NotStarted { .. } | NodeReport::Ended { .. } | NodeReport::Refused { .. }
            )
        }) {
            return reports;
        }
        let pauses = |kind: &Kind| {
            let policy = self.kinds.policy(kind);
            NodeReport::Pauses {
                kind: kind.clone(),
                first: policy.first_pause(),
                longest: policy.longest_pause(),
            }
        };
        self.kinds.iter().map(pauses).chain(reports).collect()
    }
}

/// Approximate length of an encoded report.
fn len_of(report: &NodeReport) -> usize {
    let name = |name: &Name| 64 + name.as_bytes().len();
    match report {
        NodeReport::Started { name: of, .. } | NodeReport::HolderGone { name: of, .. } => name(of),
        NodeReport::NotStarted { name: of, reason, .. } => name(of) + reason.to_string().len(),
        NodeReport::Ended { name: of, exit, handover_state, .. } => {
            let reason = match exit {
                Some(Exit::Failed(reason)) => reason.len(),
                Some(Exit::Normal) | None => 0,
            };
            name(of) + reason + handover_state.as_ref().map_or(0, Bytes::len)
        }
        NodeReport::Restarted { name: of, handover_state, .. } => name(of) + handover_state.len(),
        NodeReport::Refused { name: of, reason, handover_state, .. } => {
            name(of) + reason.len() + handover_state.len()
        }
        NodeReport::Pauses { kind, .. } => 64 + kind.as_str().len(),
        NodeReport::Audited => 16,
    }
}
