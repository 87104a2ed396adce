//! An unchanged ractor actor as a set of shards.

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Forward, Ractor, RactorChild};

use crate::SECOND;

/// Replies with the number of its jobs, and then works for some seconds.
struct Queue;

struct Job(u32, RpcReplyPort<u32>);

impl ractor::Message for Job {}

impl Actor for Queue {
    type Msg = Job;
    type State = u32;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Job>, (): ()) -> Result<u32, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(&self, _: ActorRef<Job>, job: Job, jobs: &mut u32) -> Result<(), ActorProcessingErr> {
        let Job(seconds, reply) = job;
        *jobs += 1;
        reply.send(*jobs)?;
        sleep(seconds * SECOND).await;
        Ok(())
    }
}

impl RactorChild for Queue {
    const KIND: &'static str = "queue";
    type Actor = Self;
    type Args = ();

    fn create((): (), _: &mut ChildContext<Ractor<Self>>) -> Result<(Self, ())> {
        Ok((Self, ()))
    }
}

messages! {
    Submit(u32) -> u32;
}

impl Forward<Submit> for Queue {
    fn forward(Submit(seconds): Submit, reply: RpcReplyPort<u32>) -> Job {
        Job(seconds, reply)
    }
}

async fn start() -> TestCluster {
    let setup = |node: tumen::Builder| {
        let node = node.partitions(1).child::<Ractor<Queue>>(|child| child.receives::<Submit>());
        node.shards::<Ractor<Queue>>("queues", 2, ())
    };
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    cluster
}

#[tokio::test]
async fn a_reply_leaves_while_the_handler_keeps_working() {
    let cluster = start().await;
    let queue = cluster.node(0).shard::<Ractor<Queue>>("queues", "ann");

    let begun = Instant::now();
    assert_eq!(queue.call(Submit(8)).await.unwrap(), 1);
    assert!(begun.elapsed() < SECOND);

    // A call that expires behind that work never reaches the actor.
    queue.call(Submit(0)).await.unwrap_err();
    sleep(8 * SECOND).await;
    assert_eq!(queue.call(Submit(0)).await.unwrap(), 2);
}

#[tokio::test]
async fn a_cast_reaches_the_shard_of_its_key() {
    let cluster = start().await;
    let node = cluster.node(0);
    let queue = node.shard::<Ractor<Queue>>("queues", "ann");

    node.cast_to(&queue, Submit(0)).unwrap();
    node.cast_to_within(&queue, Submit(0), SECOND).await.unwrap();
    assert_eq!(queue.call(Submit(0)).await.unwrap(), 3);

    let other = 1 - tumen::shards::index_of("ann", 2).unwrap();
    assert_eq!(node.shard_at::<Ractor<Queue>>("queues", other).call(Submit(0)).await.unwrap(), 1);
}
