//! Shows every reason of every node's health that no other finding covers, also one that this command doesn't know.
//!
//! So a new reason needs no code here, and the doctor never finds nothing while health has a reason.

use tumen::__cli::shapes::HealthReason;

use super::survey::Survey;
use super::{Finding, arbiter};

/// Maximum number of named nodes that report the same.
const REPORTERS_NAMED_MAX: usize = 8;

const ADVICE: &str = "The manual's runbooks explain each reason that health reports. If this one persists, read the nodes' logs.";

/// Returns the findings that say the same as a reason under another code.
fn synonyms(code: &str) -> &'static [&'static str] {
    match code {
        "node_lost" | "node_away" | "node_silent" | "node_restarted" | "node_unreachable" => {
            &["node_missing", "node_cut_off", "node_not_joined", "link_cut"]
        }
        "no_plan" | "not_member" => &["not_ready", "node_not_ready"],
        "no_lease" | "no_leader" => &["no_leader", "node_cut_off", "not_ready", "node_not_ready"],
        "partitions_lost" => &["lost"],
        "partitions_stalled" => &["stalled"],
        "partitions_unserved" => &["unserved", "node_cut_off"],
        "copies_missing" => &["too_few_copies", "drain_lacks_nodes", "node_cut_off"],
        "primaries_uneven" => &["uneven"],
        _ => &[],
    }
}

/// Adds the reasons that no finding covers. `own_reasons` are the contacted node's, which may have sent no view.
pub(super) fn add_remaining(found: &mut Vec<Finding>, survey: &Survey, own_reasons: &[HealthReason]) {
    let own = own_reasons.iter().map(|reason| (&*survey.contacted, reason));
    let viewed =
        survey.views.values().flat_map(|view| view.reasons.iter().map(|reason| (&*view.name, reason)));

    let mut remaining: Vec<(&HealthReason, Vec<&str>)> = Vec::new();
    for (reporter, reason) in own.chain(viewed) {
        if found.iter().any(|finding| covers(finding, reporter, reason)) {
            continue;
        }
        match remaining.iter_mut().find(|(other, _)| is_same(reason, other)) {
            Some((_, reporters)) if reporters.contains(&reporter) => {}
            Some((_, reporters)) => reporters.push(reporter),
            None => remaining.push((reason, vec![reporter])),
        }
    }

    let is_general = |reporters: &[&str]| reporters.len() >= survey.views.len();
    found.extend(remaining.iter().map(|(reason, by)| finding(reason, if is_general(by) { &[] } else { by })));

    // A node that was not asked may have a reason.
    if found.is_empty() {
        let advice = "Run `tumen doctor` again, or `tumen health` with the address of that node.";
        for (name, cause) in &survey.not_asked {
            found.push(
                Finding::new("not_asked", format!("The health of {name} is unknown: {cause}."), advice)
                    .about(name),
            );
        }
    }
}

fn covers(finding: &Finding, reporter: &str, reason: &HealthReason) -> bool {
    let subject = reason.node.as_deref().unwrap_or(reporter);
    let is_about = |node: &str| node == subject || (node == reporter && finding.code == "node_cut_off");
    (finding.code == reason.code || synonyms(&reason.code).contains(&finding.code))
        && finding.node.as_deref().is_none_or(is_about)
}

/// The nodes count at different times, so a message with numbers may differ between them.
fn is_same(one: &HealthReason, other: &HealthReason) -> bool {
    one.code == other.code
        && one.node == other.node
        && (!one.numbers.is_empty() || one.message == other.message)
}

/// `reporters` is empty if all nodes report the reason.
fn finding(reason: &HealthReason, reporters: &[&str]) -> Finding {
    let subject = if reason.code.starts_with("arbiter_") { "Arbiter" } else { "Health" };
    let named = reporters[..reporters.len().min(REPORTERS_NAMED_MAX)].join(", ");
    let what = match reporters.len() {
        0 => format!("{subject}: {}.", reason.message),
        1..=REPORTERS_NAMED_MAX => format!("{subject}, as seen by {named}: {}.", reason.message),
        _ => format!("{subject}, as seen by {named} and others: {}.", reason.message),
    };

    // The leak is harmless, because the command exits after it has printed its findings.
    let code = reason.code.clone().leak();
    Finding { code, what, advice: arbiter::advice(&reason.code).unwrap_or(ADVICE), node: reason.node.clone() }
}
