//! Events of names and children, for listeners of `GET /events` that requested them.

use std::sync::Arc;

use axum::http::Uri;
use bytes::Bytes;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tumen_core::names::Name;
use tumen_core::names::registry::directory::DirectoryEvent;

use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::node::{EventKind, Node};

/// The events of all names with a prefix, from the time of the request.
#[derive(Debug)]
pub(crate) struct NameSubscription {
    events: broadcast::Receiver<Arc<DirectoryEvent>>,
    prefix: Bytes,
}

/// Returns the prefix of the requested names, if any are requested: `?names=true&prefix=P`.
pub(crate) fn requested_prefix(uri: &Uri) -> Result<Option<Bytes>, ErrorResponse> {
    let names = query::flag(uri, "names")?;
    let prefix = query::bytes(uri, "prefix");
    if prefix.is_some() && !names {
        return Err(ErrorResponse::bad_request("prefix requires names=true"));
    }
    Ok(names.then(|| prefix.unwrap_or_default()))
}

/// Waits for the next event. `None` means that no further event follows. Without a listener the future never completes.
pub(crate) async fn next(names: &mut Option<NameSubscription>) -> Option<EventKind> {
    match names {
        Some(names) => names.next().await,
        None => std::future::pending().await,
    }
}

impl NameSubscription {
    pub(crate) fn listen(node: &Node, prefix: Bytes) -> Self {
        Self { events: node.names().events(), prefix }
    }

    async fn next(&mut self) -> Option<EventKind> {
        loop {
            match self.events.recv().await {
                Ok(event) if name_in(&event).as_bytes().starts_with(&self.prefix) => {
                    return Some(EventKind::of_name(&event));
                }
                Ok(_) => {}
                Err(RecvError::Lagged(count)) => return Some(EventKind::NamesMissed { count }),
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

const fn name_in(event: &DirectoryEvent) -> &Name {
    match event {
        DirectoryEvent::Registered { name, .. }
        | DirectoryEvent::Updated { name, .. }
        | DirectoryEvent::Unregistered { name, .. } => name,
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::Boot;
    use tumen_core::names::{ActorAddress, FencingToken, Reason};
    use tumen_core::{Kind, NodeBoot, NodeName};

    use super::*;
    use crate::http::shapes::Event;

    fn to_event(change: &DirectoryEvent) -> Event {
        Event::from(&EventKind::of_name(change))
    }

    fn holder() -> ActorAddress {
        ActorAddress { node: NodeBoot::new(NodeName::new("node-1").unwrap(), Boot(0xa1)), actor: 3 }
    }

    fn registered(name: &str, kind: Option<&str>) -> DirectoryEvent {
        let kind = kind.map(|kind| Kind::new(kind).unwrap());
        DirectoryEvent::Registered {
            name: Name::new(name).unwrap(),
            claim_number: FencingToken(7),
            holder: holder(),
            kind,
        }
    }

    #[test]
    fn names_are_told_of_only_where_that_is_asked_for() {
        let of = |query: &str| requested_prefix(&format!("/events{query}").parse().unwrap());
        assert_eq!((of("").unwrap(), of("?names=false").unwrap()), (None, None));
        assert_eq!(of("?names=true").unwrap(), Some(Bytes::new()));
        assert_eq!(of("?names=true&prefix=shop%2F").unwrap(), Some(Bytes::from_static(b"shop/")));
        for bad in ["?prefix=a", "?names"] {
            assert!(of(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_child_that_moves_is_told_as_such_and_one_that_ends_with_why() {
        let unregistered_event = |kind: Option<&str>, reason, goes_on| {
            to_event(&DirectoryEvent::Unregistered {
                name: Name::new("a").unwrap(),
                claim_number: FencingToken(7),
                holder: Some(holder()),
                kind: kind.map(|kind| Kind::new(kind).unwrap()),
                reason,
                will_restart: goes_on,
            })
        };
        assert_eq!(to_event(&registered("a", None)).name(), "name_registered");
        assert_eq!(to_event(&registered("a", Some("echo"))).name(), "child_started");
        assert_eq!(unregistered_event(None, Reason::NodeDown, false).name(), "name_unregistered");
        assert_eq!(unregistered_event(Some("echo"), Reason::Moved, true).name(), "child_moving");
        let crashed = unregistered_event(Some("echo"), Reason::Crashed("why".into()), true);
        let expected = Event::ChildEnded {
            name: "a".into(),
            kind: "echo".into(),
            node: Some("node-1".into()),
            fence: 7,
            reason: "crashed: why".into(),
            goes_on: true,
        };
        assert_eq!(crashed, expected);
    }

    #[tokio::test]
    async fn a_slow_listener_is_told_how_much_it_missed_and_others_names_are_left_out() {
        let (tell, events) = broadcast::channel(4);
        let mut names = Some(NameSubscription { events, prefix: Bytes::from_static(b"mine/") });
        for name in ["mine/1", "other", "mine/2"] {
            tell.send(Arc::new(registered(name, None))).unwrap();
        }
        for expected in ["mine/1", "mine/2"] {
            let Some(EventKind::NameRegistered { name, .. }) = next(&mut names).await else {
                panic!("{expected}")
            };
            assert_eq!(name.as_bytes(), expected.as_bytes());
        }
        for _ in 0..10 {
            tell.send(Arc::new(registered("mine/3", None))).unwrap();
        }
        assert_eq!(next(&mut names).await, Some(EventKind::NamesMissed { count: 6 }));
        drop(tell);
        while next(&mut names).await.is_some() {}
    }
}
