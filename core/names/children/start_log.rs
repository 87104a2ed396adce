//! Remembers which starts have failed, and on which nodes. Every node derives this from the directories' logs.
//!
//! An instance *works* once its directory has logged `Started`. An actor's node reports that when `start` has returned, and a
//! job's node when the function is ready. A start has failed if the instance exits before that.
//!
//! A failure may be the node's fault, or a general one. An *episode* lasts while any child of a kind is failing, and shows which:
//!
//! ```text
//!  fails on node-3, works on node-1                    ─▶ node-3 is unfit for the kind
//!  fails on node-3, fails on node-1, works on node-1   ─▶ an outage has ended, and no node is at fault
//! ```

use std::collections::BTreeMap;

use crate::SortedMap;
use crate::ids::{Kind, NodeBoot};
use crate::names::registry::directory::Change;
use crate::names::{Child, ChildStatus, FencingToken, Name, Reason};
use crate::supervision::shortened;

/// State machine of the failed starts.
#[derive(Debug, Default)]
pub struct StartLog {
    failing: BTreeMap<Name, FailingChild>,
    episodes: SortedMap<Kind, Episode>,
    unfit: SortedMap<(Kind, NodeBoot), FailedStart>,
}

/// The last failed start of a kind on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedStart {
    /// Name of the child.
    pub child: Name,
    /// Its error.
    pub error: String,
}

/// A child that has not worked since its last failed start.
#[derive(Debug)]
struct FailingChild {
    kind: Kind,
    /// The claim numbers of its last two failed starts.
    last: FencingToken,
    before_last: Option<FencingToken>,
    error: String,
}

#[derive(Debug, Default)]
struct Episode {
    /// Number of failing children.
    children: usize,
    failed_on: SortedMap<NodeBoot, FailedStart>,
    /// True once the failures have turned out not to depend on the node.
    is_general: bool,
}

impl StartLog {
    /// Follows a committed change. `before` returns a child and its claim number as they were before the change.
    pub fn handle_change<'a>(
        &mut self,
        change: &Change,
        before: impl Fn(&Name) -> Option<(FencingToken, &'a Child)>,
    ) {
        let starting = |name: &Name, number: &FencingToken| match before(name)? {
            (present, Child { spec, status: ChildStatus::Starting { node }, .. }) if present == *number => {
                Some((&spec.kind, node))
            }
            _ => None,
        };

        match change {
            Change::Unassigned {
                name,
                claim_number,
                reason: reason @ (Reason::Crashed(error) | Reason::StartFailed(error)),
                ..
            } if reason.blameless().is_none() => {
                if let Some((kind, node)) = starting(name, claim_number) {
                    self.handle_failed(name, kind, node, *claim_number, shortened(error));
                }
            }
            Change::Started { name, claim_number, .. }
                if !self.episodes.is_empty() || !self.unfit.is_empty() =>
            {
                if let Some((kind, node)) = starting(name, claim_number) {
                    self.handle_worked(name, kind, node);
                }
            }
            Change::Released { name, .. } => self.forget_child(name),
            _ => {}
        }
    }

    /// Returns the failure for which no working instance of a kind should be moved to this node.
    pub fn unfit(&self, kind: &Kind, node: &NodeBoot) -> Option<&FailedStart> {
        self.unfit.get(&(kind.clone(), node.clone()))
    }

    /// Returns whether a child of a kind has failed to start on this node, and it isn't known yet whether the node is at fault.
    pub fn is_suspect(&self, kind: &Kind, node: &NodeBoot) -> bool {
        self.episodes.get(kind).is_some_and(|episode| episode.failed_on.contains_key(node))
    }

    /// Returns whether a node is unfit for a kind, or will be if the children that have failed on it work on their next nodes.
    pub fn has_failed_only_on(&self, kind: &Kind, node: &NodeBoot) -> bool {
        let is_only = |episode: &Episode| !episode.is_general && episode.failed_on.keys().eq([node]);
        self.unfit(kind, node).is_some() || self.episodes.get(kind).is_some_and(is_only)
    }

    /// Returns the kinds for which a node is unfit.
    pub fn unfit_kinds(&self, node: &NodeBoot) -> Vec<Kind> {
        self.unfit.keys().filter(|(_, unfit)| unfit == node).map(|(kind, _)| kind.clone()).collect()
    }

    /// Returns the last error of a child whose last two starts have failed, if both began after the entry with this number.
    pub fn repeated_failure(&self, child: &Name, since: FencingToken) -> Option<&str> {
        let failing = self.failing.get(child)?;
        (failing.before_last? > since).then_some(&failing.error)
    }

