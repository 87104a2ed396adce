//! Calls and casts to one actor in the same process, in tumen, ractor and kameo. It prints a Markdown table.

use std::io::Write;
use std::time::{Duration, Instant};

use kameo::actor::Spawn;
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 5;
const TURN: Duration = Duration::from_millis(200);
/// Number of messages between two readings of the clock. A call follows as many casts, and waits for them.
const BURST: u32 = 256;

/// A reference to an actor that adds up numbers.
trait Adder: Clone + Send + Sync + 'static {
    fn call_add(&self) -> impl Future<Output = u64> + Send;
    fn cast_add(&self);
}

#[derive(Clone, Copy)]
enum Load {
    Calls { callers: usize },
    Casts,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = tumen::Node::builder("bench", "node").listen("127.0.0.1:0").partitions(1);
    let node = builder.register::<InTumen>().start().await?;
    node.ready().await?;
    let in_tumen = node.worker::<InTumen>("key");
    let (in_ractor, _) = ractor::Actor::spawn(None, InRactor, ()).await?;
    let in_kameo = InKameo::spawn_with_mailbox(0, kameo::mailbox::unbounded());

    let mut out = std::io::stdout();
    writeln!(out, "| Messages/s | tumen | ractor | kameo | tumen / ractor |\n|---|---|---|---|---|")?;
    for (title, load) in [
        ("calls, one at a time", Load::Calls { callers: 1 }),
        ("calls, 64 at once", Load::Calls { callers: 64 }),
        ("casts", Load::Casts),
    ] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push([
                rate(&in_tumen, load).await,
                rate(&in_ractor, load).await,
                rate(&in_kameo, load).await,
            ]);
        }
        let [tumen, ractor, kameo] = [0, 1, 2].map(|at| {
            rounds.sort_by(|one, other| one[at].total_cmp(&other[at]));
            rounds[ROUNDS / 2][at]
        });
        writeln!(out, "| {title} | {tumen:.0} | {ractor:.0} | {kameo:.0} | {:.2} |", tumen / ractor)?;
    }
    Ok(())
}

/// Returns the messages a second that the actor itself has counted.
async fn rate(adder: &impl Adder, load: Load) -> f64 {
    let before = adder.call_add().await;
    let begun = Instant::now();
    let senders = if let Load::Calls { callers } = load { callers } else { 1 };
    let tasks: JoinSet<()> = (0..senders).map(|_| send(adder.clone(), load, begun + TURN)).collect();
    tasks.join_all().await;
    (adder.call_add().await - before) as f64 / begun.elapsed().as_secs_f64()
}

async fn send(adder: impl Adder, load: Load, until: Instant) {
    while Instant::now() < until {
        for _ in 0..BURST {
            if let Load::Casts = load {
                adder.cast_add();
            } else {
                adder.call_add().await;
            }
        }
        adder.call_add().await;
    }
}

#[derive(Default)]
struct InTumen(u64);

#[tumen::worker("adder")]
impl InTumen {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Adder for tumen::WorkerRef<InTumen> {
    async fn call_add(&self) -> u64 {
        self.add(1).await.expect("the worker runs")
    }

    fn cast_add(&self) {
        self.cast().add(1).expect("a burst fits");
    }
}

struct InRactor;

struct Add(u64, Option<ractor::RpcReplyPort<u64>>);

impl ractor::Message for Add {}

impl ractor::Actor for InRactor {
    type Msg = Add;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ractor::ActorRef<Add>, (): ()) -> Result<u64, ractor::ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Add>,
        Add(amount, reply): Add,
        sum: &mut u64,
    ) -> Result<(), ractor::ActorProcessingErr> {
        *sum += amount;
        if let Some(reply) = reply {
            reply.send(*sum)?;
        }
        Ok(())
    }
}

impl Adder for ractor::ActorRef<Add> {
    async fn call_add(&self) -> u64 {
        self.call(|reply| Add(1, Some(reply)), None).await.expect("the actor runs").expect("it replies")
    }

    fn cast_add(&self) {
        self.cast(Add(1, None)).expect("the actor runs");
    }
}

struct InKameo(u64);

impl kameo::Actor for InKameo {
    type Args = u64;
    type Error = kameo::error::Infallible;

    async fn on_start(sum: u64, _: kameo::actor::ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(Self(sum))
    }
}

impl kameo::message::Message<u64> for InKameo {
    type Reply = u64;

    async fn handle(&mut self, amount: u64, _: &mut kameo::message::Context<Self, u64>) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Adder for kameo::actor::ActorRef<InKameo> {
    async fn call_add(&self) -> u64 {
        self.ask(1_u64).send().await.expect("the actor runs")
    }

    fn cast_add(&self) {
        self.tell(1_u64).try_send().expect("the actor runs");
    }
}
