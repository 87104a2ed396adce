//! Callers that wait for one name. An event wakes only the callers that watch its name. So the cost of starting a child
//! doesn't grow with the number of concurrent starts.

use dashmap::DashMap;
use tumen_core::names::directory::DirectoryEvent;
use tumen_core::names::{FencingToken, Name, Reason};

use crate::watch;

/// The last claim that ended for good while the name was watched, with the reason.
type LastExit = Option<(FencingToken, Reason)>;

#[derive(Default)]
pub(super) struct Watchers(DashMap<Name, Watched, foldhash::fast::RandomState>);

#[derive(Default)]
struct Watched {
    count: usize,
    last_exit: watch::Sender<LastExit>,
}

/// One caller's subscription to a name.
pub(in crate::names) struct NameWatch<'a> {
    watchers: &'a Watchers,
    name: &'a Name,
    last_exit: watch::Receiver<LastExit>,
}

impl Watchers {
    pub(super) fn watch<'a>(&'a self, name: &'a Name) -> NameWatch<'a> {
        let mut watched = self.0.entry(name.clone()).or_default();
        watched.count += 1;
        NameWatch { watchers: self, name, last_exit: watched.last_exit.subscribe() }
    }

    pub(super) fn handle_event(&self, event: &DirectoryEvent) {
        let (DirectoryEvent::Registered { name, .. }
        | DirectoryEvent::Updated { name, .. }
        | DirectoryEvent::Unregistered { name, .. }) = event;
        let Some(watched) = self.0.get(name) else { return };
        watched.last_exit.send_modify(|last_exit| {
            if let DirectoryEvent::Unregistered { number, reason, will_restart: false, .. } = event {
                *last_exit = Some((*number, reason.clone()));
            }
        });
    }
}

impl NameWatch<'_> {
    /// Waits for an event about the name since the last call.
    pub(in crate::names) async fn changed(&mut self) {
        // The sender lives as long as this subscription.
        let _ = self.last_exit.changed().await;
    }

    /// Returns why a claim with at least this number has ended for good.
    pub(in crate::names) fn exit_reason(&self, since: Option<FencingToken>) -> Option<Reason> {
        self.last_exit.borrow().clone().filter(|(number, _)| Some(*number) >= since).map(|(_, reason)| reason)
    }
}

impl Drop for NameWatch<'_> {
    fn drop(&mut self) {
        self.watchers.0.remove_if_mut(self.name, |_, watched| {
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
        let name = a.clone();
        let number = FencingToken(3);
        let reason = Reason::Ignored;
        watchers.handle_event(&DirectoryEvent::Unregistered {
            name,
            number,
            holder: None,
            kind: None,
            reason,
            will_restart: false,
        });
        assert_eq!((second.changed().now_or_never(), other.changed().now_or_never()), (Some(()), None));
        assert_eq!(second.exit_reason(Some(number)), Some(Reason::Ignored));
        assert_eq!(second.exit_reason(Some(FencingToken(4))), None, "an earlier child's end");
        drop((second, other));
        assert!(watchers.0.is_empty());
    }
}
