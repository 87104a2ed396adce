//! Children that begin with their first use, and end themselves.

use futures_util::future::join_all;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};
use tumen::ChildSpec;
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

#[derive(Default)]
struct Game(u32);

#[tumen::child("game")]
impl Game {
    fn play(&mut self, cx: &mut ChildContext<Self>) -> Result<u32> {
        cx.after("idle", SECOND, Self::MESSAGES.close())?;
        self.0 += 1;
        Ok(self.0)
    }

    fn close(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

/// A child that can start only once.
struct Fragile;

#[tumen::child("fragile")]
impl Fragile {
    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.saved::<bool>()?.is_some() {
            return Err(Error::rejected("db down"));
        }
        cx.save(&true).await?;
        Ok(Self)
    }

    fn close(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

/// The code that terminates a child.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Place {
    Handler,
    Callee,
    Task,
    Hook,
}

struct Quitter(Place);

#[tumen::child("quitter")]
impl Quitter {
    async fn start(cx: &mut ChildContext<Self>, place: Place) -> Result<Self> {
        cx.spawn_child::<Game>(format!("{}/game", cx.name()), ()).await?;
        Ok(Self(place))
    }

    async fn quit(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        let node = cx.node_handle().clone();
        match self.0 {
            Place::Handler => terminate(node).await,
            Place::Callee => node.child::<Self>("other").end_quitter().await,
            Place::Task => cx.spawn("quit", terminate(node)),
            Place::Hook => node.admin().move_child("quitter").await.map(drop),
        }
    }

    async fn end_quitter(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        terminate(cx.node_handle().clone()).await
    }

    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        if self.0 == Place::Hook {
            terminate(cx.node_handle().clone()).await.unwrap();
        }
    }
}

async fn terminate(node: Node) -> Result<()> {
    node.terminate_child("quitter").await?;
    node.resource::<UnboundedSender<()>>()?.send(()).map_err(Error::rejected)
}

#[tokio::test]
async fn an_idle_game_stays_away_until_its_next_use() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Game>()).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Transient).value("chess");

    for _ in 0..2 {
        let game = node.get_or_spawn_child_with::<Game>("game", (), spec.clone()).await.unwrap();
        assert_eq!(game.play().await.unwrap(), 1);
        assert_eq!(node.lookup("game").unwrap().unwrap().value, "chess");
        let same = cluster.node(1).get_or_spawn_child::<Game>("game", ()).await.unwrap();
        assert_eq!(same.play().await.unwrap(), 2);

        sleep(3 * SECOND).await;
        assert_eq!(node.count_children().unwrap().children, 0);
    }
}

#[tokio::test]
async fn a_child_terminates_itself_without_waiting_for_its_end() {
    let (sender, mut returns) = unbounded_channel::<()>();
    let setup =
        move |node: tumen::Builder| node.provide(sender.clone()).register::<Game>().register::<Quitter>();
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    node.spawn_child::<Quitter>("other", Place::Handler).await.unwrap();

    for place in [Place::Handler, Place::Callee, Place::Task, Place::Hook] {
        let quitter = node.spawn_child::<Quitter>("quitter", place).await.unwrap();
        timeout(SECOND / 5, quitter.quit()).await.unwrap().unwrap();
        assert_eq!(timeout(SECOND / 5, returns.recv()).await, Ok(Some(())), "{place:?}");

        sleep(2 * SECOND).await;
        assert_eq!(node.which_children("quitter", 10).unwrap().len(), 0, "{place:?}");
    }
}

#[tokio::test]
async fn calls_that_meet_a_stop_start_the_child_again_and_run_once() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Game>()).await;
    let game = async |index| {
        let spec = ChildSpec::new().restart(Restart::Transient);
        cluster.node(index).get_or_spawn_child_with::<Game>("game", (), spec).await.unwrap()
    };
    let play = async |index| game(index).await.play().await.unwrap();

    for index in 0..3 {
        game(index).await.close().await.unwrap();
        let mut scores = join_all((0..3).map(&play)).await;
        scores.sort_unstable();
        assert_eq!(scores, [1, 2, 3]);
    }
}

#[tokio::test]
async fn the_wait_for_a_child_that_cannot_restart_names_the_cause() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Fragile>()).await;
    let node = cluster.node(0);
    node.get_or_spawn_child::<Fragile>("a", ()).await.unwrap().close().await.unwrap();
    sleep(SECOND).await;

    let error = node.get_or_spawn_child::<Fragile>("a", ()).await.unwrap_err();
    assert_eq!(error.code(), "start_timeout");
    assert!(error.to_string().contains("db down"), "{error}");
}

/// Exits as soon as it runs.
struct Job;

#[tumen::child("job")]
impl Job {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.after("end", std::time::Duration::ZERO, Self::MESSAGES.end())?;
        Ok(Self)
    }

    fn end(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_child_that_ends_at_once_was_started() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Job>()).await;
    let node = cluster.node(0);
    for restart in [Restart::Temporary, Restart::Transient] {
        let spec = ChildSpec::new().restart(restart);
        let starts =
            (0..100).map(|n| node.spawn_child_with::<Job>(format!("{restart:?}/{n}"), (), spec.clone()));
        for started in join_all(starts).await {
            started.unwrap();
        }
    }

    let start = async |n| {
        let body = format!(r#"{{"name": "job/{n}", "kind": "job", "restart": "temporary"}}"#);
        http(&cluster, 0, "POST /children", &[], &body).await
    };
    for (status, body) in join_all((0..50).map(start)).await {
        assert_eq!(status, 201, "{body}");
    }
}

/// Stops when four players sit.
#[derive(Default)]
struct Table(u32);

#[tumen::child("table")]
impl Table {
    fn sit(&mut self, cx: &mut ChildContext<Self>) -> u32 {
        self.0 += 1;
        if self.0 == 4 {
            cx.stop();
        }
        self.0
    }
}

#[tokio::test]
async fn a_call_starts_its_child_again_until_its_deadline() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Table>()).await;
    let sit = async |player: usize| {
        let spec = ChildSpec::new().restart(Restart::Transient);
        cluster.node(player % 3).get_or_spawn_child_with::<Table>("table", (), spec).await?.sit().await
    };

    let seats: Vec<u32> = join_all((0..40).map(sit)).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(seats.iter().filter(|seat| **seat == 4).count(), 10);
}
