//! An application with all features, and one round that uses each under a new name and then ends it.

use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::{Builder, ChildSpec, EffectContext, ReplyTo, StreamTo};

const MOMENT: Duration = Duration::from_millis(50);
const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn setup(node: Builder) -> Builder {
    node.partitions(4)
        .register::<Order>()
        .register::<Counter>()
        .register::<Job>()
        .singleton::<Job>("office", Role::Plain)
        .shards::<Job>("set", 2, Role::Plain)
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    steps: u32,
}

#[tumen::entity("order")]
impl Order {
    type Event = u32;

    fn place(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let key = cx.key().to_owned();
        cx.emit(&self.steps)?;
        cx.effect().charge()?;
        cx.schedule_once("late", MOMENT).step()?;
        cx.send_to_after::<Order>(key, MOMENT).step()
    }

    #[effect(then = charged)]
    async fn charge(_cx: &EffectContext) -> Result<u32> {
        Ok(1)
    }

    fn charged(&mut self, result: Result<u32>) {
        self.steps += result.unwrap();
    }

    fn step(&mut self) {
        self.steps += 1;
    }

    fn steps(&self) -> u32 {
        self.steps
    }

    fn close(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::worker("counter", replicated)]
impl Counter {
    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }

    fn add(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, 1)
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Role {
    Plain,
    Owner,
    Failing,
}

struct Job(Vec<ReplyTo<()>>);

#[tumen::child("job")]
impl Job {
    const SUPERVISION: Supervision = Supervision::new().keep_state_for(Duration::from_secs(1));

    async fn start(role: Role, cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.save(&1).await?;
        match role {
            Role::Plain => cx.schedule("tick", MINUTE).ping()?,
            Role::Owner => drop(cx.spawn_child::<Self>(format!("{}/step", cx.name()), Role::Plain).await?),
            Role::Failing => return Err(Error::failed("bad input")),
        }
        Ok(Self(Vec::new()))
    }

    fn ping(&mut self) {
        self.0.retain(|reply| !reply.is_abandoned());
    }

    fn poll(&mut self, reply: ReplyTo<()>) {
        self.0.push(reply);
    }

    fn count(&mut self, cx: &mut ChildContext<Self>, out: StreamTo<u32>) -> Result<()> {
        cx.spawn(&out.name(), async move {
            out.send(1).await?;
            out.finish()
        })
    }

    fn crash(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("as ordered");
    }
}

/// Uses all features through two nodes, which may be the same.
pub(crate) async fn run_round(one: &Node, other: &Node, name: &str) -> Result<()> {
    use_entity(one, other, name).await?;
    use_children(one, other, name).await?;
    use_topics(one, other, name).await?;

    one.worker::<Counter>(name).add().await?;
    other.worker::<Counter>(name).cast().add()?;
    other.shard::<Job>("set", name).ping().await?;
    other.child::<Job>("office").cast().ping()?;
    one.cluster_config().set(name, true).await?;
    other.cluster_config().delete(name).await?;
    Ok(())
}

/// Makes other nodes know this one as a caller, a sender of casts and a publisher.
pub(crate) async fn visit(node: &Node, name: &str) -> Result<()> {
    node.worker::<Counter>(name).cast().add()?;
    node.worker::<Counter>(name).add().await?;
    node.child::<Job>("office").cast().ping()?;
    assert_eq!(node.shard::<Job>("set", name).count().await?.count().await, 1);
    use_topics(node, node, name).await
}

async fn use_entity(one: &Node, other: &Node, name: &str) -> Result<()> {
    let order = one.entity::<Order>(name);
    let watched = other.entity::<Order>(name);
    let mut events = watched.watch(watched.last_event().await?);
    order.place().await?;
    events.next().await.unwrap()?;
    while order.steps().await? < 3 {
        sleep(MOMENT).await;
    }
    order.close().await
}

async fn use_children(one: &Node, other: &Node, name: &str) -> Result<()> {
    one.spawn_child::<Job>(name, Role::Owner).await?;
    other.await_visible(name).await?;
    let job = other.child::<Job>(name);
    timeout(MOMENT, job.poll()).await.unwrap_err();
    assert_eq!(job.count().await?.count().await, 1);
    job.crash().await?;
    sleep(2 * MOMENT).await;
    one.terminate_child(name).await?;

    // Only the kind's retention deletes what these two leave.
    one.spawn_child::<Job>(format!("{name}-failing"), Role::Failing).await.unwrap_err();
    let given_up = format!("{name}-given-up");
    one.spawn_child_with::<Job>(&given_up, Role::Plain, ChildSpec::new().restarts_max(0)).await?;
    one.child::<Job>(&given_up).crash().await
}

async fn use_topics(one: &Node, other: &Node, name: &str) -> Result<()> {
    let topic = one.topic::<u32>(name)?;
    let mut subscription = other.topic::<u32>(name)?.subscribe();
    topic.publish_retained(&1).await?;
    subscription.next().await.unwrap();
    topic.release();

    let room = one.presence::<u32>(name)?;
    let _entry = room.track(name, 1)?;
    room.await_visible().await
}
