//! The part of the application with collections and events. Its tickets gain and lose a field, its events change their type,
//! and one method changes between `&self` and `&mut self`.

use std::collections::VecDeque;

use futures_util::StreamExt;
use tumen::Watched;
use tumen::collections::{List, Map, Queue};
use tumen::entity::EventId;

use super::*;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Version {
    #[default]
    Plain,
    Noted,
}

#[derive(Serialize, Deserialize)]
struct PlainTicket {
    id: u64,
    moves: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct NotedTicket {
    id: u64,
    moves: u64,
    #[serde(default)]
    note: u64,
}

macro_rules! desk {
    ($name:ident, $ticket:ident { $($note:ident)? }, $event:ty, $done:ident, $($mutable:tt)?) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            waiting: Queue<$ticket>,
            current: Option<$ticket>,
            parked: Map<(u64, String), $ticket>,
            done: $done<$ticket>,
        }

        #[tumen::entity("desk")]
        impl $name {
            type Event = $event;

            /// Returns the ticket as this version has created it.
            fn open(&mut self, cx: &mut EntityContext<Self>, id: u64) -> Result<String> {
                let ticket = $ticket { id, moves: 0, $($note: id)? };
                self.waiting.push(&ticket)?;
                cx.emit(&id.to_string().parse().unwrap())?;
                Ok(json!(ticket).to_string())
            }

            /// Moves one ticket from each place to the next.
            async fn advance(&mut self) -> Result<()> {
                for (key, ticket) in self.parked.range(.., 1).await? {
                    self.parked.remove(&key).await?;
                    self.done.push(&ticket)?;
                }
                let next = self.waiting.pop().await?;
                if let Some(mut ticket) = std::mem::replace(&mut self.current, next) {
                    ticket.moves += 1;
                    self.parked.insert(&(ticket.id, "key".to_owned()), &ticket).await?;
                }
                Ok(())
            }

            fn count(&$($mutable)? self) -> usize {
                self.waiting.len()
            }
        }
    };
}

desk!(PlainDesk, PlainTicket {}, u64, Queue,);
desk!(NotedDesk, NotedTicket { note }, String, List, mut);

impl Version {
    pub(super) fn register(self, node: Builder) -> Builder {
        match self {
            Self::Plain => node.register::<PlainDesk>(),
            Self::Noted => node.register::<NotedDesk>(),
        }
    }
}

/// What all calls amount to.
#[derive(Default)]
pub(super) struct Desks([Desk; 3]);

#[derive(Default)]
struct Desk {
    waiting: VecDeque<Value>,
    current: Option<Value>,
    parked: Option<Value>,
    done: Vec<Value>,
    /// The version that has emitted each event.
    events: Vec<Version>,
}

impl Desks {
    /// Calls each desk from a node with this version. No call may fail.
    pub(super) async fn change(&mut self, cluster: &TestCluster, node: &Node, used: Version) {
        for (key, model) in self.0.iter_mut().enumerate() {
            let key = key.to_string();
            let desk = node.entity::<PlainDesk>(&key);
            if cluster.random(2) == 0 {
                let ticket = desk.open(model.events.len() as u64 + 1).await.unwrap();
                model.events.push(if ticket.contains("note") { Version::Noted } else { Version::Plain });
                model.waiting.push_back(serde_json::from_str(&ticket).unwrap());
            } else {
                desk.advance().await.unwrap();
                model.done.extend(model.parked.take());
                model.parked = std::mem::replace(&mut model.current, model.waiting.pop_front());
                model.parked.iter_mut().for_each(|ticket| ticket["moves"] = json!(1));
            }
            let count = match used {
                Version::Plain => desk.count().await,
                Version::Noted => node.entity::<NotedDesk>(&key).count().await,
            };
            assert_eq!(count.unwrap(), model.waiting.len());
        }
    }

    /// Reads the tickets and the events with the types that have all fields.
    pub(super) async fn compare(&self, node: &Node) {
        for (key, model) in self.0.iter().enumerate() {
            let key = key.to_string();
            let desk = node.entities::<NotedDesk>().get(&key).await.unwrap().unwrap();
            let mut found = desk.done.range(..).await.unwrap();
            found.extend(desk.parked.range(.., 9).await.unwrap().into_iter().map(|(_, ticket)| ticket));
            found.extend(desk.current);
            found.extend(desk.waiting.range(..).await.unwrap());
            let expected = model.done.iter().chain(&model.parked).chain(&model.current).chain(&model.waiting);
            let expected: Vec<_> = expected.map(|ticket| NotedTicket::deserialize(ticket).unwrap()).collect();
            assert_eq!(json!(found), json!(expected), "desk {key}");

            let mut events = node.entity::<NotedDesk>(&key).watch(EventId::START);
            for (id, version) in (1..).zip(&model.events) {
                match (events.next().await.unwrap(), version) {
                    (Ok(Watched::Event { event, .. }), Version::Noted) => assert_eq!(event, format!("{id}")),
                    (unreadable, Version::Plain) => crate::assert_fails(unreadable, "cannot be read"),
                    (other, _) => panic!("event {id} of desk {key}: {other:?}"),
                }
            }
        }
    }
}
