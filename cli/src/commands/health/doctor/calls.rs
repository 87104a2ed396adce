//! Compares the calls of all nodes, to find the link, the node or the kind that explains their failures.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tumen::__cli::shapes::RecentCalls;
use tumen::supervision::Trouble;

use super::survey::Survey;
use super::{Finding, load};

const CODE: &str = "calls_failing";
/// Maximum number of findings.
const FINDINGS_MAX: usize = 8;
/// Number of failing keys from which the cause is probably not in the keys.
const KEYS_OF_OUTAGE: u64 = 3;

/// The calls from one node to one kind on one node.
#[derive(Clone, Copy)]
struct Path<'a> {
    from: &'a str,
    calls: &'a RecentCalls,
    /// The end whose load explains failures, so that the link between them is no suspect.
    busy_node: Option<&'a str>,
    /// The receiver's disk or memory is full, so it rejects writes.
    is_to_full_node: bool,
}

/// A possible cause that several paths share. If two explain the failures equally well, the earlier variant is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect<'a> {
    Kind { role: &'a str, kind: &'a str },
    Node(&'a str),
    Link { from: &'a str, to: &'a str },
    KindOnNode { role: &'a str, kind: &'a str, node: &'a str },
    LinksOf(&'a str),
}

/// Explains the reason `calls_failing`, if a node has it.
pub(super) fn findings(survey: &Survey) -> Vec<Finding> {
    let views = || survey.views.values();
    if views().flat_map(|view| &view.reasons).all(|reason| reason.code != CODE) {
        return Vec::new();
    }
    let mut paths: Vec<Path<'_>> = views()
        .flat_map(|view| view.calls.iter().map(|calls| Path::new(survey, &view.name, calls)))
        .collect();

    // One bad key fails on its node whatever else works there, so it is no evidence against a node or a link.
    let of_keys: Vec<_> = paths.extract_if(.., |it| it.fails_for_few_keys()).collect();
    let mut found: Vec<_> = key_finding(&of_keys).into_iter().collect();
    while found.len() < FINDINGS_MAX {
        let best = best_suspects(&paths);
        let Some((first, others)) = best.split_first() else { break };
        let explained: Vec<_> =
            paths.extract_if(.., |it| it.fails() && it.suspects().contains(first)).collect();
        found.push(finding(*first, others, &explained));
    }
    found
}

fn key_finding(paths: &[Path<'_>]) -> Option<Finding> {
    let examples: BTreeSet<_> =
        paths.iter().filter_map(|path| Some((&path.calls.kind, path.calls.example.as_ref()?))).collect();
    let examples: Vec<_> =
        examples.iter().take(FINDINGS_MAX).map(|(kind, example)| format!("{kind} {example}")).collect();
    if examples.is_empty() {
        return None;
    }

    let what =
        format!("Calls keep failing for only one or two keys of a kind, such as {}.", examples.join("; "));
    let advice = "Read the error, and check the data of that key or the state of that child. `tumen actors` shows \
                  whether its actor is stuck or keeps crashing.";
    Some(Finding::new(CODE, what, advice))
}

/// Returns the suspects with the best score: each failing path speaks against its suspects, and each other one for them.
fn best_suspects<'a>(paths: &[Path<'a>]) -> Vec<Suspect<'a>> {
    let mut scores: BTreeMap<Suspect<'a>, i64> = BTreeMap::new();
    for suspect in paths.iter().filter(|path| path.fails()).flat_map(Path::suspects) {
        *scores.entry(suspect).or_default() += 1;
    }
    for suspect in paths.iter().filter(|path| !path.fails()).flat_map(Path::suspects) {
        scores.entry(suspect).and_modify(|score| *score -= 1);
    }

    let best = scores.values().max().copied();
    scores.into_iter().filter(|(_, score)| Some(*score) == best).map(|(suspect, _)| suspect).collect()
}

