//! The problems of one node's actors, as the node reports them to the cluster.
//!
//! ```text
//!  findings ─ by trouble and kind, the oldest first ─▶ TroubleReport ─ one for each trouble ─▶ reasons of health
//! ```

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ActorName, Trouble};
use crate::SortedMap;
use crate::cluster::health::Reason;
use crate::ids::NodeName;
use crate::sorting::SharedSort;

/// Number of actors that one report lists. Further actors are only counted.
const NAMED_MAX: usize = 128;
/// Number of kinds that one health reason lists.
const KINDS_NAMED_MAX: usize = 8;
/// Number of characters of a detail that are kept.
const DETAIL_LEN_MAX: usize = 400;

/// One problem of one actor, before it is added to a report.
#[derive(Clone, Copy, Debug)]
pub struct Finding<'a> {
    /// The actor.
    pub actor: &'a ActorName,
    /// The actor's problem.
    pub trouble: Trouble,
    /// The message or the error, for people.
    pub detail: &'a str,
    /// Time since the problem began.
    pub age: Duration,
}

/// An actor that a report lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    /// The actor.
    pub actor: ActorName,
    /// The message or the error, for people.
    pub detail: String,
    /// Time since the problem began.
    pub age: Duration,
}

/// The actors of one kind that have the same problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnhealthyKind {
    /// The problem.
    pub trouble: Trouble,
    /// Number of the actors.
    pub actors: u64,
    /// The actor that has had the problem longest.
    pub oldest: Case,
    /// Some of the others, the oldest first.
    pub others: Vec<Case>,
}

impl UnhealthyKind {
    /// The actors that are listed.
    pub fn cases(&self) -> impl Iterator<Item = &Case> {
        std::iter::once(&self.oldest).chain(&self.others)
    }

    /// Returns whether both are about the same problem of the same kind.
    pub fn has_subject_of(&self, other: &Self) -> bool {
        self.trouble == other.trouble
            && self.oldest.actor.role == other.oldest.actor.role
            && self.oldest.actor.kind == other.oldest.actor.kind
    }
}

impl fmt::Display for UnhealthyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Case { actor, detail, age } = &self.oldest;
        write!(f, "{actor} {} (for {} s", self.trouble, age.as_secs())?;
        if self.actors > 1 {
            write!(f, ", and {} more of its kind", self.actors - 1)?;
        }
        write!(f, "): {detail}")
    }
}

/// The problems that one node has found. The report's size is bounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemReport {
    /// Sorted by problem, role and kind.
    pub kinds: Vec<UnhealthyKind>,
}

impl ProblemReport {
    /// Summarises findings. Of several findings about the same problem of one actor, the oldest counts.
    pub fn new<'a>(findings: impl Iterator<Item = Finding<'a>>) -> Self {
        let mut by_kind: SortedMap<_, Vec<Finding<'a>>> = SortedMap::new();
        for it in findings {
            by_kind.entry((it.trouble, it.actor.role, &it.actor.kind)).or_default().push(it);
        }
        let named_each = (NAMED_MAX / by_kind.len().max(1)).max(1);
        let summarise = |mut found: Vec<Finding<'a>>| {
            found.shared_sort_by_key(|it| (&it.actor.name, Reverse(it.age)));
            found.dedup_by_key(|it| it.actor);
            found.shared_sort_by_key(|it| Reverse(it.age));
            let mut cases = found.iter().take(named_each).map(|it| Case {
                actor: it.actor.clone(),
                detail: shortened(it.detail),
                age: it.age,
            });
            let oldest = cases.next()?;
            Some(UnhealthyKind {
                trouble: found[0].trouble,
                actors: found.len() as u64,
                oldest,
                others: cases.collect(),
            })
        };
        Self { kinds: by_kind.into_values().take(NAMED_MAX).filter_map(summarise).collect() }
    }

    /// Returns whether both reports have the same problems, kinds and numbers of actors.
    pub fn resembles(&self, other: &Self) -> bool {
        let mut pairs = self.kinds.iter().zip(&other.kinds);
        self.kinds.len() == other.kinds.len()
            && pairs.all(|(one, other)| one.has_subject_of(other) && one.actors == other.actors)
    }

    /// Returns one health reason for each problem. `node` has made the report.
    pub fn reasons(&self, node: &NodeName) -> Vec<Reason> {
        let reason = |kinds: &[UnhealthyKind]| Reason::ActorsTroubled {
            node: node.clone(),
            trouble: kinds[0].trouble,
            actors: kinds.iter().map(|it| it.actors).sum(),
            seconds: kinds.iter().map(|it| it.oldest.age.as_secs()).max().unwrap_or(0),
            details: describe_kinds(kinds),
        };
        let problems = self.kinds.chunk_by(|one, next| one.trouble == next.trouble);
        problems.filter(|kinds| kinds[0].trouble != Trouble::DelaysMove).map(reason).collect()
    }
}

fn describe_kinds(kinds: &[UnhealthyKind]) -> Vec<String> {
    let mut details: Vec<String> = kinds.iter().take(KINDS_NAMED_MAX).map(ToString::to_string).collect();
    if kinds.len() > KINDS_NAMED_MAX {
        details.push(format!("and {} more kinds (see `tumen actors`)", kinds.len() - KINDS_NAMED_MAX));
    }
    details
}

/// Returns the beginning of a text of the application, on one line.
pub fn shortened(text: &str) -> String {
    let mut letters = text.chars().map(|it| if it.is_control() { ' ' } else { it });
    let mut short: String = letters.by_ref().take(DETAIL_LEN_MAX).collect();
    short.extend(letters.next().map(|_| '…'));
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervision::Role;

    #[test]
    fn a_report_counts_all_actors_once_and_names_the_oldest_of_each_kind() {
        let kind = |n| if n == 0 { "rare" } else { "common" };
        let actors: Vec<_> = (0..1000).map(|n| ActorName::new(Role::Child, kind(n), n.to_string())).collect();
        let detail = "é\n".repeat(1000);
        let findings = actors.iter().zip(0..).map(|(actor, age)| Finding {
            actor,
            trouble: Trouble::Stuck,
            detail: &detail,
            age: Duration::from_secs(age),
        });
        let report = ProblemReport::new(findings.clone().chain(findings));
        assert_eq!(report.kinds.iter().map(|it| it.actors).collect::<Vec<_>>(), [999, 1]);
        assert!(report.kinds.iter().flat_map(UnhealthyKind::cases).count() <= NAMED_MAX);
        let text = report.reasons(&NodeName::new("a").unwrap())[0].to_string();
        assert!(text.contains("child 999 (kind common) is stuck (for 999 s, and 998 more"), "{text}");
        assert!(text.contains("kind rare") && text.len() < 1500 && !text.contains('\n'), "{text}");
    }

    #[test]
    fn health_calls_a_permanent_child_a_child() {
        let actor = ActorName::new(Role::Singleton, "import", "import/7");
        let finding = Finding { actor: &actor, trouble: Trouble::Stuck, detail: "load", age: Duration::ZERO };
        let report = ProblemReport::new(std::iter::once(finding));

        let text = report.reasons(&NodeName::new("a").unwrap())[0].to_string();
        assert_eq!(text, "a reports: child import/7 (kind import) is stuck (for 0 s): load");
    }
}
