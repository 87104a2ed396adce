//! Monitors of names, for tasks and ractor actors.

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tumen_actors::names::name_monitor::HolderEnd;
use tumen_core::names::{Name, Reason};

use super::handle::Node;
use super::subscription::Subscription;
use crate::error::Result;
use crate::message::Message;

/// The holder of a name has ended. See [`Node::monitor`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Down {
    /// The name.
    pub name: Name,
    /// The reason. A node that had fallen far behind doesn't know it, and reports [`Reason::Normal`].
    pub reason: Reason,
    /// `true` if the name belongs to a child that restarts or moves. Otherwise the monitor has ended.
    pub will_restart: bool,
}

impl Message for Down {
    type Reply = ();

    fn name() -> &'static str {
        "tumen.down"
    }
}

impl Node {
    /// Monitors a name: reports each end of its holder, on any node, until the name becomes free or this node ends. A name
    /// that is free already is reported at once. Several ends since the last read are reported as one.
    ///
    /// Workers, children and entities use `cx.monitor`, and ractor actors [`Subscription::forward_to`].
    ///
    /// # Errors
    /// [`Error::BadName`](crate::Error::BadName): the name is invalid.
    pub fn monitor(&self, name: impl AsRef<[u8]>) -> Result<Subscription<Down>> {
        let name = Name::new(name)?;
        let monitor = self.names().monitor_name(name.clone());
        let ends =
            stream::unfold(monitor, |mut monitor| async move { Some((monitor.next().await?, monitor)) });
        let downs = ends.map(move |HolderEnd { reason, will_restart }| Down {
            name: name.clone(),
            reason,
            will_restart,
        });
        let node = self.clone();
        Ok(Subscription::new(downs.take_until(async move {
            drop(node.ended().await);
        })))
    }
}
