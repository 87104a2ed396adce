//! A task or a linked actor that fails because tumen itself rejected a request doesn't use up the child's restarts.

use std::cell::Cell;

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::prelude::*;
use tumen::ractor::{Actor, ActorProcessingErr, ActorRef};
use tumen::testing::TestCluster;

use crate::SECOND;

const RESTARTS_MAX: u32 = 2;
const FAILURES: u32 = 5;

thread_local! {
    static STARTS: Cell<u32> = const { Cell::new(0) };
}

/// The code that fails in the first instances.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Part {
    Task,
    TaskWithSameText,
    Actor,
    StartOfActor,
}

fn refusal() -> Error {
    CallError::Overloaded.into()
}

struct Helper;

impl Actor for Helper {
    type Msg = ();
    type State = ();
    type Arguments = Part;

    async fn pre_start(&self, myself: ActorRef<()>, part: Part) -> Result<(), ActorProcessingErr> {
        // The error of a first start would go to its caller.
        if part == Part::StartOfActor && STARTS.get() > 1 {
            return Err(refusal().into());
        }
        Ok(myself.cast(())?)
    }

    async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
        sleep(SECOND).await;
        Err(refusal().into())
    }
}

struct Job;

#[tumen::child("job")]
impl Job {
    async fn start(part: Part, cx: &mut ChildContext<Self>) -> Result<Self> {
        STARTS.set(STARTS.get() + 1);
        if STARTS.get() > FAILURES {
            return Ok(Self);
        }

        match part {
            Part::Task => cx.spawn("load", fail_soon(refusal()))?,
            Part::TaskWithSameText => cx.spawn("load", fail_soon(Error::rejected(refusal().to_string())))?,
            Part::Actor | Part::StartOfActor => drop(cx.spawn_actor("helper", Helper, part).await?),
        }
        Ok(Self)
    }

    fn ping(&mut self) {}
}

async fn fail_soon(error: Error) -> Result<()> {
    sleep(SECOND).await;
    Err(error)
}

/// Returns how often a child starts whose first instances fail in this part.
async fn starts_with(part: Part) -> u32 {
    let cluster = TestCluster::new(2).seed(1).start(|node| node.register::<Job>()).await;
    let spec = ChildSpec::new().restarts_max(RESTARTS_MAX);
    let job = cluster.node(0).spawn_child_with::<Job>("job", part, spec).await.unwrap();
    sleep(20 * SECOND).await;

    assert_eq!(job.ping().await.is_ok(), STARTS.get() > FAILURES);
    STARTS.get()
}

#[tokio::test]
async fn a_rejected_task_uses_up_no_restart() {
    assert_eq!(starts_with(Part::Task).await, FAILURES + 1);
}

#[tokio::test]
async fn a_rejected_actor_uses_up_no_restart() {
    assert_eq!(starts_with(Part::Actor).await, FAILURES + 1);
}

#[tokio::test]
async fn a_rejected_pre_start_uses_up_no_restart() {
    assert_eq!(starts_with(Part::StartOfActor).await, FAILURES + 1);
}

#[tokio::test]
async fn a_rejection_with_the_same_text_counts() {
    assert_eq!(starts_with(Part::TaskWithSameText).await, RESTARTS_MAX + 1);
}
