//! One node of tumen in `bench pubsub`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::topics::TopicSubscription;
use tumen::{Message, Node, Topic, TopicEvent};
use tumen_actors::task;
use tumen_core::cluster::topics::Overflow;

use super::{MessageCounter, MessageCounters, SUBSCRIBERS, timed};
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, write_result};

/// Timeout of every step.
const WITHIN: Duration = Duration::from_secs(60);
/// Queue length of a subscriber, large enough to lose no message in a turn.
const QUEUE_LEN: usize = 1 << 20;
const SUBSCRIBERS_ALL: usize = 2 * SUBSCRIBERS;

#[derive(Serialize, Deserialize)]
struct Say {
    text: String,
}

impl Message for Say {
    type Reply = String;
}

struct Member;

enum MemberMsg {
    Say(String, RpcReplyPort<String>),
}

impl ractor::Message for MemberMsg {}

impl Actor for Member {
    type Msg = MemberMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<MemberMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<MemberMsg>,
        MemberMsg::Say(text, reply): MemberMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(reply.send(text)?)
    }
}

fn text(number: u64) -> String {
    format!("{number:064}")
}

/// Founds a cluster and publishes, or joins the node at `to` and subscribes.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let is_subscriber = to.is_some();
    let name = to.as_ref().map_or_else(|| "node-1".to_owned(), |_| format!("node-{}", std::process::id()));
    let builder = Node::builder("bench", name).memory_only(true).listen("127.0.0.1:0").partitions(1);
    let builder = match to {
        Some(to) => builder.join([to]),
        None => builder,
    };
    let node = builder.start().await?;

    let topic = node.topic::<String>("bench")?;
    let group = node.group::<Say>("bench")?;
    let counters = MessageCounters::new();
    let mut members = Vec::new();
    if is_subscriber {
        for counter in counters.each() {
            let subscription = topic.subscribe_with(QUEUE_LEN, Overflow::DropOldest);
            task::spawn(count_events(subscription, Arc::clone(counter)));
            let (member, _) = Actor::spawn(None, Member, ()).await?;
            let hosted = node.host(&member, |Say { text }, reply| MemberMsg::Say(text, reply));
            group.join(&hosted)?;
            members.push((member, hosted));
        }
    }

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&wait_until_connected(&node, is_subscriber).await)?,
            BenchCommand::Publish { count } => write_result(&publish(&topic, count).await)?,
            BenchCommand::AwaitHeard { count } => write_result(&counters.wait_until_received(count).await)?,
            BenchCommand::AskAll { count } => {
                let call_all = async |number| {
                    let outcome = group.ask(Say { text: text(number) }).await?;
                    let equal = outcome.replies.iter().filter(|(_, reply)| *reply == text(number)).count();
                    if equal == SUBSCRIBERS_ALL {
                        Ok(())
                    } else {
                        Err(OrderError::Failed(format!("{equal} of {SUBSCRIBERS_ALL} replied: {outcome:?}")))
                    }
                };
                write_result(&timed(count, call_all).await)?;
            }
            BenchCommand::Confirm { count } => {
                let confirm = async |number| {
                    let confirmed = topic.publish_confirmed(&text(number), WITHIN).await?;
                    if confirmed.remote == SUBSCRIBERS_ALL {
                        Ok(())
                    } else {
                        Err(OrderError::Failed(format!("{confirmed:?}")))
                    }
                };
                write_result(&timed(count, confirm).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn count_events(mut subscription: TopicSubscription<String>, counter: Arc<MessageCounter>) {
    while let Some(event) = subscription.next().await {
        match event {
            TopicEvent::Said { .. } => counter.received.fetch_add(1, Ordering::Relaxed),
            TopicEvent::Lagged(count) | TopicEvent::Missed { count, .. } => {
                counter.lost.fetch_add(count, Ordering::Relaxed)
            }
            TopicEvent::Unreadable { .. } => counter.lost.fetch_add(1, Ordering::Relaxed),
        };
    }
}

async fn publish(topic: &Topic<String>, count: u64) -> Result<(), OrderError> {
    let value = text(7);
    for _ in 0..count {
        let published = topic.publish(&value).await?;
        if published.remote != SUBSCRIBERS_ALL {
            return Err(OrderError::Failed(format!("{published:?}")));
        }
    }
    Ok(())
}

async fn wait_until_connected(node: &Node, is_subscriber: bool) -> Result<(), OrderError> {
    node.ready().await?;
    let begun = Instant::now();
    let is_complete = || {
        let subscribers: u32 =
            node.admin().topics().iter().flat_map(|it| &it.remote).map(|(_, count)| count).sum();
        let members: usize = node.admin().groups().iter().map(|group| group.all).sum();
        is_subscriber || (subscribers as usize, members) == (SUBSCRIBERS_ALL, SUBSCRIBERS_ALL)
    };
    while !is_complete() {
        if begun.elapsed() > WITHIN {
            return Err(OrderError::failed("not all subscribers and members are known"));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}
