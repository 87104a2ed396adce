//! Users enter a room, change their values and leave during each step. At rest, each node's list equals the live entries,
//! and so does the list that its watcher has built from the events.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;
use tumen::node::Subscription;
use tumen::prelude::*;
use tumen::topics::{Presence, PresenceEntry, PresenceEvent, Tracked};
use tumen_core::NodeBoot;

use super::Life;
use super::promises::Verdict;
use super::rest::within;
use crate::SECOND;

const USERS_OF_NODE: usize = 3;

/// Values by the ids of their entries.
type List = BTreeMap<String, Option<u32>>;

/// The users on each running node.
#[derive(Default)]
pub(super) struct Visitors(BTreeMap<NodeBoot, Users>);

struct Users {
    room: Presence<u32>,
    entries: Vec<(Tracked<u32>, u32)>,
    last_value: u32,
    changes: Subscription<PresenceEvent<u32>>,
    watched: List,
}

impl Life {
    pub(super) async fn run_visitors(&self, is_over: &CancellationToken) {
        while !is_over.is_cancelled() {
            for node in self.cluster.ready_nodes() {
                self.visitors.borrow_mut().on(&node);
            }
            // Users also act on nodes that are isolated or stopping.
            for users in self.visitors.borrow_mut().0.values_mut() {
                let acted = users.act();
                assert!(matches!(acted, Ok(()) | Err(Error::Stopped)), "{acted:?}");
            }
            is_over.run_until_cancelled(tokio::time::sleep(SECOND * 7 / 10)).await;
        }
    }

    pub(super) async fn check_presence(&self) -> Verdict {
        let nodes: Vec<Node> = self.cluster.numbers().into_iter().map(|it| self.cluster.node(it)).collect();
        within(SECOND, async || self.visitors.borrow_mut().compare(&nodes)).await?;

        // The entries of ended nodes are dropped only now, so they have left without that.
        self.visitors.borrow_mut().0.retain(|id, _| nodes.iter().any(|node| node.id() == id));
        Ok(())
    }
}

impl Visitors {
    fn on(&mut self, node: &Node) -> &mut Users {
        self.0.entry(node.id().clone()).or_insert_with(|| Users::new(node))
    }

    fn compare(&mut self, nodes: &[Node]) -> Verdict {
        let mut live = List::new();
        for node in nodes {
            live.extend(self.on(node).entries.iter().map(|(entry, value)| (entry.id(), Some(*value))));
        }

        for node in nodes {
            let users = self.on(node);
            users.read_changes();
            let listed = list_of(users.room.list());
            if listed != live || users.watched != live {
                return Err(format!(
                    "{} lists {listed:?} and has watched {:?}, not {live:?}",
                    node.name(),
                    users.watched
                ));
            }
        }
        Ok(())
    }
}

impl Users {
    fn new(node: &Node) -> Self {
        let room = node.presence("lobby").unwrap();
        Self { changes: room.watch(), room, entries: Vec::new(), last_value: 0, watched: List::new() }
    }

    /// The first user stays and changes its value. The others replace each other.
    fn act(&mut self) -> Result<()> {
        self.last_value += 1;
        self.entries.push((self.room.track("ann", self.last_value)?, self.last_value));
        if self.entries.len() > USERS_OF_NODE {
            drop(self.entries.remove(1));
        }

        let (first, value) = &mut self.entries[0];
        first.update(self.last_value)?;
        *value = self.last_value;
        Ok(())
    }

    fn read_changes(&mut self) {
        while let Some(Some(event)) = tokio::task::unconstrained(self.changes.next()).now_or_never() {
            match event {
                PresenceEvent::Present(entries) => self.watched = list_of(entries),
                PresenceEvent::Joined(entry) => assert_eq!(self.watched.insert(entry.id, entry.value), None),
                PresenceEvent::Updated(entry) => {
                    assert!(self.watched.insert(entry.id, entry.value).unwrap() < entry.value);
                }
                PresenceEvent::Left(entry) => assert_eq!(self.watched.remove(&entry.id), Some(entry.value)),
                other => panic!("{other:?}"),
            }
        }
    }
}

fn list_of(entries: Vec<PresenceEntry<u32>>) -> List {
    entries.into_iter().map(|entry| (entry.id, entry.value)).collect()
}
