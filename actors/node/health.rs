//! Collects the facts that only some nodes can observe, so that every node can assess the cluster's health.
//!
//! A problem, such as a stuck actor, is reported in these steps:
//!
//! 1. The file for that sort of problem, here `actor_reports`, checks this node at intervals.
//! 2. `retained_report` publishes the finding on a topic that retains each node's last report.
//! 3. On every node, the same file reads the reports of all members, and passes them to the health monitor.
//! 4. The monitor announces each change of health as one of the `events`.
//!
//! `periodic_checks` covers what no event reports, and `crashes` reports code that terminates the process.

pub(crate) mod actor_reports;
pub(crate) mod call_reports;
pub(crate) mod crashes;
pub(crate) mod entity_reports;
pub(crate) mod events;
pub(crate) mod link_reports;
pub(crate) mod message_reports;
pub(crate) mod partition_reports;
pub(crate) mod periodic_checks;
pub(crate) mod projection_reports;
pub(crate) mod retained_report;
pub(crate) mod work_reports;
