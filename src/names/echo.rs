//! The built-in child kind `echo`. An echo replies with the node on which it runs and the number of messages
//! that it has received. It lets you try out children (supervised actors) and singletons before you write any
//! Rust.
//!
//! ```text
//!  POST /children {"name":"a","kind":"echo"}   ─▶ runs on some node
//!  POST /children/a/echo  hello                ─▶ {"name":"a","node":"node-2","fence":1,"count":1,"text":"hello",..}
//!                         crash                ─▶ it panics, and its restart policy applies
//!                         stop                 ─▶ it answers and ends in good order, and its restart policy applies
//! ```
//!
//! A node can run echoes if its builder calls [`echo()`](crate::Builder::echo). The command `tumen node` can
//! always run them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::child::{Child, Receive};
use super::child_handlers::ChildHandlers;
use super::context::ChildContext;
use crate::error::Result;
use crate::message::Message;
use crate::text::text_of;

/// Text that makes an echo panic while it handles the message.
pub const CRASH: &str = "crash";
/// Text that makes an echo reply and then stop gracefully.
pub const STOP: &str = "stop";

/// Asks an echo to return a text. Two texts have a special meaning: [`CRASH`] and [`STOP`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Say {
    /// The text.
    pub text: String,
}

/// Reply of an echo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Echoed {
    /// Name of the child.
    pub name: String,
    /// Node on which it runs.
    pub node: String,
    /// Fencing token of the instance. Each later instance has a larger one.
    pub fence: u64,
    /// Number of messages that were handled under this name, including this one. The count includes the
    /// messages of earlier instances that handed their count over. An instance doesn't hand its count over if
    /// it crashes or its node dies.
    pub count: u64,
    /// The received text.
    pub text: String,
    /// Arguments with which the child was started.
    pub args: String,
}

impl Message for Say {
    type Reply = Echoed;

    fn name() -> &'static str {
        "tumen.echo.say"
    }
}

/// The echo actor. Its argument can be any text, which the echo only includes in its replies.
#[derive(Debug)]
pub struct Echo {
    args: String,
    count: u64,
}

impl Echo {
    /// Registers the messages that an echo receives.
    pub(crate) fn handlers(handlers: ChildHandlers<Self>) -> ChildHandlers<Self> {
        handlers.receives::<Say>()
    }
}

impl Child for Echo {
    const KIND: &'static str = "echo";
    type Args = String;

    async fn start(args: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        let count = cx
            .handed()
            .and_then(|handover_state| Some(u64::from_le_bytes(handover_state.as_ref().try_into().ok()?)));
        Ok(Self { args, count: count.unwrap_or(0) })
    }

    async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&self.count.to_le_bytes()))
    }
}

impl Receive<Say> for Echo {
    async fn receive(&mut self, Say { text }: Say, cx: &mut ChildContext<Self>) -> Result<Echoed> {
        match &*text {
            CRASH => panic!("the message was `crash`"),
            STOP => cx.stop(),
            _ => {}
        }
        self.count += 1;
        Ok(Echoed {
            name: text_of(cx.name().as_bytes()),
            node: cx.node().to_string(),
            fence: cx.fence().0,
            count: self.count,
            text,
            args: self.args.clone(),
        })
    }
}
