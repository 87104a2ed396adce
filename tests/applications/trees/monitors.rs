//! Monitors of names, and the members of groups.

use std::cell::RefCell;

use futures_util::FutureExt;
use tokio::time::{sleep, timeout};
use tumen::names::Reason;
use tumen::node::Subscription;
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef};
use tumen::testing::TestCluster;
use tumen::topics::GroupEvent;
use tumen::{ChildSpec, Down};

use super::{Crash, Join, Owner, Rule, expect, host_of, plant, setup};
use crate::SECOND;

thread_local! {
    static NOTES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

messages! {
    Note(String) -> ();
    Demonitor -> bool;
}

impl Note {
    fn by(who: &'static str) -> impl Fn(Down) -> Self {
        move |down| Self(format!("{who}: {} {}", down.name, down.will_restart))
    }

    fn write(self) -> Result<()> {
        NOTES.with_borrow_mut(|notes| notes.push(self.0));
        Ok(())
    }
}

struct Watcher;

impl Child for Watcher {
    const KIND: &'static str = "child";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.monitor("a", Note::by("child"))?;
        let events = cx.node_handle().group::<Owner>("branches")?.events();
        cx.forward("members", events, |event| {
            Note(format!("joined: {}", matches!(event, GroupEvent::Joined(_))))
        })?;
        Ok(Self)
    }
}

impl Receive<Note> for Watcher {
    async fn receive(&mut self, note: Note, _: &mut ChildContext<Self>) -> Result<()> {
        note.write()
    }
}

impl Receive<Demonitor> for Watcher {
    async fn receive(&mut self, _: Demonitor, cx: &mut ChildContext<Self>) -> Result<bool> {
        Ok(cx.demonitor("a"))
    }
}

#[derive(Default)]
struct Guard;

#[tumen::worker("guard")]
impl Guard {
    fn begin(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.monitor("a", |down| Self::MESSAGES.ended(down))
    }

    fn ended(&mut self, down: Down) -> Result<()> {
        Note::by("worker")(down).write()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Fan;

#[tumen::entity("fan")]
impl Fan {
    fn begin(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.monitor("a", |down| Self::MESSAGES.ended(down))
    }

    fn ended(&mut self, down: Down) -> Result<()> {
        Note::by("entity")(down).write()
    }
}

impl ractor::Message for Note {}

struct Plain;

impl Actor for Plain {
    type Msg = Note;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Note>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Note>, note: Note, (): &mut ()) -> Result<(), ActorProcessingErr> {
        Ok(note.write()?)
    }
}

async fn next<T>(events: &mut Subscription<T>) -> Option<T> {
    timeout(30 * SECOND, events.next()).await.unwrap()
}

async fn notes() -> String {
    sleep(SECOND).await;
    let mut notes = NOTES.take();
    notes.sort();
    notes.join(", ")
}

#[tokio::test]
async fn every_kind_of_actor_receives_the_end_of_a_name() {
    let watchers = |node| {
        let node = setup(node).register::<Guard>().register::<Fan>();
        node.child::<Watcher>(|c| c.receives::<Note>().receives::<Demonitor>())
    };
    let cluster = TestCluster::new(3).seed(1).start(watchers).await;
    let node = cluster.node(0);
    plant(&node, "a", &[], ChildSpec::new()).await;
    node.start_child::<Watcher>("watcher", ()).await.unwrap();
    node.worker::<Guard>("key").begin().await.unwrap();
    node.entity::<Fan>("key").begin().await.unwrap();
    let (plain, _) = Actor::spawn(None, Plain, ()).await.unwrap();
    node.monitor("a").unwrap().forward_to(&plain, Note::by("ractor"));
    assert_eq!(notes().await, "joined: true");
    node.call_name("a", Crash).await.unwrap();
    assert_eq!(
        notes().await,
        "child: a true, entity: a true, joined: false, joined: true, ractor: a true, worker: a true"
    );
    assert!(node.call_name("watcher", Demonitor).await.unwrap());
    node.terminate_child("a").await.unwrap();
    assert_eq!(notes().await, "entity: a false, joined: false, ractor: a false, worker: a false");

    node.host(&plain, |note: Note, _| note).register("hosted", "").await.unwrap();
    let mut monitor = cluster.node(1).monitor("hosted").unwrap();
    assert!(timeout(SECOND, monitor.next()).await.is_err(), "a new name is not reported as free");
    plain.stop(None);
    assert_eq!(next(&mut monitor).await.unwrap().reason, Reason::Normal);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_monitor_reports_each_reason_and_an_end_while_it_was_cut_off() {
    let cluster = TestCluster::new(4).seed(1).start(setup).await;
    let node = cluster.node(0);
    assert!(!next(&mut node.monitor("a").unwrap()).await.unwrap().will_restart);
    plant(&node, "a", &[], ChildSpec::new()).await;
    let mut monitor = node.monitor("a").unwrap();
    node.call_name("a", Crash).await.unwrap();
    assert!(matches!(next(&mut monitor).await.unwrap().reason, Reason::Crashed(_)));
    expect(&node, "a").await;
    node.admin().move_child("a").await.unwrap();
    assert_eq!(next(&mut monitor).await.unwrap().reason, Reason::Moved);
    expect(&node, "a").await;

    let host = host_of(&cluster, "a");
    let other = (host + 1) % 4;
    let mut monitor = cluster.node(other).monitor("a").unwrap();
    cluster.crash(host).await;
    assert_eq!(next(&mut monitor).await.unwrap().reason, Reason::NodeDown);
    cluster.restart(host).await;
    cluster.settle().await;
    cluster.split(&[other]);
    cluster.settle().await;
    cluster.node(host).terminate_child("a").await.unwrap();
    cluster.heal();
    while next(&mut monitor).await.unwrap().will_restart {}
    assert!(next(&mut monitor).await.is_none());
}

#[tokio::test]
async fn the_events_of_a_group_add_up_to_its_members() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    plant(&cluster.node(0), "a", &[&[Rule::Alone, Rule::Alone]], ChildSpec::new()).await;
    let host = host_of(&cluster, "a");
    let node = cluster.node((host + 1) % 3);
    let group = node.group::<Owner>("branches").unwrap();
    let mut events = group.events();
    let mut known = Vec::new();
    let mut count_events = async |members: usize| {
        expect(&node, "a a/0 a/1").await;
        let mut count = 0;
        while let Some(event) = events.next().now_or_never() {
            count += 1;
            match event.unwrap() {
                GroupEvent::Joined(member) => known.push(member),
                GroupEvent::Left(member) => {
                    drop(known.remove(known.iter().position(|it| *it == member).unwrap()));
                }
                other => panic!("{other:?}"),
            }
        }
        let replies = group.ask(Owner).await.unwrap().replies;
        assert_eq!([known.len(), replies.len()], [members; 2]);
        assert!(replies.iter().all(|(member, _)| known.contains(member)));
        count
    };
    assert_eq!(count_events(3).await, 3);
    for nth in 0..401 {
        assert!(node.call_name("a", Join(nth % 2 == 1)).await.unwrap());
    }
    assert_eq!(count_events(2).await, 1, "a slow subscriber receives the difference");
    assert!(node.call_name("a", Join(true)).await.unwrap());
    cluster.crash(host).await;
    cluster.settle().await;
    assert!(count_events(3).await >= 3);
}
