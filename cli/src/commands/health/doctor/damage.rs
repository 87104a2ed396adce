//! Findings about table files that are damaged, or that a disk fails to read.

use std::collections::BTreeMap;

use tumen_core::partitions::damage::Stage;

use super::Finding;
use super::survey::Survey;

/// The most urgent first.
const ADVICE: [(Stage, &str); 4] = [
    (
        Stage::Lost,
        "All other rows are still available. If you have a copy of the file, put it back; the node detects it \
         automatically. Otherwise `tumen partition accept-loss --all` discards only the unreadable rows in \
         these ranges, and quarantines the files. With --dry-run the command lists the ranges. It also drops \
         rows from older files, if the damaged part may have replaced them.",
    ),
    (
        Stage::Waiting,
        "Start or upgrade the listed nodes, which may have these rows; the repair then continues \
         automatically. No rows can be given up until these nodes respond or are no longer members.",
    ),
    (
        Stage::ReadErrors,
        "Check that disk. The data may be intact: the node keeps retrying, and fetches the rows from other replicas if there are \
         any. If the errors persist, stop the node, copy what is readable of its data directory to another disk, and start it there.",
    ),
    (
        Stage::Repairing,
        "Wait: the node repairs the files automatically. It needs free space for a second copy of one \
         partition. Check its disk if damage recurs.",
    ),
];

/// Reports the damage that any node knows of.
pub(super) fn findings(survey: &Survey) -> Vec<Finding> {
    let mut found = Vec::new();
    for (stage, advice) in ADVICE {
        let reasons =
            survey.views.values().flat_map(|view| &view.reasons).filter(|it| it.code == stage.code());
        let by_node: BTreeMap<_, _> =
            reasons.filter_map(|it| Some((it.node.as_ref()?, &it.message))).collect();
        for (node, message) in by_node {
            found.push(Finding::new(stage.code(), format!("{message}."), advice).about(node));
        }
    }
    found
}
