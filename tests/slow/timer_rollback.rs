//! Timers roll back with a handler that fails, and a failed tick leaves later ticks alone.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Meter(String);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum End {
    Ok,
    Reject,
    ChangeAndReject,
    Panic,
    Hang,
    TooLarge,
}

const FAILURES: [End; 5] = [End::Reject, End::ChangeAndReject, End::Panic, End::Hang, End::TooLarge];

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Step {
    /// Sets "first" and "second" to fire once, after 1 s and 2 s.
    Prepare,
    /// Sets "new", replaces "first" and cancels "second".
    Change,
    /// Sets a periodic timer whose ticks end in this way.
    Repeat(End),
    /// Notes a tick, and sets "stray".
    Tick,
    /// Notes a tick, and sets "stray" and its own timer.
    Chain,
    Note(char),
}

messages! {
    Run(Step, End) -> ();
}

thread_local! {
    static NOTES: RefCell<String> = RefCell::default();
}

/// The contexts have the same methods, but no common trait.
macro_rules! run_step {
    ($step:expr, $cx:expr) => {{
        let note = |letter| Run(Step::Note(letter), End::Ok);
        match $step {
            Step::Prepare => {
                $cx.after("first", SECOND, note('1'))?;
                $cx.after("second", 2 * SECOND, note('2'))?;
            }
            Step::Change => {
                $cx.after("new", SECOND / 2, note('n'))?;
                $cx.after("first", SECOND, note('r'))?;
                assert!($cx.cancel_timer("second"));
            }
            Step::Repeat(end) => $cx.every("tick", SECOND, Run(Step::Tick, end))?,
            Step::Tick | Step::Chain => {
                NOTES.with_borrow_mut(|notes| notes.push('t'));
                $cx.after("stray", SECOND / 10, note('s'))?;
                if matches!($step, Step::Chain) {
                    $cx.after("chain", SECOND, Run(Step::Chain, End::Reject))?;
                }
            }
            Step::Note(letter) => NOTES.with_borrow_mut(|notes| notes.push(letter)),
        }
    }};
}

impl Meter {
    async fn end(&mut self, end: End) -> Result<()> {
        match end {
            End::Ok => return Ok(()),
            End::Reject => {}
            End::ChangeAndReject => self.0.push('x'),
            End::Panic => panic!("as requested"),
            End::Hang => sleep(60 * SECOND).await,
            End::TooLarge => {
                self.0 = "x".repeat(tumen::entity::STATE_LEN_MAX);
                return Ok(());
            }
        }
        Err(Error::rejected("no"))
    }
}

impl Entity for Meter {
    const KIND: &'static str = "meter";
    const HANDLE_WITHIN: Duration = Duration::from_millis(200);

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if cx.key() == "self-starting" {
            cx.every("beat", SECOND, Run(Step::Note('b'), End::Ok))?;
        }
        Ok(())
    }
}

impl EntityHandler<Run> for Meter {
    async fn handle(&mut self, Run(step, end): Run, cx: &mut EntityContext<Self>) -> Result<()> {
        run_step!(step, cx);
        self.end(end).await
    }
}

impl Worker for Meter {
    const KIND: &'static str = "meter";
}

impl Replicated for Meter {
    type Change = ();

    fn apply(&mut self, (): ()) {}
}

impl Handle<Run> for Meter {
    async fn handle(&mut self, Run(step, end): Run, cx: &mut Context<Self>) -> Result<()> {
        run_step!(step, cx);
        if matches!(end, End::ChangeAndReject) {
            cx.commit(self, ())?;
            return self.end(End::Reject).await;
        }
        self.end(end).await
    }
}

impl Child for Meter {
    const KIND: &'static str = "meter";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self::default())
    }
}

impl Receive<Run> for Meter {
    async fn receive(&mut self, Run(step, end): Run, cx: &mut ChildContext<Self>) -> Result<()> {
        run_step!(step, cx);
        self.end(end).await
    }
}