    /// Gives nodes another chance. Returns whether any of them was unfit.
    pub fn forgive(&mut self, is_meant: impl Fn(&Kind, &NodeBoot) -> bool) -> bool {
        for (kind, episode) in &mut self.episodes {
            episode.failed_on.retain(|node, _| !is_meant(kind, node));
        }
        let before = self.unfit.len();
        self.unfit.retain(|(kind, node), _| !is_meant(kind, node));
        self.unfit.len() < before
    }

    /// Forgets the children whose further changes this node may have missed.
    pub fn forget_children(&mut self, is_meant: impl Fn(&Name) -> bool) {
        let names: Vec<Name> = self.failing.keys().filter(|name| is_meant(name)).cloned().collect();
        names.iter().for_each(|name| self.forget_child(name));
    }

    fn handle_failed(
        &mut self,
        name: &Name,
        kind: &Kind,
        node: &NodeBoot,
        number: FencingToken,
        error: String,
    ) {
        let episode = self.episodes.entry(kind.clone()).or_default();
        episode.failed_on.insert(node.clone(), FailedStart { child: name.clone(), error: error.clone() });

        let before_last = self.failing.get(name).map(|previous| previous.last);
        episode.children += usize::from(before_last.is_none());
        self.failing
            .insert(name.clone(), FailingChild { kind: kind.clone(), last: number, before_last, error });
    }

    fn handle_worked(&mut self, name: &Name, kind: &Kind, node: &NodeBoot) {
        self.unfit.remove(&(kind.clone(), node.clone()));
        if let Some(episode) = self.episodes.get_mut(kind) {
            episode.is_general |= episode.failed_on.remove(node).is_some();
        }
        self.end_failures(name, false);
    }

    /// A child that has worked nowhere says nothing about the nodes.
    fn forget_child(&mut self, name: &Name) {
        self.end_failures(name, true);
    }

    fn end_failures(&mut self, name: &Name, is_general: bool) {
        let Some(FailingChild { kind, .. }) = self.failing.remove(name) else { return };
        let Some(mut episode) = self.episodes.remove(&kind) else { return };
        episode.children -= 1;
        episode.is_general |= is_general;

        if episode.children > 0 {
            self.episodes.insert(kind, episode);
        } else if !episode.is_general {
            self.unfit
                .extend(episode.failed_on.into_iter().map(|(node, failure)| ((kind.clone(), node), failure)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeName};

    fn kind() -> Kind {
        Kind::new("gateway").unwrap()
    }

    fn node(digit: u8) -> NodeBoot {
        NodeBoot::new(NodeName::new(&format!("node-{digit}")).unwrap(), Boot(1))
    }

    /// Replays starts such as `a-1`, a failure of the child `a` on node 1, and `a+2`, with which it works on node 2.
    fn replay(starts: &str) -> StartLog {
        let kind = kind();
        let mut log = StartLog::default();
        for (number, start) in (1..).zip(starts.split(' ')) {
            let &[child, result, digit] = start.as_bytes() else { panic!("{start} is no start") };
            let child = Name::new([child]).unwrap();
            match result {
                b'-' => log.handle_failed(
                    &child,
                    &kind,
                    &node(digit - b'0'),
                    FencingToken(number),
                    "refused".into(),
                ),
                _ => log.handle_worked(&child, &kind, &node(digit - b'0')),
            }
        }
        log
    }

    fn unfit_after(starts: &str) -> Vec<u8> {
        let log = replay(starts);
        (1..=3).filter(|digit| log.unfit(&kind(), &node(*digit)).is_some()).collect()
    }

    #[test]
    fn a_node_is_unfit_only_if_the_child_has_worked_where_it_never_failed() {
        assert_eq!(unfit_after("a-3 a-3 a+1"), [3]);
        assert_eq!(unfit_after("a-3 a-2 b-3 a+1 b+1"), [2, 3]);
        assert!(unfit_after("a-3 a-3").is_empty());
        assert!(unfit_after("a-3 a-1 a+1").is_empty());
        assert!(unfit_after("a-3 b-2 a+1 b+2").is_empty());
    }

    #[test]
    fn a_node_is_avoided_while_it_is_the_only_one_with_failures() {
        let is_avoided = |starts| replay(starts).has_failed_only_on(&kind(), &node(3));
        assert!(is_avoided("a-3") && is_avoided("a-3 b-3 a+1") && is_avoided("a-3 a+1"));
        assert!(!is_avoided("a-2") && !is_avoided("a-3 a-2") && !is_avoided("a-3 a-2 b-3 a+2"));
    }

    #[test]
    fn an_instance_that_works_there_clears_a_node() {
        assert!(unfit_after("a-3 a+1 b+3").is_empty());
    }
}
