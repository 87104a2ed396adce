//! Problems that only the views of several nodes reveal, and corrections of the contacted node's own conclusions.

use std::collections::BTreeSet;

use tumen::__cli::shapes::{Cluster, NodeView};

use super::survey::Survey;
use super::{Finding, load};

/// Maximum number of listed links.
const LINKS_NAMED_MAX: usize = 16;

const REJOINS: &str = "Do not recover the cluster. Restore the node's connections; it then rejoins automatically \
    within seconds. If the network works and the node stays isolated, restart that node.";

/// Differences between the views. `version` is a snapshot that every node should know by now.
pub(super) fn differences(cluster: &Cluster, survey: &Survey, version: u64) -> Vec<Finding> {
    let links = broken_links(survey);
    let mut found = link_findings(survey, &links);
    let has_broken_link = |name: &str| links.iter().any(|(a, b)| *a == name || *b == name);
    let is_up = |name: &str| cluster.nodes.iter().any(|node| node.name == name && node.state == "up");

    for view in survey.views.values().filter(|view| view.name != survey.contacted) {
        let name = &*view.name;
        let mut add = |code, what, advice| found.push(Finding::new(code, what, advice).about(name));
        if let Some((ours, theirs)) = cluster.id.as_ref().zip(view.cluster_id.as_ref())
            && ours != theirs
        {
            let what = format!("{name} is in the cluster {theirs}, but the contacted node is in {ours}.");
            add(
                "cluster_differs",
                what,
                "Restore the connections between them, and run `tumen doctor` again.",
            );
        } else if has_broken_link(name) || !is_up(name) {
            // The broken link or the node's state explains all other differences.
        } else if let Some(reason) = &view.not_ready {
            let advice = "Retry in a moment. If the node does not become ready, read its log.";
            add("node_not_ready", format!("{name} is not ready: {reason}."), advice);
        } else if view.version < version {
            let what = format!(
                "{name} is behind: it has version {} of the partition assignment, while other \
                 nodes have version {version}.",
                view.version
            );
            add(
                "node_behind",
                what,
                "Check that node's load and `tumen_peer_round_trip_seconds`, and read its log.",
            );
        } else if let Some((ours, theirs)) = cluster.leader.as_ref().zip(view.leader.as_ref())
            && ours != theirs
        {
            let what =
                format!("{name} reports {theirs} as the leader, but the contacted node reports {ours}.");
            add(
                "leader_differs",
                what,
                "Retry in a moment. If elections continue, check the round trips between the voters.",
            );
        }
    }
    found
}

/// Pairs of running nodes without a connection, the smaller name first.
fn broken_links(survey: &Survey) -> BTreeSet<(&str, &str)> {
    let mut links = BTreeSet::new();
    for NodeView { name, disconnected, .. } in survey.views.values() {
        for other in disconnected.iter().filter(|other| survey.running.contains(*other)) {
            // A node without a snapshot knows no members, and so lists no connections.
            let may_be_connected = |view: &NodeView| view.version == 0 || view.connected.contains(name);
            if !survey.views.get(other).is_some_and(may_be_connected) {
                links.insert((name.min(other).as_str(), name.max(other).as_str()));
            }
        }
    }
    links
}

fn link_findings(survey: &Survey, links: &BTreeSet<(&str, &str)>) -> Vec<Finding> {
    let advice = "Check the network and the firewalls between their cluster ports (`tumen nodes`). If one node \
        rejects the other's cookie or certificate, their logs show the cause. `tumen health` shows whether \
        a third node relays their messages.";
    let advice_if_busy = "One of these nodes has busy threads, which can make its connections drop. Lower its load \
        first: `tumen top` shows the cause. If the nodes stay disconnected, check the network.";

    let mut found = Vec::new();
    for (a, b) in links.iter().take(LINKS_NAMED_MAX) {
        let what = format!(
            "The link between {a} and {b} is cut: both nodes are running, but they are not connected."
        );
        let is_busy = load::has_busy_threads(survey, a) || load::has_busy_threads(survey, b);
        found.push(Finding::new("link_cut", what, if is_busy { advice_if_busy } else { advice }));
    }
    if links.len() > LINKS_NAMED_MAX {
        let what = format!("{} more links are cut.", links.len() - LINKS_NAMED_MAX);
        found.push(Finding::new("link_cut", what, found[0].advice));
    }
    found
}