async fn start() -> TestCluster {
    let setup = |node: tumen::Builder| {
        node.partitions(1)
            .entity::<Meter>(|e| e.handles::<Run>())
            .replicated::<Meter>(|w| w.handles::<Run>())
            .child::<Meter>(|c| c.receives::<Run>())
    };
    TestCluster::new(1).seed(1).start(setup).await
}

/// The notes of the coming 3.5 s.
async fn notes() -> String {
    NOTES.take();
    sleep(7 * SECOND / 2).await;
    NOTES.take()
}

#[tokio::test]
async fn an_entity_keeps_the_timers_that_it_had_before_a_handler_failed() {
    let cluster = start().await;
    let meter = cluster.node(0).entity::<Meter>("a");
    for end in FAILURES {
        meter.call(Run(Step::Prepare, end)).await.unwrap_err();
        assert_eq!(notes().await, "", "{end:?}");
        meter.call(Run(Step::Prepare, End::Ok)).await.unwrap();
        meter.call(Run(Step::Change, end)).await.unwrap_err();
        meter.call(Run(Step::Change, end)).await.unwrap_err();
        assert_eq!(notes().await, "12", "{end:?}");
    }
    meter.call(Run(Step::Prepare, End::Ok)).await.unwrap();
    meter.call(Run(Step::Change, End::Ok)).await.unwrap();
    assert_eq!(notes().await, "nr");
}

#[tokio::test]
async fn a_failed_tick_of_an_entity_leaves_later_ticks_alone() {
    let cluster = start().await;
    let meter = cluster.node(0).entity::<Meter>("a");
    for end in FAILURES {
        meter.call(Run(Step::Repeat(end), End::Ok)).await.unwrap();
        assert_eq!(notes().await, "ttt", "{end:?}");
    }
}

#[tokio::test]
async fn timers_of_on_activate_begin_with_a_success_and_keep_their_times_through_rollbacks() {
    let cluster = start().await;
    let meter = cluster.node(0).entity::<Meter>("self-starting");
    meter.call(Run(Step::Note('-'), End::Reject)).await.unwrap_err();
    assert_eq!(notes().await, "");
    meter.call(Run(Step::Note('-'), End::Ok)).await.unwrap();
    let failures = async {
        for _ in 0..10 {
            sleep(3 * SECOND / 10).await;
            meter.call(Run(Step::Prepare, End::Panic)).await.unwrap_err();
        }
    };
    assert_eq!(tokio::join!(notes(), failures).0, "bbb");
}

#[tokio::test]
async fn workers_and_children_keep_their_timers_when_they_reject_a_message() {
    let cluster = start().await;
    let node = cluster.node(0);
    let child = node.start_singleton::<Meter>("meter", ()).await.unwrap();
    for is_child in [false, true] {
        let call = async |step, end| {
            if is_child {
                child.call(&node, Run(step, end)).await
            } else {
                node.call("a", Run(step, end)).await
            }
        };
        call(Step::Prepare, End::Ok).await.unwrap();
        call(Step::Change, End::Reject).await.unwrap_err();
        assert_eq!(notes().await, "12");
    }
    node.call("a", Run(Step::Prepare, End::ChangeAndReject)).await.unwrap_err();
    assert_eq!(notes().await, "12", "committed changes stay, and so do their timers");
    node.call("a", Run(Step::Repeat(End::Reject), End::Ok)).await.unwrap();
    assert_eq!(notes().await, "ttt");
}

#[tokio::test]
async fn a_timer_of_a_child_that_sets_itself_again_continues_after_an_error() {
    let cluster = start().await;
    let child = cluster.node(0).start_singleton::<Meter>("meter", ()).await.unwrap();
    child.call(&cluster.node(0), Run(Step::Chain, End::Ok)).await.unwrap();
    assert_eq!(notes().await, "sttt");
}
