//! A node whose route `/round/{work}/{len}` does one kind of work with all three nodes, in messages of `len` bytes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use bytes::Bytes;
use futures_util::future::try_join_all;
use ractor::{ActorProcessingErr, pg};
use tokio::time::{sleep, timeout};
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::{StreamTo, TopicEvent};
use tumen_actors::transport::{BulkStream, LaneError, Service};

/// If this variable is set, the nodes also use `ractor::pg`, which gives their control lanes a bypass.
pub(super) const HAS_GROUP: &str = "DEAD_CONNECTIONS_HAS_GROUP";

const LOG_FILTER: &str = "warn,tumen=info,tumen_actors::transport::connections=debug,openraft=error";

/// No transfer finishes while this is set.
static PROLONGS_TRANSFERS: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Work {
    Calls,
    Writes,
    /// Writes to other nodes, of which some are likely to be in flight when a session closes.
    SlowWrites,
    Casts,
    Streams,
    Topics,
    Transfers,
}

#[derive(Default)]
struct Desk {
    notes: Vec<u64>,
}

#[tumen::child("desk")]
impl Desk {
    #[idempotent]
    fn echo(&self, text: String) -> String {
        text
    }

    #[idempotent]
    fn instance(&self, cx: &mut ChildContext<Self>) -> (String, u64) {
        (cx.node().to_string(), cx.fencing_token().0)
    }

    fn note(&mut self, number: u64) {
        self.notes.push(number);
    }

    #[idempotent]
    fn has_note(&self, number: u64) -> bool {
        self.notes.contains(&number)
    }

    fn count(&self, out: StreamTo<u64>) -> Result<()> {
        (0..3).try_for_each(|number| out.send_now(number))?;
        out.finish()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    count: u64,
}

#[tumen::entity("tally")]
impl Tally {
    async fn raise_slowly(&mut self) {
        sleep(Duration::from_millis(400)).await;
        self.count += 1;
    }

    fn raise(&mut self) {
        self.count += 1;
    }
}

pub(super) fn run(name: &str) {
    tumen::logs::init(LogFormat::Json, LOG_FILTER).unwrap();
    let routes = Router::new()
        .route("/round/{work}/{len}", get(round))
        .route("/instances", get(instances))
        .route("/prolong-transfers/{is_on}", get(prolong_transfers))
        .route("/block/{millis}", get(block));
    let builder = Node::builder("links", name).partitions(6).env().routes(routes);
    let builder = builder.register::<Tally>().register::<Desk>().shards::<Desk>("desks", 3, ());

    // With one thread, `block` stops the whole application.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let node = runtime.block_on(builder.start()).unwrap();
    let serve = |stream: BulkStream| drop(tokio::spawn(receive(stream)));
    node.runtime().transport().serve_bulk(Service::Application, std::sync::Arc::new(serve));
    runtime.spawn(answer_pings(node));
    if std::env::var_os(HAS_GROUP).is_some() {
        runtime.spawn(cast_to_group());
    }

    // The end of stdin means that the test is over.
    drop(std::io::read_to_string(std::io::stdin()));
    std::process::exit(0);
}

async fn instances(node: Node) -> Result<axum::Json<Vec<(String, u64)>>> {
    let mut instances = Vec::new();
    for desk in node.shards::<Desk>("desks")? {
        instances.push(desk.instance().await?);
    }
    Ok(axum::Json(instances))
}

async fn prolong_transfers(Path(is_on): Path<bool>) {
    PROLONGS_TRANSFERS.store(is_on, Ordering::SeqCst);
}

async fn block(Path(millis): Path<u64>) {
    std::thread::sleep(Duration::from_millis(millis));
}

async fn round(node: Node, Path((work, len)): Path<(Work, usize)>) -> Result<()> {
    let number = tumen_harness::node::boot_time();
    let desks = node.shards::<Desk>("desks")?;
    match work {
        Work::Calls => {
            for desk in desks {
                ensure(desk.echo("x".repeat(len)).await?.len() == len, "the echo differs")?;
            }
        }
        Work::Writes => {
            for key in 0..6 {
                node.entity::<Tally>(key.to_string()).raise().await?;
            }
        }
        Work::SlowWrites => write_slowly(&node).await?,
        Work::Casts => {
            for desk in desks {
                desk.cast().note(number)?;
                ensure(desk.has_note(number).await?, "a cast is lost")?;
            }
        }
        Work::Streams => {
            for desk in desks {
                let mut items = desk.count().await?;
                for expected in [Some(0), Some(1), Some(2), None] {
                    ensure(items.next().await.transpose()? == expected, "an item is lost")?;
                }
            }
        }
        Work::Topics => ping(&node, number).await?,
        Work::Transfers => transfer(&node, len).await.map_err(|err| Error::failed(err.to_string()))?,
    }
    Ok(())
}

fn ensure(holds: bool, otherwise: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::failed(otherwise)) }
}

