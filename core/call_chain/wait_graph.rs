//! Finds cycles among handlers that wait for queue capacity.
//!
//! A cast carries no call chain, so no single handler can see such a cycle. For example, the handlers of two
//! partitions have each filled the other's queue, and neither handles another message until its cast is accepted.

use std::collections::VecDeque;

use crate::SortedMap;
use crate::partitions::reject_reason::runtime_rejection;
use crate::partitions::request::CallError;

/// The labels of a waiting handler's call chain, followed by the label of the actor whose queue is full. Each of these
/// actors waits for the next.
pub type WaitPath = Vec<String>;

/// For each actor, the actors that it waits for.
#[derive(Debug)]
pub struct WaitGraph<'a>(SortedMap<&'a str, Vec<&'a str>>);

impl<'a> WaitGraph<'a> {
    /// Joins the waits of all nodes.
    pub fn new(paths: impl IntoIterator<Item = &'a WaitPath>) -> Self {
        let mut edges: SortedMap<_, Vec<_>> = SortedMap::new();
        for [waiter, awaited] in paths.into_iter().flat_map(|path| path.array_windows()) {
            edges.entry(waiter.as_str()).or_default().push(awaited.as_str());
        }
        Self(edges)
    }

    /// Checks that the last actor of `path` can drain its queue while the handler waits.
    ///
    /// # Errors
    /// That actor waits for the handler. The error names the shortest cycle.
    pub fn check(&self, path: &'a WaitPath) -> Result<(), CallError> {
        let [.., sender, receiver] = path.as_slice() else { return Ok(()) };
        let mut reached_from = SortedMap::new();
        reached_from.insert(receiver.as_str(), None);
        let mut frontier = VecDeque::from([receiver.as_str()]);

        while let Some(actor) = frontier.pop_front() {
            if actor == sender {
                let mut cycle: Vec<_> =
                    std::iter::successors(Some(actor), |it| *reached_from.get(it)?).collect();
                cycle.reverse();
                return Err(cycle_error(&cycle));
            }
            for awaited in self.0.get(actor).into_iter().flatten() {
                if !reached_from.contains_key(awaited) {
                    reached_from.insert(*awaited, Some(actor));
                    frontier.push_back(awaited);
                }
            }
        }
        Ok(())
    }
}

fn cycle_error(cycle: &[&str]) -> CallError {
    runtime_rejection(format!(
        "call cycle {}: each handler waits for the next, or for capacity in its full queue; the last cast was not sent; \
         send these casts from a task, so that the actor keeps handling messages",
        super::describe(cycle)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_that_are_part_of_a_cycle_fail() {
        let paths = ["x a b", "b c", "c x", "d a", "e f", "g g"];
        let paths = paths.map(|path| path.split(' ').map(str::to_owned).collect::<WaitPath>());
        let graph = WaitGraph::new(&paths);

        let failing = paths.each_ref().map(|path| graph.check(path).is_err());
        assert_eq!(failing, [true, true, true, false, false, true]);
        let reason = graph.check(&paths[0]).unwrap_err().to_string();
        assert!(reason.contains(r#"cycle "b" -> "c" -> "x" -> "a" -> "b":"#), "{reason}");
    }
}
