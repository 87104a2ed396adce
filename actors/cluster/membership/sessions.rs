//! Distributes session events to several subscribers, because the transport itself has only one.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::ids::NodeName;

use crate::transport::{Event, Subscriber, Transport};

/// The sessions that are up, and the subscribers to their events. It belongs to the node, so a restarted actor receives all
/// sessions again. Cheap to clone.
#[derive(Clone, Default)]
pub struct PeerSessions {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    up: SortedMap<NodeName, (Box<Greeting>, u64)>,
    listeners: SortedMap<&'static str, Subscriber>,
}

impl PeerSessions {
    /// Subscribes to the transport's sessions. Those that are up arrive first.
    pub fn follow(&self, transport: &Transport) {
        let sessions = self.clone();
        transport.subscribe(Arc::new(move |event| sessions.handle(&event)));
    }

    /// Passes a session event to all subscribers, in the order of their names.
    pub fn handle(&self, event: &Event) {
        let mut inner = self.inner.lock();
        match event {
            Event::SessionUp { peer, session } => {
                inner.up.insert(peer.info.id.node.clone(), (peer.clone(), *session));
            }
            Event::SessionDown { peer, session, .. } => {
                if inner.up.get(&peer.node).is_some_and(|(_, up)| up == session) {
                    inner.up.remove(&peer.node);
                }
            }
            Event::ControlStalled { .. } | Event::Rejected { .. } | Event::DialFailed { .. } => {}
        }
        // Called under the lock, because two events could otherwise arrive in the wrong order.
        inner.listeners.values().for_each(|listener| listener(event.clone()));
    }

    /// Passes every session that is up to `listener`, and then every further event. It replaces an earlier subscriber of the
    /// same name. The listener must be quick, must not block, and must not call these sessions; it should pass the event on
    /// to an actor.
    pub fn subscribe(&self, name: &'static str, listener: Subscriber) {
        let mut inner = self.inner.lock();
        for (peer, session) in inner.up.values() {
            listener(Event::SessionUp { peer: peer.clone(), session: *session });
        }
        inner.listeners.insert(name, listener);
    }

    /// Removes the subscriber with this name.
    pub fn unsubscribe(&self, name: &'static str) {
        self.inner.lock().listeners.remove(name);
    }

    /// Removes all subscribers when the node has stopped. A subscriber may own this object, and that reference cycle
    /// would keep the node in memory.
    pub(crate) fn close(&self) {
        let listeners = std::mem::take(&mut self.inner.lock().listeners);
        drop(listeners);
    }

    /// Returns the greetings of all nodes with a session, sorted by name.
    pub fn up(&self) -> Vec<Greeting> {
        self.inner.lock().up.values().map(|(peer, _)| peer.as_ref().clone()).collect()
    }
}

impl fmt::Debug for PeerSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.inner.lock().up.keys()).finish()
    }
}
