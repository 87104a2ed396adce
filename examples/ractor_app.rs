//! An existing ractor program in a cluster: a chat whose rooms all receive every line.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example ractor_app
//! curl --oauth2-bearer "$(tumen token)" -d '"hello"' http://127.0.0.1:8101/children/room/red/say
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/children/room/blue/history
//! ```
//!
//! The cluster restarts and moves the rooms. A room loses its state on each restart or move. To keep the state, use an entity.

use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::ractor::RpcReplyPort;
use tumen::{Forward, Ractor, RactorChild};

use self::chat::{Room, RoomMsg};

/// The program before it had a cluster. Only the marked line is new.
mod chat {
    use std::collections::VecDeque;

    use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};

    const LINES_KEPT: usize = 1000;
    const GROUP: &str = "listeners";

    pub(crate) struct Room;

    /// Receives the lines of all rooms. ractor can send a `String` to other nodes, so the group spans the cluster.
    struct Listener(ActorRef<RoomMsg>);

    pub(crate) enum RoomMsg {
        Say(String, RpcReplyPort<()>),
        History(RpcReplyPort<Vec<String>>),
        Received(String),
    }

    impl ractor::Message for RoomMsg {} // new: ractor's feature `cluster` requires it

    impl Actor for Room {
        type Msg = RoomMsg;
        type State = VecDeque<String>;
        type Arguments = ();

        async fn pre_start(
            &self,
            myself: ActorRef<RoomMsg>,
            (): (),
        ) -> Result<Self::State, ActorProcessingErr> {
            let (listener, _) = myself.spawn_linked(None, Listener(myself.clone()), ()).await?;
            pg::join(GROUP.into(), vec![listener.get_cell()]);
            Ok(VecDeque::new())
        }

        async fn handle(
            &self,
            _: ActorRef<RoomMsg>,
            message: RoomMsg,
            lines: &mut Self::State,
        ) -> Result<(), ActorProcessingErr> {
            match message {
                RoomMsg::Say(line, _) if line == "/crash" => return Err("as requested".into()),
                RoomMsg::Say(line, reply) => {
                    for listener in pg::get_members(&GROUP.to_owned()) {
                        // A listener may have just exited.
                        drop(ActorRef::<String>::from(listener).cast(line.clone()));
                    }
                    let _ = reply.send(());
                }
                RoomMsg::History(reply) => drop(reply.send(lines.iter().cloned().collect())),
                RoomMsg::Received(line) => {
                    lines.push_back(line);
                    lines.drain(..lines.len().saturating_sub(LINES_KEPT));
                }
            }
            Ok(())
        }
    }

    impl Actor for Listener {
        type Msg = String;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<String>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }

        async fn handle(
            &self,
            _: ActorRef<String>,
            line: String,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            Ok(self.0.cast(RoomMsg::Received(line))?)
        }
    }
}

impl RactorChild for Room {
    const KIND: &'static str = "room";
    type Actor = Self;
    type Args = ();

    fn create((): (), _: &mut ChildContext<Ractor<Self>>) -> Result<(Self, ())> {
        Ok((Self, ()))
    }
}

#[derive(Serialize, Deserialize)]
struct Say(String);

#[derive(Serialize, Deserialize)]
struct History;

impl Message for Say {
    type Reply = ();
}

impl Message for History {
    type Reply = Vec<String>;
}

impl Forward<Say> for Room {
    fn forward(Say(line): Say, reply: RpcReplyPort<()>) -> RoomMsg {
        RoomMsg::Say(line, reply)
    }
}

impl Forward<History> for Room {
    fn forward(_: History, reply: RpcReplyPort<Vec<String>>) -> RoomMsg {
        RoomMsg::History(reply)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let mut node = Node::builder("ractor-app", "node-1")
        .env()
        .child::<Ractor<Room>>(|c| c.receives_http::<Say>("say").receives_http::<History>("history"));
    for room in ["red", "green", "blue"] {
        node = node.singleton::<Ractor<Room>>(room, ());
    }

    node.start().await?.run_until_signal().await
}