fn finding(first: Suspect<'_>, others: &[Suspect<'_>], explained: &[Path<'_>]) -> Finding {
    let mut names = vec![first.to_string()];
    for other in others {
        let is_special = matches!(other, Suspect::KindOnNode { .. } | Suspect::LinksOf(_));
        if !is_special && explained.iter().all(|path| path.suspects().contains(other)) {
            names.push(other.to_string());
        }
    }

    let failed: u64 = explained.iter().map(|path| path.calls.failed).sum();
    let calls: u64 = explained.iter().map(|path| path.calls.calls).sum();
    let example = explained.iter().find_map(|path| path.calls.example.as_ref());
    let example = example.map(|example| format!(", such as the call to {example}")).unwrap_or_default();
    let what = format!(
        "Calls keep failing ({failed} of the last {calls}){example}. The fault lies with {}.",
        names.join(", or ")
    );
    let advice = match first {
        // A full node rejects all its callers alike, so it doesn't explain a fault of links.
        Suspect::Kind { .. } | Suspect::KindOnNode { .. } | Suspect::Node(_)
            if explained.iter().all(|path| path.is_to_full_node) =>
        {
            "These calls go to a node that is too full to accept writes. Free some space first, and then run \
             `tumen doctor` again."
        }
        _ if explained.iter().all(|path| path.busy_node.is_some()) => {
            "Busy actors or threads delay these calls. `tumen top` shows them. If their handlers are waiting, \
             check what they wait for, such as a pool or another service."
        }
        _ if names.len() > 1 => {
            "The recent calls don't show which of these is the cause. Read the callers' errors and `tumen actors`, or send \
             the same calls through another node."
        }
        Suspect::Kind { .. } | Suspect::KindOnNode { .. } => {
            "Check what this actor's handlers and start code wait for, such as a pool or another service, and \
             check the last deploy. Read the callers' errors and `tumen actors`."
        }
        Suspect::Node(_) => {
            "Check that node's load, its log and the services that it uses. `tumen drain NODE` moves its actors \
             away."
        }
        Suspect::Link { .. } | Suspect::LinksOf(_) => {
            "Check the network, the firewalls and the proxies between the cluster ports (`tumen nodes`), and the caller's load."
        }
    };
    Finding::new(CODE, what, advice)
}

fn is_full(survey: &Survey, node: &str) -> bool {
    let mut reasons = survey.views.values().flat_map(|view| &view.reasons);
    reasons.any(|it| matches!(&*it.code, "disk_full" | "memory_full") && it.node.as_deref() == Some(node))
}

impl<'a> Path<'a> {
    fn new(survey: &Survey, from: &'a str, calls: &'a RecentCalls) -> Self {
        let busy_node = match calls.node.as_deref() {
            Some(to)
                if load::has_busy_threads(survey, to) || load::reports(survey, to, Trouble::Overloaded) =>
            {
                Some(to)
            }
            _ => load::has_busy_threads(survey, from).then_some(from),
        };
        let is_to_full_node = calls.node.as_deref().is_some_and(|to| is_full(survey, to));
        Self { from, calls, busy_node, is_to_full_node }
    }

    const fn fails(&self) -> bool {
        self.calls.failed > 0
    }

    /// A timeout has no example until it has expired, and a saturated or full node explains the failures of any key.
    fn fails_for_few_keys(&self) -> bool {
        self.fails()
            && self.calls.failing_keys.is_some_and(|keys| keys < KEYS_OF_OUTAGE)
            && self.busy_node.is_none()
            && !self.is_to_full_node
    }

    fn suspects(&self) -> Vec<Suspect<'a>> {
        let RecentCalls { node, role, kind, .. } = self.calls;
        let mut suspects = vec![Suspect::Kind { role, kind }];
        let Some(node) = node else { return suspects };

        suspects.extend([Suspect::Node(node), Suspect::KindOnNode { role, kind, node }]);
        if self.fails()
            && let Some(busy) = self.busy_node
        {
            if busy != node {
                suspects.push(Suspect::Node(busy));
            }
        } else if node != self.from {
            let link = Suspect::Link { from: self.from, to: node };
            suspects.extend([link, Suspect::LinksOf(self.from), Suspect::LinksOf(node)]);
        }
        suspects
    }
}

