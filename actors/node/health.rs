//! Health.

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
