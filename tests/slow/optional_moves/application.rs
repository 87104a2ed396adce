//! Games that need a database to start, work for long in several ways, and hand their boards over.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, ReplyTo, StreamTo};

use crate::SECOND;

/// Longer than `stop_within`.
pub(super) const LONG: Duration = Duration::from_secs(12);

/// What the games share outside the cluster.
#[derive(Default)]
pub(super) struct World {
    pub(super) is_database_away: bool,
    pub(super) starts: usize,
    pub(super) stops: usize,
    pub(super) finished_tasks: usize,
    /// The key and the number of each handled cast.
    pub(super) scores: Vec<(u32, u32)>,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

pub(super) fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(act)
}

pub(super) struct Game {
    board: Vec<u8>,
}

#[tumen::child("game")]
impl Game {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if world(|it| it.is_database_away) {
            return Err(Error::failed("the database is away"));
        }
        world(|it| it.starts += 1);

        // No move waits for a task that each instance begins.
        let stopping = cx.stopping();
        cx.spawn("clock", async move {
            stopping.await;
            Ok::<_, Error>(())
        })?;
        Ok(Self { board: cx.handed().map(|bytes| bytes.to_vec()).unwrap_or_default() })
    }

    pub(super) fn fill(&mut self, len: usize) {
        self.board = vec![7; len];
    }

    pub(super) fn size(&self) -> usize {
        self.board.len()
    }

    pub(super) async fn think(&mut self, time: Duration) {
        sleep(time).await;
    }

    pub(super) fn answer_later(&mut self, reply: ReplyTo<()>) {
        tokio::spawn(async move {
            sleep(LONG).await;
            reply.send(());
        });
    }

    pub(super) fn export(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.spawn("export", async {
            sleep(LONG).await;
            world(|it| it.finished_tasks += 1);
            Ok::<_, Error>(())
        })
    }

    pub(super) fn replay(&mut self, out: StreamTo<u32>) {
        tokio::spawn(async move {
            sleep(LONG).await;
            out.send(1).await?;
            out.finish()
        });
    }

    pub(super) async fn score(&mut self, key: u32, number: u32) {
        sleep(SECOND / 50).await;
        world(|it| it.scores.push((key, number)));
    }

    fn on_handover(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.board))
    }

    fn on_stop(&mut self) {
        world(|it| it.stops += 1);
    }
}

#[derive(Default)]
pub(super) struct Reports;

#[tumen::worker("reports")]
impl Reports {
    pub(super) async fn write(&mut self) {
        sleep(LONG).await;
    }
}

pub(super) fn setup(node: Builder) -> Builder {
    node.partitions(1).register::<Game>()
}

pub(super) fn rebalancing(node: Builder) -> Builder {
    setup(node).rebalance_children_after(SECOND)
}

/// Starts games whose names are their numbers.
pub(super) async fn start(nodes: usize, games: usize, setup: fn(Builder) -> Builder) -> TestCluster {
    world(std::mem::take);
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    let node = cluster.node(0);
    for started in join_all((0..games).map(|number| node.spawn_child::<Game>(number.to_string(), ()))).await {
        started.unwrap();
    }
    cluster
}

pub(super) fn counts(cluster: &TestCluster) -> Vec<usize> {
    cluster.any_node().admin().child_balance().nodes.into_values().collect()
}

pub(super) fn host(cluster: &TestCluster, name: &str) -> usize {
    cluster.number_of(&cluster.any_node().lookup(name).unwrap().unwrap().node.node)
}