/// Problems that a node detects only about itself.
pub(super) fn local_problems(survey: &Survey) -> Vec<Finding> {
    let mut found = Vec::new();
    for NodeView { name, reasons, violations, lacks_crash_record, .. } in survey.views.values() {
        if *lacks_crash_record {
            let what = format!(
                "{name} has no writable directory, so it can't record which code crashed it, and \
                 runs that code again after a restart."
            );
            let advice = "Give the node a --state-dir that outlives its process. In a pod without volumes, mount an \
                emptyDir at $XDG_RUNTIME_DIR instead.";
            found.push(Finding::new("crash_record_off", what, advice).about(name));
        }
        for reason in reasons {
            let (code, state) = match &*reason.code {
                "certificate_expires" => ("certificate_expires", "soon"),
                "certificate_expired" => ("certificate_expired", "now"),
                _ => continue,
            };
            let what = format!("A certificate must be replaced {state}: {}.", reason.message);
            let advice = "Renew a node's certificate with `tumen certs issue NAME --force`, and copy both files to \
                the node. To replace a certificate authority, first create a new one with \
                `tumen certs init --dir next` and append it to all CA files.";
            found.push(Finding::new(code, what, advice).about(name));
        }
        if *violations > 0 && *name != survey.contacted {
            let what = format!("{name} has detected {violations} violations of invariants.");
            let advice = "This is a bug in tumen. Save that node's GET /invariants and the nodes' logs, and report it.";
            found.push(Finding::new("violations", what, advice).about(name));
        }
    }
    found
}

/// Replaces the contacted node's conclusions that other nodes disprove.
pub(super) fn correct(found: &mut Vec<Finding>, cluster: &Cluster, survey: &Survey) {
    let has_lease = |view: &NodeView| view.reasons.iter().all(|reason| reason.code != "no_lease");
    let serves = |view: &&NodeView| {
        view.cluster_id == cluster.id && view.leader.is_some() && view.not_ready.is_none() && has_lease(view)
    };
    let serving = survey.views.values().filter(|view| view.name != survey.contacted).find(serves);
    let is_isolated =
        cluster.leader.is_none() || survey.views.get(&survey.contacted).is_some_and(|it| !has_lease(it));

    let runs = |finding: &Finding| finding.node.as_ref().is_some_and(|name| survey.running.contains(name));
    found.retain(|finding| finding.code != "node_unreachable" || !runs(finding));
    if is_isolated && let Some(NodeView { name, leader: Some(leader), .. }) = serving {
        // The node's reason for not being ready suggests a recovery after a while.
        found.retain(|it| !matches!(it.code, "no_leader" | "unserved" | "too_few_copies" | "not_ready"));
        let what = format!(
            "The contacted node {} is cut off from the leader {leader}. The cluster continues without it: {name} is ready.",
            survey.contacted
        );
        found.insert(0, Finding::new("node_cut_off", what, REJOINS).about(&survey.contacted));
    }

    let voters = || cluster.nodes.iter().filter(|node| node.votes);
    let has_majority =
        2 * voters().filter(|node| survey.running.contains(&node.name)).count() > voters().count();
    for finding in found {
        let name = finding.node.clone().unwrap_or_default();
        match finding.code {
            "no_leader" if has_majority && cluster.id.is_some() => {
                finding.advice = "A majority of the voters runs, so do not recover the cluster. They elect a leader as soon as \
                                  they reach each other.";
            }
            "node_missing" | "node_unreachable" if survey.restarted.contains(&name) => {
                let what = format!("A new process of {name} is running, but it has not joined the cluster.");
                let advice = "Retry in a moment. If it does not join, run `tumen doctor` with its address, and read its log.";
                *finding = Finding::new("node_not_joined", what, advice).about(&name);
            }
            "node_missing" if runs(finding) => {
                let what = format!("{name} is running, but the leader has lost contact with it.");
                *finding = Finding::new("node_cut_off", what, REJOINS).about(&name);
            }
            _ => {}
        }
    }
}
