//! The process groups of `ractor_cluster` in `bench pubsub`. The publisher sends one message to each member.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use ractor_cluster::{RactorClusterMessage, client_connect};
use tokio::sync::mpsc;

use super::{MessageCounter, MessageCounters, SUBSCRIBERS, timed};
use crate::bench::calls::ractor_nodes;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, write_result};

const GROUP: &str = "listeners";
const WITHIN: Duration = Duration::from_secs(20);
const MEMBERS_ALL: usize = 2 * SUBSCRIBERS;

/// Messages of a member.
#[derive(RactorClusterMessage)]
enum MemberMsg {
    /// Receives bytes.
    Say(Vec<u8>),
    /// Returns the bytes unchanged.
    #[rpc]
    Ask(Vec<u8>, RpcReplyPort<Vec<u8>>),
}

struct Member {
    counter: Arc<MessageCounter>,
}

impl Actor for Member {
    type Msg = MemberMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<MemberMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        ractor::pg::join(GROUP.to_owned(), vec![myself.get_cell()]);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<MemberMsg>,
        message: MemberMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match message {
            MemberMsg::Say(_) => {
                self.counter.received.fetch_add(1, Ordering::Relaxed);
            }
            MemberMsg::Ask(body, reply) => reply.send(body)?,
        }
        Ok(())
    }
}

/// Starts the members of the group and accepts all connections.
pub(in crate::bench) async fn run_members(
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let (server, address) =
        ractor_nodes::start_listening(&format!("listener-{}", std::process::id())).await?;
    let counters = MessageCounters::new();
    let mut members = Vec::new();
    for counter in counters.each() {
        let member = Member { counter: Arc::clone(counter) };
        members.push(Actor::spawn(None, member, ()).await?);
    }
    write_result(&Ok(address))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&Ok(()))?,
            BenchCommand::AwaitHeard { count } => write_result(&counters.wait_until_received(count).await)?,
            other => reject(other)?,
        }
    }
    drop(server);
    Ok(())
}

fn group_members() -> Vec<ActorRef<MemberMsg>> {
    ractor::pg::get_members(&GROUP.to_owned()).into_iter().map(Into::into).collect()
}

/// Publishes to the members and calls them, as ordered.
pub(in crate::bench) async fn run_publisher(
    to: &str,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let server = ractor_nodes::start_node("publisher").await?;
    for address in to.split(',') {
        client_connect(&server, address).await.map_err(OrderError::failed)?;
    }
    write_result(&Ok("ready"))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&wait_for_members().await)?,
            BenchCommand::Publish { count } => write_result(&publish_all(count).await)?,
            BenchCommand::AskAll { count } => {
                write_result(&timed(count, async |number| call_all(number).await).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn wait_for_members() -> Result<(), OrderError> {
    let begun = Instant::now();
    while group_members().len() < MEMBERS_ALL {
        if begun.elapsed() > WITHIN {
            return Err(OrderError::failed("not all members are known"));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn publish_all(count: u64) -> Result<(), OrderError> {
    for _ in 0..count {
        for member in group_members() {
            member.cast(MemberMsg::Say(vec![b'7'; 64])).map_err(OrderError::failed)?;
        }
        // Yields regularly, because other tasks on this thread write to the connections.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

async fn call_all(number: u64) -> Result<(), OrderError> {
    let mut body = vec![b'7'; 64];
    body[..8].copy_from_slice(&number.to_le_bytes());
    let members = group_members();
    let calls = members.iter().map(|member| {
        let body = body.clone();
        member.call(|reply| MemberMsg::Ask(body, reply), Some(WITHIN))
    });
    let replies = join_all(calls).await;
    let equal =
        replies.iter().filter(|it| matches!(it, Ok(CallResult::Success(echo)) if *echo == body)).count();
    if equal == MEMBERS_ALL {
        Ok(())
    } else {
        Err(OrderError::Failed(format!("{equal} of {MEMBERS_ALL} replied")))
    }
}
