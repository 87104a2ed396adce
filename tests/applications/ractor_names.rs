//! Ractor children with names in ractor's registry. All tests of a process share it, so each has its own names.

use ractor::registry::where_is;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Ractor, RactorChild};

use crate::{SECOND, assert_fails};

/// Takes a second for each message.
struct Clerk;

impl Actor for Clerk {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
        sleep(SECOND).await;
        Ok(())
    }
}

/// Has a named clerk below it, and fails at any message.
struct Office;

impl Actor for Office {
    type Msg = ();
    type State = ();
    type Arguments = String;

    async fn pre_start(&self, myself: ActorRef<()>, clerk: String) -> Result<(), ActorProcessingErr> {
        Actor::spawn_linked(Some(clerk), Clerk, (), myself.get_cell()).await?;
        Ok(())
    }

    async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
        Err("it broke".into())
    }
}

impl RactorChild for Office {
    const KIND: &'static str = "office";
    type Actor = Self;
    type Args = ();

    fn create((): (), cx: &mut ChildContext<Ractor<Self>>) -> Result<(Self, String)> {
        Ok((Self, format!("{}/clerk", cx.name())))
    }

    fn registry_name(cx: &ChildContext<Ractor<Self>>) -> Option<String> {
        Some(cx.name().to_string())
    }
}

async fn start() -> TestCluster {
    TestCluster::new(1).seed(1).start(|node| node.partitions(1).child::<Ractor<Office>>(|child| child)).await
}

#[tokio::test]
async fn a_replacement_starts_once_the_names_below_its_predecessor_are_free() {
    let cluster = start().await;
    let node = cluster.node(0);
    node.start_child::<Ractor<Office>>("post", ()).await.unwrap();
    for (restarts, end) in (1..).zip(["fails", "stops", "is killed", "moves"]) {
        // ractor doesn't kill an actor that drains, so this one keeps its name for a second.
        let clerk = where_is("post/clerk").unwrap();
        clerk.send_message(()).unwrap();
        clerk.drain().unwrap();

        let office = where_is("post").unwrap();
        match end {
            "fails" => office.send_message(()).unwrap(),
            "stops" => office.stop(None),
            "is killed" => office.kill(),
            _ => node.admin().move_child("post").await.unwrap(),
        }
        sleep(2 * SECOND).await;
        assert_eq!(
            node.which_children("post", 1).unwrap()[0].restarts,
            restarts,
            "a start failed after it {end}"
        );
        assert_ne!(where_is("post").unwrap().get_id(), office.get_id());
    }

    node.terminate_child("post").await.unwrap();
    assert!(where_is("post").is_none() && where_is("post/clerk").is_none());
}

#[tokio::test]
async fn a_start_waits_for_another_holder_of_its_name_and_then_fails() {
    let cluster = start().await;
    let node = cluster.node(0);
    let (other, _) = Actor::spawn(Some("customs".into()), Clerk, ()).await.unwrap();
    assert_fails(node.start_child::<Ractor<Office>>("customs", ()).await, "in ractor's registry");

    other.cast(()).unwrap();
    other.drain().unwrap();
    node.start_child::<Ractor<Office>>("customs", ()).await.unwrap();
}
