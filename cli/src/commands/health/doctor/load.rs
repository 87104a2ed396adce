//! Tells a busy node from a broken network. Other nodes see both as calls that fail and connections that end.

use tumen::supervision::Trouble;

use super::Finding;
use super::survey::Survey;

/// From this share on, in percent, a node's threads explain failures.
const BUSY_FROM: u8 = 90;

const ADVICE: &str = "`tumen top` shows the busiest actors and methods. Send less, make those handlers cheaper, or add \
                      CPUs or nodes.";

/// Names the nodes whose threads are busy, if something fails that this explains. Otherwise they are no problem.
pub(super) fn findings(survey: &Survey, found: &[Finding]) -> Vec<Finding> {
    let effects = ["calls_failing", "link_cut", "node_cut_off", "node_not_ready", Trouble::Overloaded.code()];
    if !found.iter().any(|finding| effects.contains(&finding.code)) {
        return Vec::new();
    }

    let busy = survey.views.values().filter(|view| view.threads_busy_percent >= BUSY_FROM);
    busy.map(|view| {
        let what =
            format!("The threads of {} are busy {} % of the time.", view.name, view.threads_busy_percent);
        Finding::new("threads_busy", what, ADVICE).about(&view.name)
    })
    .collect()
}

/// Returns whether a node's threads are too busy to serve its connections in time.
pub(super) fn has_busy_threads(survey: &Survey, node: &str) -> bool {
    survey.views.get(node).is_some_and(|view| view.threads_busy_percent >= BUSY_FROM)
        || reports(survey, node, Trouble::Blocking)
}

/// Returns whether a node reports this problem. Other nodes know that even if it is too busy to send its view.
pub(super) fn reports(survey: &Survey, node: &str, problem: Trouble) -> bool {
    let mut reasons = survey.views.values().flat_map(|view| &view.reasons);
    reasons.any(|reason| reason.code == problem.code() && reason.node.as_deref() == Some(node))
}
