//! Names, children and singletons through the Rust API on one node, as in user code.
//!
//! A process can run only one node, so one test covers everything.

use std::time::Duration;

use tumen::ChildSpec;
use tumen::names::{NameEvent, NameFailure, Placement, PlacementRequest, Reason, Refused, Restart};
use tumen::node::Subscription;
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tumen_harness::own_process;

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct Charge {
    cents: u64,
}

impl Message for Charge {
    type Reply = (u64, u64);
}

/// Terminates the child in the given way.
#[derive(Serialize, Deserialize)]
enum End {
    Stop,
    Fail,
    Panic,
}

impl Message for End {
    type Reply = ();
}

/// The total of one account.
struct Billing {
    currency: String,
    total: u64,
}

impl Child for Billing {
    const KIND: &'static str = "billing";
    type Args = String;

    async fn start(currency: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        match &*currency {
            "" => Err(Error::ignore()),
            "XXX" => Err(Error::rejected("there is no such currency")),
            // Longer than the timeout of a call.
            "SLOW" => {
                tokio::time::sleep(Duration::from_secs(4)).await;
                Ok(Self { currency, total: 0 })
            }
            _ => {
                assert_eq!(cx.node().as_str(), "node-1");
                Ok(Self { currency, total: 0 })
            }
        }
    }
}

impl Receive<Charge> for Billing {
    async fn receive(&mut self, charge: Charge, cx: &mut ChildContext<Self>) -> Result<(u64, u64)> {
        let total = self.total.checked_add(charge.cents);
        self.total = total.ok_or_else(|| Error::rejected(format!("too many cents of {}", self.currency)))?;
        Ok((cx.fence().0, self.total))
    }
}

impl Receive<End> for Billing {
    async fn receive(&mut self, how: End, cx: &mut ChildContext<Self>) -> Result<()> {
        match how {
            End::Stop => cx.stop(),
            End::Fail => cx.fail("as requested"),
            End::Panic => panic!("as requested"),
        }
        Ok(())
    }
}

/// An actor without any code for tumen.
struct Adder;

enum AdderMsg {
    Add(u64, RpcReplyPort<(u64, u64)>),
    Fail(End, ActorRef<AdderMsg>),
}

impl ractor::Message for AdderMsg {}

impl Actor for Adder {
    type Msg = AdderMsg;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<AdderMsg>, (): ()) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<AdderMsg>,
        message: AdderMsg,
        total: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            AdderMsg::Add(n, reply) => {
                *total += n;
                // The caller may have stopped waiting.
                drop(reply.send((0, *total)));
                Ok(())
            }
            AdderMsg::Fail(End::Fail, _) => Err("it had to".into()),
            AdderMsg::Fail(End::Panic, _) => panic!("it could not"),
            AdderMsg::Fail(End::Stop, myself) => {
                myself.stop(Some("enough".into()));
                Ok(())
            }
        }
    }
}

async fn next_event(events: &mut Subscription<NameEvent>) -> NameEvent {
    tokio::time::timeout(PATIENCE, events.next()).await.expect("there is news").expect("the node runs")
}

/// Waits until a name is released. Returns the reason, and whether its child continues.
async fn next_release(events: &mut Subscription<NameEvent>, of: &str) -> (Reason, bool) {
    loop {
        if let NameEvent::Unregistered { name, reason, goes_on, .. } = next_event(events).await
            && name.as_bytes() == of.as_bytes()
        {
            return (reason, goes_on);
        }
    }
}

/// Chooses the first node for names that begin with `a`, and a nonexistent node for all others.
struct First;

impl Placement for First {
    fn pick(&self, choice: &PlacementRequest<'_>) -> Option<usize> {
        if choice.name.as_bytes().starts_with(b"a") { Some(0) } else { Some(choice.candidates.len()) }
    }
}

