//! Callers that wait for one name. An event wakes only the callers that watch its name. So the cost of starting a child
//! doesn't grow with the number of concurrent starts.
//!
//! Everything that the table knows about a name wakes them, so none has to poll: its claim, its place in a tree, and the members.

use std::sync::Arc;

use dashmap::DashMap;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{FencingToken, Name, Reason};

use crate::watch;

/// The exit of an instance, or the removal of a claim.
#[derive(Clone)]
pub(crate) struct End {
    /// The position among the exits since the name has been watched, starting at 1.
    pub(crate) nth: u64,
    pub(crate) number: FencingToken,
    pub(crate) reason: Reason,
    pub(crate) will_restart: bool,
}

#[derive(Default)]
struct Ends {
    last: Option<End>,
    /// The last exit that was not followed by a restart.
    last_exit: Option<End>,
    /// The number of the last instance that has run.
    last_run: Option<FencingToken>,
}

#[derive(Clone, Default)]
pub(super) struct Watchers(Arc<Channels>);

#[derive(Default)]
struct Channels {
    by_name: DashMap<Name, Watched, foldhash::fast::RandomState>,
    /// For changes that concern all names. Unlike a pass over the map, it wakes the callers in a fixed order.
    of_all: watch::Sender<()>,
}

#[derive(Default)]
struct Watched {
    count: usize,
    ends: watch::Sender<Ends>,
}

/// One caller's subscription to a name.
pub(crate) struct NameWatch {
    watchers: Watchers,
    name: Name,
    ends: watch::Receiver<Ends>,
    of_all: watch::Receiver<()>,
}

impl Watchers {
    pub(super) fn watch(&self, name: &Name) -> NameWatch {
        let mut watched = self.0.by_name.entry(name.clone()).or_default();
        watched.count += 1;
        let ends = watched.ends.subscribe();
        NameWatch { watchers: self.clone(), name: name.clone(), ends, of_all: self.0.of_all.subscribe() }
    }

    /// Wakes the watchers of this name. Call it after any change, with or without an event.
    pub(super) fn wake(&self, name: &Name) {
        if let Some(watched) = self.0.by_name.get(name) {
            watched.ends.send_modify(|_| {});
        }
    }

    pub(super) fn wake_all(&self) {
        self.0.of_all.send_replace(());
    }

    pub(super) fn handle_event(&self, event: &DirectoryEvent) {
        let (DirectoryEvent::Registered { name, .. }
        | DirectoryEvent::Updated { name, .. }
        | DirectoryEvent::Unregistered { name, .. }) = event;
        let Some(watched) = self.0.by_name.get(name) else { return };
        watched.ends.send_modify(|ends| {
            let DirectoryEvent::Unregistered { claim_number, holder, reason, will_restart, .. } = event
            else {
                return;
            };
            if holder.is_some() {
                ends.last_run = Some(*claim_number);
            }

            let nth = ends.last.as_ref().map_or(0, |last| last.nth) + 1;
            ends.last =
                Some(End { nth, number: *claim_number, reason: reason.clone(), will_restart: *will_restart });
            if !will_restart {
                ends.last_exit.clone_from(&ends.last);
            }
        });
    }
}

impl NameWatch {
    /// Waits for a change of the name or of the members since the last call.
    pub(crate) async fn changed(&mut self) {
        // The senders live as long as this subscription.
        tokio::select! {
            biased;
            _ = self.ends.changed() => {}
            _ = self.of_all.changed() => {}
        }
    }

    /// Returns why a claim with at least this number was permanently removed.
    pub(crate) fn exit_reason(&self, since: Option<FencingToken>) -> Option<Reason> {
        self.ends.borrow().last_exit.clone().filter(|end| Some(end.number) >= since).map(|end| end.reason)
    }

    /// Returns whether an instance with at least this number has run and exited.
    pub(crate) fn has_run(&self, since: Option<FencingToken>) -> bool {
        self.ends.borrow().last_run.is_some_and(|number| Some(number) >= since)
    }

    pub(crate) fn end_count(&self) -> u64 {
        self.ends.borrow().last.as_ref().map_or(0, |last| last.nth)
    }

    /// Returns the latest exit after the first `count` exits. An exit without a restart takes precedence.
    pub(crate) fn end_after(&self, count: u64) -> Option<End> {
        let ends = self.ends.borrow();
        ends.last_exit.iter().chain(&ends.last).find(|end| end.nth > count).cloned()
    }
}

impl Drop for NameWatch {
    fn drop(&mut self) {
        self.watchers.0.by_name.remove_if_mut(&self.name, |_, watched| {
            watched.count -= 1;
            watched.count == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_the_watchers_of_a_name_wake_and_the_last_one_removes_it() {
        let watchers = Watchers::default();
        let [a, b] = ["a", "b"].map(|name| Name::new(name).unwrap());
        let first = watchers.watch(&a);
        let mut second = watchers.watch(&a);
        let mut other = watchers.watch(&b);
        drop(first);
        let name = a;
        let claim_number = FencingToken(3);
        let reason = Reason::Ignored;
        watchers.handle_event(&DirectoryEvent::Unregistered {
            name,
            claim_number,
            holder: None,
            kind: None,
            reason,
            will_restart: false,
        });
        assert_eq!((second.changed().now_or_never(), other.changed().now_or_never()), (Some(()), None));
        assert_eq!(second.exit_reason(Some(claim_number)), Some(Reason::Ignored));
        assert_eq!(second.exit_reason(Some(FencingToken(4))), None, "an earlier child's end");
        drop((second, other));
        assert!(watchers.0.by_name.is_empty());
    }
}