impl fmt::Display for Suspect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kind { role, kind } => write!(f, "the {role} kind {kind}"),
            Self::Node(node) => write!(f, "the node {node}"),
            Self::Link { from, to } => write!(f, "the link from {from} to {to}"),
            Self::KindOnNode { role, kind, node } => write!(f, "the {role} kind {kind} on {node}"),
            Self::LinksOf(node) => write!(f, "the links of {node}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Returns the faults that are named if these nodes call two kinds on three nodes. `fails` gets caller, receiver and kind.
    fn faults(callers: &[&str], fails: fn(&str, &str, &str) -> bool) -> Vec<String> {
        let found = findings(&survey(callers, fails));
        found.iter().map(|it| it.what.split_once("lies with ").unwrap().1.to_owned()).collect()
    }

    fn survey(callers: &[&str], fails: fn(&str, &str, &str) -> bool) -> Survey {
        let mut survey = Survey::default();
        for from in callers {
            let view = survey.views.entry((*from).to_owned()).or_default();
            view.name = (*from).to_owned();
            view.reasons =
                from_value(json!([{ "code": CODE, "status": "degraded", "message": "", "numbers": {} }]))
                    .unwrap();
            for (to, kind) in ["a", "b", "c"].into_iter().flat_map(|to| [(to, "cart"), (to, "user")]) {
                let failed = u64::from(fails(from, to, kind));
                let calls =
                    json!({ "node": to, "role": "entity", "kind": kind, "calls": 4, "failed": failed });
                view.calls.push(from_value(calls).unwrap());
            }
        }
        survey
    }

    fn findings_while_b_is_full(fails: fn(&str, &str, &str) -> bool) -> Vec<Finding> {
        let mut survey = survey(&["a", "b", "c"], fails);
        let full =
            json!({ "code": "disk_full", "status": "degraded", "message": "", "numbers": {}, "node": "b" });
        survey.views.get_mut("b").unwrap().reasons.push(from_value(full).unwrap());
        findings(&survey)
    }

    #[test]
    fn busy_threads_are_not_taken_for_a_broken_link() {
        let mut survey = survey(&["a", "b", "c"], |from, to, _| (from == "b") != (to == "b"));
        assert!(findings(&survey)[0].advice.contains("firewalls"));

        survey.views.get_mut("b").unwrap().threads_busy_percent = 100;
        let found = findings(&survey);
        assert_eq!(found.len(), 1);
        assert!(found[0].what.ends_with("the node b."), "{found:?}");
        assert!(found[0].advice.contains("tumen top"), "{found:?}");
        assert_eq!(load::findings(&survey, &found)[0].node.as_deref(), Some("b"));
        assert_eq!(load::findings(&survey, &[]), []);
    }

    #[test]
    fn only_the_failures_on_a_full_node_are_explained_by_its_room() {
        let found = findings_while_b_is_full(|from, to, _| to == "b" || (from, to) == ("a", "c"));
        assert_eq!(found.len(), 2);
        assert!(found[0].advice.contains("too full to accept writes"), "{found:?}");
        assert!(found[1].advice.contains("firewalls"), "{found:?}");
    }

    #[test]
    fn a_broken_link_to_a_full_node_keeps_its_advice() {
        let found = findings_while_b_is_full(|from, to, _| (from, to) == ("a", "b"));
        assert!(found[0].advice.contains("firewalls"), "{found:?}");
    }

    #[test]
    fn the_common_part_of_the_failures_is_named() {
        let all = ["a", "b", "c"];
        assert_eq!(faults(&all, |from, to, _| from == "a" && to == "b"), ["the link from a to b."]);
        assert_eq!(faults(&all, |from, to, _| (from == "b") != (to == "b")), ["the links of b."]);
        assert_eq!(faults(&all, |_, to, _| to == "b"), ["the node b."]);
        assert_eq!(faults(&all, |_, _, kind| kind == "cart"), ["the entity kind cart."]);
        assert_eq!(faults(&all, |_, to, kind| to == "b" && kind == "cart"), ["the entity kind cart on b."]);
        assert_eq!(
            faults(&all, |_, to, kind| to == "b" || kind == "cart"),
            ["the entity kind cart.", "the node b."]
        );
    }

    #[test]
    fn one_caller_cannot_tell_a_node_from_a_link() {
        assert_eq!(faults(&["a"], |_, to, _| to == "b"), ["the node b, or the link from a to b."]);
    }
}
