//! `ractor_cluster` as in its own documentation: a node in each process, one remote actor, and `call` with a timeout.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ractor::rpc::CallResult;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use ractor_cluster::node::NodeConnectionMode;
use ractor_cluster::{
    IncomingEncryptionMode, NetworkStream, NodeServer, NodeServerMessage, RactorClusterMessage,
    client_connect,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tumen_actors::task;

use crate::bench::load::Caller;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject_commands};

/// Timeout of a call.
const CALL_WITHIN: Duration = Duration::from_secs(5);
/// Maximum time until the actor of the other process is visible.
const FOUND_WITHIN: Duration = Duration::from_secs(20);
/// Process group in which the actor is found.
const GROUP: &str = "echoes";

/// Messages of the actor.
#[derive(RactorClusterMessage)]
enum EchoMsg {
    /// Returns the bytes unchanged.
    #[rpc]
    Echo(Vec<u8>, RpcReplyPort<Vec<u8>>),
}

struct EchoActor;

impl Actor for EchoActor {
    type Msg = EchoMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<EchoMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        ractor::pg::join(GROUP.to_owned(), vec![myself.get_cell()]);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<EchoMsg>,
        message: EchoMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let EchoMsg::Echo(body, reply) = message;
        Ok(reply.send(body)?)
    }
}

/// Runs the actor and accepts all connections.
pub(in crate::bench) async fn run_echo_node(
    commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let (_actor, _) = Actor::spawn(None, EchoActor, ()).await?;
    let (_server, address) = start_listening("echo").await?;
    reject_commands(&address, commands).await
}

/// Starts a node that accepts all connections. Returns the node and its address.
pub(in crate::bench) async fn start_listening(
    name: &str,
) -> Result<(ActorRef<NodeServerMessage>, String), OrderError> {
    let server = start_node(name).await?;
    let acceptor = server.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    task::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            if let Ok(stream) = open_stream(stream, peer) {
                let message =
                    NodeServerMessage::ConnectionOpened { stream: Box::new(stream), is_server: true };
                drop(acceptor.cast(message));
            }
        }
    });
    Ok((server, address))
}

fn open_stream(stream: TcpStream, peer_addr: SocketAddr) -> std::io::Result<NetworkStream> {
    stream.set_nodelay(true)?;
    let local_addr = stream.local_addr()?;
    Ok(NetworkStream::Raw { peer_addr, local_addr, stream })
}

/// Starts the `ractor_cluster` node of this process. Its own listener is unused, because this module accepts and opens the
/// connections.
pub(in crate::bench) async fn start_node(name: &str) -> Result<ActorRef<NodeServerMessage>, OrderError> {
    let name = name.to_owned();
    let cookie = "bench".to_owned();
    let mode = (Some(IncomingEncryptionMode::Raw), Some(NodeConnectionMode::Isolated));
    let server = NodeServer::new(0, cookie, name, "localhost".to_owned(), mode.0, mode.1)
        .with_listen_addr(std::net::Ipv4Addr::LOCALHOST.into());
    let (server, _) = Actor::spawn(None, server, ()).await?;
    Ok(server)
}

/// The calling side.
#[derive(Clone)]
pub(in crate::bench) struct Client {
    echo: ActorRef<EchoMsg>,
    _server: ActorRef<NodeServerMessage>,
}

impl Client {
    pub(in crate::bench) async fn connect(to: &str) -> Result<Self, OrderError> {
        let server = start_node("caller").await?;
        client_connect(&server, to).await.map_err(OrderError::failed)?;
        let begun = Instant::now();
        loop {
            if let Some(cell) = ractor::pg::get_members(&GROUP.to_owned()).into_iter().next() {
                return Ok(Self { echo: cell.into(), _server: server });
            }
            if begun.elapsed() > FOUND_WITHIN {
                return Err(OrderError::failed("the other node's actor was not announced"));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Caller for Client {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let mut body = vec![7; 64];
        body[..8].copy_from_slice(&number.to_le_bytes());
        let sent = body.clone();
        match self.echo.call(|reply| EchoMsg::Echo(sent, reply), Some(CALL_WITHIN)).await {
            Ok(CallResult::Success(echo)) if echo == body => Ok(()),
            Ok(CallResult::Success(_)) => Err(OrderError::UnexpectedReply),
            Ok(CallResult::Timeout) => Err(OrderError::failed("no reply in time")),
            Ok(CallResult::SenderError) => Err(OrderError::failed("the reply was dropped")),
            Err(err) => Err(OrderError::failed(err)),
        }
    }
}