async fn check_placements(node: &Node) {
    let spec = || ChildSpec::new().placed_by("first");
    let placed = node.start_child_with::<Billing>("a/placed", "EUR".into(), spec()).await.unwrap();
    assert_eq!(placed.call(node, Charge { cents: 1 }).await.unwrap().1, 1);
    node.terminate_child("a/placed").await.unwrap();
    for (name, placement, says) in [
        ("far", "first", "placement first returned index 1, but there are only 1 candidates"),
        ("a", "near-data", "has no placement named near-data (registered there: first)"),
        ("a", "", "the child's placement"),
    ] {
        let spec = ChildSpec::new().placed_by(placement);
        let reason = node.start_child_with::<Billing>(name, "EUR".into(), spec).await.unwrap_err();
        let changed = (reason.code() != "start_failed").then_some(false);
        assert!(reason.to_string().contains(says) && reason.changed() == changed, "{reason}");
        assert!(node.which_children(name, 1).unwrap().is_empty(), "nothing is tracked");
    }
}

async fn check_metadata(node: &Node) {
    assert_eq!(node.get_meta::<String>("billing").unwrap(), None);
    let first = node.put_meta("billing", &"a word".to_owned()).await.unwrap();
    assert_eq!(node.get_meta::<String>("billing").unwrap().as_deref(), Some("a word"));
    let second = node.put_meta("billing", &vec![(1, "one".to_owned())]).await.unwrap();
    assert!(second > first);
    assert_eq!(node.get_meta::<Vec<(u8, String)>>("billing").unwrap(), Some(vec![(1, "one".to_owned())]));
    assert!(node.get_meta::<u32>("billing").is_err(), "it is something else");
    node.await_visible("billing").await.unwrap();
    assert_eq!(
        node.lookup("billing").unwrap().unwrap().kind.unwrap().as_str(),
        "billing",
        "the name is another thing"
    );
    let long = node.put_meta("long", &"a".repeat(20_000)).await.unwrap_err();
    assert_eq!((long.code(), long.changed()), ("too_large", Some(false)));
    assert!(node.delete_meta("billing").await.unwrap() && !node.delete_meta("billing").await.unwrap());
    assert_eq!(node.get_meta::<String>("billing").unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_placements_with_one_name_start_no_node() {
    if own_process::has_passed() {
        return;
    }
    for (names, says) in [
        (["random", "a"], "placement random is built in"),
        (["a", "a"], "placement a is registered twice"),
        (["a", "no name"], "\"no name\" has an invalid name"),
    ] {
        let builder = Node::builder("shop", "node-1").memory_only(true).listen("127.0.0.1:0");
        let refused =
            builder.placement(names[0], First).placement(names[1], First).start().await.unwrap_err();
        assert!(refused.to_string().contains(says), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn children_and_actors_are_found_by_their_names() {
    if own_process::has_passed() {
        return;
    }
    let node = Node::builder("shop", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(4)
        .call_deadline(Duration::from_secs(3))
        .child::<Billing>(|c| c.receives::<Charge>().receives::<End>())
        .singleton::<Billing>("billing", "EUR".into())
        .placement("first", First)
        .start()
        .await
        .unwrap();
    let mut events = node.subscribe::<NameEvent>();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();

    // The node starts the singleton from the builder automatically.
    let NameEvent::Registered { name, fence, .. } = next_event(&mut events).await else {
        panic!("something else came first")
    };
    assert_eq!(name.as_bytes(), b"billing");
    let billing = node.singleton::<Billing>("billing").unwrap();
    assert_eq!(billing.call(&node, Charge { cents: 2 }).await.unwrap(), (fence.0, 2));
    assert_eq!(node.call_name("billing", Charge { cents: 3 }).await.unwrap(), (fence.0, 5));
    let refused = billing.call(&node, Charge { cents: u64::MAX }).await.unwrap_err();
    assert_eq!(refused.to_string(), "rejected: too many cents of EUR");
    let found = node.lookup("billing").unwrap().unwrap();
    assert_eq!((found.fence, found.kind.unwrap().as_str()), (fence, "billing"));
    let again = node.start_singleton::<Billing>("billing", "EUR".into()).await.unwrap();
    assert_eq!((again, node.count_children().unwrap().running), (billing.clone(), 1));

    // A cast arrives before a later call.
    for _ in 0..100 {
        billing.cast(&node, Charge { cents: 1 }).unwrap();
        node.cast_name("billing", Charge { cents: 1 }).unwrap();
    }
    assert_eq!(billing.call(&node, Charge { cents: 0 }).await.unwrap().1, 205);
    assert!(matches!(node.cast_name("nobody", Charge { cents: 1 }), Err(Error::NotFound(_))));
    assert!(matches!(node.cast_name("", Charge { cents: 1 }), Err(Error::BadName(_))));

    // After a failure the child is restarted without its previous state.
    for how in [End::Panic, End::Fail, End::Stop] {
        let before = node.lookup("billing").unwrap().unwrap().fence;
        drop(billing.call(&node, how).await);
        assert!(next_release(&mut events, "billing").await.1, "it goes on");
        let (now, total) = billing.call(&node, Charge { cents: 1 }).await.unwrap();
        assert!(now > before.0 && total == 1, "{now} {total}");
    }

    // Other starts are rejected, or their children end as ordered.
    let taken = node.start_child::<Billing>("billing", "USD".into()).await.unwrap_err();
    assert!(matches!(taken, Error::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. }))), "{taken}");
    for (currency, says, code, changed) in [
        ("", "should not run", "ignored", Some(false)),
        ("XXX", "there is no such currency", "start_failed", None),
    ] {
        let cause = node.start_child::<Billing>("other", currency.into()).await.unwrap_err();
        assert!(cause.to_string().contains(says) && cause.changed() == changed, "{cause}");
        assert_eq!((cause.code(), cause.is_safe_to_retry()), (code, false));
        assert!(node.which_children("other", 1).unwrap().is_empty(), "nothing is tracked");
        match next_release(&mut events, "other").await {
            (Reason::Ignored, false) if currency.is_empty() => {}
            (Reason::StartFailed(_), false) if !currency.is_empty() => {}
            other => panic!("{currency:?}: {other:?}"),
        }
    }
    let slow = node.start_child::<Billing>("slow", "SLOW".into()).await.unwrap();
    assert_eq!(slow.call(&node, Charge { cents: 1 }).await.unwrap().1, 1);
    node.terminate_child("slow").await.unwrap();
    assert!(matches!(node.start_child::<Billing>("", "EUR".into()).await, Err(Error::BadName(_))));
    let spec = ChildSpec::new().restart(Restart::Transient).value("what people see");
    let other = node.start_child_with::<Billing>("other", "USD".into(), spec).await.unwrap();
    assert_eq!(&*node.lookup("other").unwrap().unwrap().value, b"what people see");
    let names: Vec<_> =
        node.registered("", 10).unwrap().into_iter().map(|found| found.name.to_string()).collect();
    assert_eq!(names, ["billing", "other"]);
    other.call(&node, End::Stop).await.unwrap();
    assert_eq!(next_release(&mut events, "other").await, (Reason::Normal, false));
    assert!(matches!(other.call(&node, Charge { cents: 1 }).await, Err(Error::NotFound(_))));

    // An ordinary ractor actor, with and without a name.
    let (adder, running) = Actor::spawn(None, Adder, ()).await.unwrap();
    let hosted = node.host(&adder, |Charge { cents }, reply| AdderMsg::Add(cents, reply));
    let first = hosted.register("adder", "v1").await.unwrap();
    assert_eq!(hosted.register("adder", "v2").await.unwrap(), first, "twice is the same as once");
    assert_eq!(&*node.lookup("adder").unwrap().unwrap().value, b"v2");
    assert_eq!(node.call_name("adder", Charge { cents: 4 }).await.unwrap(), (0, 4));
    let remote = hosted.remote();
    assert_eq!(remote.call(&node, Charge { cents: 5 }).await.unwrap(), (0, 9));
    assert!(matches!(node.call_name("adder", End::Stop).await, Err(Error::Call(CallError::Rejected(_)))));
    let taken = hosted.register("billing", "").await.unwrap_err();
    assert_eq!((taken.code(), hosted.names().len()), ("already_registered", 1));
    node.await_visible("adder").await.unwrap();
    hosted.unregister("adder").await.unwrap();
    assert!(node.lookup("adder").unwrap().is_none());
    hosted.register("adder", "").await.unwrap();
    for _ in 0..10 {
        remote.cast(&node, Charge { cents: 1 }).unwrap();
    }
    assert_eq!(remote.call(&node, Charge { cents: 0 }).await.unwrap().1, 19);
    adder.stop(None);
    running.await.unwrap();
    let ended = tokio::time::timeout(PATIENCE, remote.monitor(&node)).await.unwrap();
    assert_eq!(ended, Reason::Normal);
    loop {
        if next_release(&mut events, "adder").await.0 == Reason::Normal
            && node.lookup("adder").ok().flatten().is_none()
        {
            break;
        }
    }
    assert!(matches!(
        remote.call(&node, Charge { cents: 1 }).await,
        Err(Error::Call(CallError::Fenced { changed: false }))
    ));
    assert!(matches!(remote.cast(&node, Charge { cents: 1 }), Err(Error::Call(CallError::Fenced { .. }))));

    // Monitors started before or after the end of such an actor receive the reason, and so do the subscribers of its name.
    for (how, expected) in [
        (Some(End::Fail), Reason::Crashed("it had to".into())),
        (Some(End::Panic), Reason::Crashed("it could not".into())),
        (Some(End::Stop), Reason::Normal),
        (None, Reason::Crashed("it was killed".into())),
    ] {
        let (adder, running) = Actor::spawn(None, Adder, ()).await.unwrap();
        let hosted = node.host(&adder, |Charge { cents }, reply| AdderMsg::Add(cents, reply));
        hosted.register("ends", "").await.unwrap();
        let remote = hosted.remote();
        let mut lost = hosted.lost_names().unwrap();
        let before = tokio::spawn({
            let node = node.clone();
            let remote = remote.clone();
            async move { remote.monitor(&node).await }
        });
        match how {
            Some(how) => adder.cast(AdderMsg::Fail(how, adder.clone())).unwrap(),
            None => adder.kill(),
        }
        running.await.unwrap();
        let watched = tokio::time::timeout(PATIENCE, before).await.unwrap().unwrap();
        let after = tokio::time::timeout(PATIENCE, remote.monitor(&node)).await.unwrap();
        let (listened, goes_on) = next_release(&mut events, "ends").await;
        for reason in [&watched, &after, &listened] {
            match (reason, &expected) {
                (Reason::Crashed(cause), Reason::Crashed(expected)) => {
                    assert!(cause.contains(expected), "{cause} {expected}");
                }
                (reason, expected) => assert_eq!(reason, expected),
            }
        }
        assert!(!goes_on);
        // No other actor has taken its name, and an actor that has exited has no names left to lose.
        assert_eq!(lost.try_recv(), Err(tokio::sync::broadcast::error::TryRecvError::Closed));
        assert!(matches!(hosted.lost_names(), Err(cause) if cause.code() == "no_such_actor"));
    }

    check_metadata(&node).await;
    check_placements(&node).await;

    // A singleton never fails permanently. Its restart backoff grows beyond the deadline of a call, and a cast has no
    // deadline.
    for _ in 0..7 {
        billing.cast(&node, End::Panic).unwrap();
        assert!(matches!(next_release(&mut events, "billing").await, (Reason::Crashed(_), true)));
    }
    let comes_back = async {
        while billing.call(&node, Charge { cents: 1 }).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, comes_back).await.unwrap();

    // A termination pauses the builder's singleton, so it can be repeated.
    node.terminate_child("billing").await.unwrap();
    assert_eq!(next_release(&mut events, "billing").await, (Reason::Normal, false));
    node.terminate_child("billing").await.unwrap();
    assert_eq!(node.count_children().unwrap().running, 0);
    node.stop().await;
    assert_eq!(
        tokio::time::timeout(PATIENCE, async { while events.next().await.is_some() {} }).await,
        Ok(())
    );
}