async fn write_slowly(node: &Node) -> Result<()> {
    // Without a lease, only the snapshot still names the primaries.
    let snapshot = node.snapshot().unwrap();
    let is_remote = |key: &String| {
        let partition = node.partition_for_key(key).unwrap();
        snapshot.primary_of(partition.id).is_some_and(|(primary, _)| primary.node != *node.name())
    };
    let keys = (0..12).map(|number| format!("{}-{number}", node.name())).filter(is_remote);
    try_join_all(keys.map(|key| async move { node.entity::<Tally>(key).raise_slowly().await })).await?;
    Ok(())
}

async fn ping(node: &Node, number: u64) -> Result<()> {
    let mut pongs = node.topic::<u64>("pongs")?.subscribe();
    node.topic::<u64>("pings")?.publish(&number).await?;

    let all_answer = async {
        for _ in 0..3 {
            while !matches!(pongs.next().await.unwrap(), TopicEvent::Said { value, .. } if value == number) {}
        }
    };
    ensure(timeout(Duration::from_secs(1), all_answer).await.is_ok(), "a message of a topic is lost")
}

async fn answer_pings(node: Node) {
    let pongs = node.topic::<u64>("pongs").unwrap();
    // A lasting subscription, so that no pong overtakes the announcement of a new one.
    let _subscribed = pongs.subscribe();
    let mut pings = node.topic::<u64>("pings").unwrap().subscribe();
    while let Some(event) = pings.next().await {
        if let TopicEvent::Said { value, .. } = event {
            drop(pongs.publish(&value).await);
        }
    }
}

/// Sends chunks to each peer for as long as transfers are prolonged, and then four more.
async fn transfer(node: &Node, len: usize) -> std::result::Result<(), LaneError> {
    let transport = node.runtime().transport();
    let transfers = transport.sessions().into_iter().map(|session| async move {
        let mut sink = transport.open_bulk(&session.peer.node, Service::Application, Bytes::new()).await?;
        let mut chunks_left = 4;
        while chunks_left > 0 {
            if !PROLONGS_TRANSFERS.load(Ordering::SeqCst) {
                chunks_left -= 1;
            }
            sleep(Duration::from_millis(150)).await;
            sink.send(vec![0; len].into()).await?;
        }
        sink.finish().await
    });
    try_join_all(transfers).await.map(drop)
}

async fn receive(mut stream: BulkStream) {
    while let Some(chunk) = stream.next().await {
        if chunk.is_err() {
            return;
        }
    }
    stream.reply(Bytes::new());
}

struct Member;

impl ractor::Actor for Member {
    type Msg = u64;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ractor::ActorRef<u64>,
        (): (),
    ) -> std::result::Result<(), ActorProcessingErr> {
        pg::join("members".into(), vec![myself.get_cell()]);
        Ok(())
    }
}

async fn cast_to_group() {
    ractor::Actor::spawn(None, Member, ()).await.unwrap();
    loop {
        for member in pg::get_members(&"members".to_owned()) {
            drop(member.send_message(1_u64));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
