//! Judges this node's calls after each round, and collects the reports of the other members.
//!
//! ```text
//!  CallOutcomes ─▶ Outcomes (core) ─▶ Failures ─▶ topic `calls` ─▶ every node ─▶ health
//! ```
//!
//! A node whose calls succeed sends nothing. A node that doesn't know the topic keeps its values without reading them.

use std::sync::Arc;

use tumen_core::cluster::health::Reason;
use tumen_core::cluster::health::outcomes::{Failures, Outcomes, ROUND, Verdict};
use tumen_core::ids::NodeBoot;

use super::retained_report::RetainedReport;
use crate::calls::outcomes::CallOutcomes;
use crate::cluster::health_monitor::{Health, Source};
use crate::cluster::pubsub::Hub;
use crate::maintenance_timer;
use crate::node::membership::cluster_view::ConnectivityWatch;

/// A report whose numbers change is published again after this many rounds.
const REFRESH_ROUNDS: u32 = 6;

/// The handles that the reports about calls need.
pub(crate) struct CallReports {
    pub(crate) id: NodeBoot,
    pub(crate) hub: Hub,
    pub(crate) connectivity: ConnectivityWatch,
    pub(crate) health: Health,
    pub(crate) counts: Arc<CallOutcomes>,
}

impl CallReports {
    /// Runs until the node stops. It belongs on the control threads, because its rounds measure the age of calls.
    pub(crate) async fn follow(self) {
        let retained = RetainedReport::new(&self.hub, "calls");
        let mut changes = retained.changes();
        let mut outcomes = Outcomes::default();
        let mut own = None;
        let mut failing_rounds = 0_u32;

        loop {
            let mut round = std::pin::pin!(maintenance_timer::pause(ROUND));
            loop {
                self.health.report(Source::ignoring_figures("calls"), self.reason(own.as_ref(), &retained));
                tokio::select! {
                    biased;
                    () = &mut round => break,
                    Some(_) = changes.recv() => {}
                }
            }

            own = self.with_example(self.counts.end_round(&mut outcomes));
            let is_due = own.is_none() || failing_rounds.is_multiple_of(REFRESH_ROUNDS);
            if is_due {
                retained.replace(own.clone());
            }
            failing_rounds = if own.is_some() { failing_rounds + 1 } else { 0 };
        }
    }

    /// Returns the lasting failures, with an entity and its error if the worst receiver has any.
    fn with_example(&self, Verdict { receivers, failures }: Verdict) -> Option<Failures> {
        let mut failures = failures?;
        let worst = receivers.iter().max_by_key(|it| it.failed);
        if let Some(keys) = worst.and_then(|it| self.counts.failing_keys(&it.receiver)) {
            failures.worst = format!("{}, such as {}", failures.worst, keys.example);
        }
        Some(failures)
    }

    fn reason(&self, own: Option<&Failures>, retained: &RetainedReport<Failures>) -> Option<Reason> {
        // Ignore nodes without a session, which can't withdraw their reports.
        let connectivity = self.connectivity.current();
        let others = retained.collect(|it| it.node != self.id.node && connectivity.reached.contains(it));
        let reports: Vec<_> = others.chain(own.map(|own| (self.id.clone(), own.clone()))).collect();

        let (caller, most) = reports.iter().max_by_key(|(_, report)| report.failed)?;
        Some(Reason::CallsFailing {
            failed: reports.iter().map(|(_, report)| report.failed).fold(0, u64::saturating_add),
            calls: reports.iter().map(|(_, report)| report.calls).fold(0, u64::saturating_add),
            worst: format!("from {} to {}", caller.node, most.worst),
        })
    }
}
