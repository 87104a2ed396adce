//! Findings about the application's actors.

use std::collections::BTreeMap;

use tumen::supervision::Trouble;

use super::Finding;
use super::survey::Survey;

const ADVICE: [(Trouble, &str); 13] = [
    (
        Trouble::Blocking,
        "tumen can't abort code that blocks a thread. Move a handler's long work to another thread, and let that work \
         check `is_stopping()`. If the code never returns, restart its node.",
    ),
    (
        Trouble::Stuck,
        "Find out what the handler is waiting for, or run `tumen actors restart child NAME` (or `worker`, or \
         `entity`). You can also set `restart_after` or a longer `stuck_after` for this kind of actor.",
    ),
    (
        Trouble::KeepsFailing,
        "Fix the cause or deploy a fix. This warning clears once the failures stop, or once you have retried or dropped the \
         dead letter that it names. A run that hangs never fails by itself: \
         `tumen actors restart child NAME` aborts it, and a watchdog (`task_watchdog`) does so automatically.",
    ),
    (
        Trouble::Overloaded,
        "Send less to this actor, or make its handlers faster. If many actors are overloaded, their node may \
         be saturated. Otherwise check any pool or service that they share, and declare a concurrency limit \
         for it if it has none. `tumen top` shows their load. If handlers call this actor after they have \
         changed state, as in a transfer, a rejected call leaves their work half done. To prevent that, name \
         a limit on those handlers, or let them send it a message.",
    ),
    (
        Trouble::FailsToStart,
        "Fix the cause. The cluster retries the start, unless the actor already runs on another node. \
         To retry now, run `tumen actors restart kind KIND`.",
    ),
    (Trouble::GivenUp, "Fix the cause and run `tumen actors restart kind KIND`."),
    (
        Trouble::Undeclared,
        "Declare the actor again, or delete it. `tumen actors` shows the command for each actor.",
    ),
    (Trouble::LacksKind, "Register the kind on that node, or drain the node."),
    (
        Trouble::WaitsForNode,
        "Start a node with these labels, or deploy a version that doesn't require them. `tumen actors` lists \
         all waiting actors.",
    ),
    (
        Trouble::StateDropped,
        "`tumen children states` lists the children. Restore a backup if you need their state, then run \
         `tumen children dismiss`. A warning about a lost handover clears automatically after 10 minutes.",
    ),
    (
        Trouble::Stopped,
        "Start it with `tumen singletons resume NAME`. To delete it, deploy a version that does not declare it, and run \
         `tumen singletons remove NAME`.",
    ),
    (Trouble::CrashesNode, "Deploy a fix. `tumen actors restart kind KIND` lets the code run again."),
    (
        Trouble::NearLimit,
        "Reduce what the actor keeps, or spread it over more actors. At the limit, tumen rejects further \
         additions, even while the actor starts.",
    ),
];

/// Reports each problem that any node knows of. The contacted node may have a version that knows none.
pub(super) fn findings(survey: &Survey) -> Vec<Finding> {
    let mut found = Vec::new();
    for (problem, advice) in ADVICE {
        let reasons =
            survey.views.values().flat_map(|view| &view.reasons).filter(|it| it.code == problem.code());
        let by_node: BTreeMap<_, _> =
            reasons.filter_map(|it| Some((it.node.as_ref()?, &it.message))).collect();
        for (node, message) in by_node {
            found.push(Finding::new(problem.code(), format!("{message}."), advice).about(node));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_actor_gets_both_remedies_for_half_done_work() {
        let (_, advice) = ADVICE.iter().find(|(problem, _)| *problem == Trouble::Overloaded).unwrap();
        assert!(advice.contains("name a limit on those handlers, or let them send it a message"), "{advice}");
    }
}
