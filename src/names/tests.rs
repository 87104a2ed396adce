//! Tests of children without a cluster. They start, call and stop children as the runtime does.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::codec;
use tumen_actors::names::children::child::{ChildHost, ChildStartInfo, FactoryError};
use tumen_actors::supervision::Failure;
use tumen_core::NodeBoot;
use tumen_core::encoding::Encoding;
use tumen_core::ids::{Boot, NodeName};
use tumen_core::names::{FencingToken, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::echo::{CRASH, Echo, Echoed, STOP, Say};
use super::*;
use crate::error::{ChildError, Error, Result};
use crate::message::{Message, encode};
use crate::node::Application;
use crate::text::text_of;

fn child_info(args: &impl Serialize, handover_state: &'static [u8]) -> ChildStartInfo {
    ChildStartInfo {
        actor: 1,
        name: Name::new("one").unwrap(),
        number: FencingToken(2),
        fence: FencingToken(7),
        node: NodeBoot::new(NodeName::new("node-1").unwrap(), Boot(3)),
        args: encode(args, Encoding::Positional).unwrap(),
        handover_state: Bytes::from_static(handover_state),
        stop_signal: tumen_actors::supervision::StopSignal::default(),
        tasks: tumen_actors::tasks::Tasks::default(),
        job: None,
    }
}

async fn start_child<C: Child>(
    receives: fn(ChildHandlers<C>) -> ChildHandlers<C>,
    info: ChildStartInfo,
) -> Result<Box<dyn ChildHost>, FactoryError> {
    (child_kind::<C>(&mut Application::without_node(), receives).unwrap().start)(info).await
}

async fn call<M: Message>(child: &mut dyn ChildHost, message: &M) -> Result<M::Reply, CallError> {
    let reply: Reply =
        child.handle(MessageId::of(M::name()), encode(message, Encoding::Positional).unwrap()).await;
    Ok(codec::decode_body(&reply?).unwrap())
}

fn say(text: &str) -> Say {
    Say { text: text.to_owned() }
}

#[tokio::test]
async fn an_echo_counts_and_hands_its_count_over_as_it_moves() {
    let mut echo = start_child::<Echo>(Echo::handlers, child_info(&"args", b"")).await.unwrap();
    let answered = Echoed {
        name: "one".into(),
        node: "node-1".into(),
        fence: 7,
        count: 1,
        text: "hello".into(),
        args: "args".into(),
    };
    assert_eq!(call(&mut *echo, &say("hello")).await, Ok(answered));
    assert_eq!(call(&mut *echo, &say("")).await.map(|it| it.count), Ok(2));
    assert_eq!(echo.exit_request(), None);
    let handover_state = echo.hand_over().await.unwrap();
    assert_eq!(&*handover_state, 2_u64.to_le_bytes());
    let next = child_info(&"args", &[2, 0, 0, 0, 0, 0, 0, 0]);
    let mut next = start_child::<Echo>(Echo::handlers, next).await.unwrap();
    assert_eq!(call(&mut *next, &say(STOP)).await.map(|it| it.count), Ok(3), "it answers first");
    assert_eq!(next.exit_request(), Some(Ok(())));
}

#[tokio::test]
#[should_panic(expected = "the message was `crash`")]
async fn an_echo_that_is_told_to_crash_panics() {
    let mut echo = start_child::<Echo>(Echo::handlers, child_info(&"", b"")).await.unwrap();
    drop(call(&mut *echo, &say(CRASH)).await);
}

#[derive(Serialize, Deserialize)]
enum Action {
    Fail,
    Stop,
    Refuse,
}

impl Message for Action {
    type Reply = u32;

    fn name() -> &'static str {
        "do"
    }
}

/// A child whose argument determines the result of its start. It counts the calls of `on_stop`.
struct Fickle(u32);

impl Child for Fickle {
    const KIND: &'static str = "fickle";
    type Args = String;

    async fn start(how: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        assert_eq!((cx.name().to_string(), cx.fence(), cx.handed()), ("one".into(), FencingToken(7), None));
        match &*how {
            "ignore" => return Err(Error::ignore()),
            "reject" => return Err(Error::rejected("no room")),
            "stop" => cx.stop(),
            "fail" => cx.fail("no luck"),
            _ => {}
        }
        Ok(Self(0))
    }

    async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
        self.0 += 1;
    }
}

impl Receive<Action> for Fickle {
    async fn receive(&mut self, what: Action, cx: &mut ChildContext<Self>) -> Result<u32> {
        match what {
            Action::Fail => cx.fail("told to"),
            Action::Stop => cx.stop(),
            Action::Refuse => return Err(Error::rejected("not today")),
        }
        Ok(self.0)
    }
}

#[tokio::test]
async fn a_child_says_itself_that_it_is_over() {
    let fickle =
        async || start_child::<Fickle>(|c| c.receives::<Action>(), child_info(&"", b"")).await.unwrap();
    let mut one = fickle().await;
    assert_eq!(call(&mut *one, &Action::Refuse).await, Err(CallError::Rejected("not today".into())));
    assert_eq!(one.exit_request(), None, "it goes on");
    assert_eq!(call(&mut *one, &Action::Fail).await, Ok(0));
    assert_eq!(one.exit_request(), Some(Err(Failure::of("told to"))));
    let mut one = fickle().await;
    assert_eq!(call(&mut *one, &Action::Stop).await, Ok(0));
    assert!(one.wants_to_stop());
    one.stop().await;
    assert_eq!(one.exit_request(), Some(Ok(())));
    assert_eq!(call(&mut *one, &Action::Refuse).await, Err(CallError::Rejected("not today".into())));
    assert_eq!(call(&mut *one, &Action::Stop).await, Ok(1), "its last words were called once before");
    let Err(CallError::Rejected(reason)) = call(&mut *one, &say("")).await else {
        panic!("it receives no text")
    };
    assert!(reason.text.starts_with("fickle does not receive"), "{reason}");
}

#[tokio::test]
async fn a_start_may_reject_or_fail() {
    for (how, refused) in [
        ("ignore", FactoryError::Ignored),
        ("stop", FactoryError::Ignored),
        ("fail", FactoryError::Failed("no luck".into())),
        ("reject", FactoryError::Failed("rejected: no room".into())),
    ] {
        let made = start_child::<Fickle>(|c| c.receives::<Action>(), child_info(&how, b"")).await;
        assert_eq!(made.err(), Some(refused), "{how}");
    }
    let unreadable = ChildStartInfo { args: Bytes::from_static(b"\x01"), ..child_info(&"", b"") };
    let reason = start_child::<Fickle>(|c| c, unreadable).await.err();
    assert!(
        matches!(&reason, Some(FactoryError::Failed(reason)) if reason.contains("arguments")),
        "{reason:?}"
    );
}

#[derive(Serialize, Deserialize)]
struct Other;

impl Message for Other {
    type Reply = u32;

    fn name() -> &'static str {
        "do"
    }
}

impl Receive<Other> for Fickle {
    async fn receive(&mut self, _: Other, _: &mut ChildContext<Self>) -> Result<u32> {
        Ok(0)
    }
}

struct Nameless;

impl Child for Nameless {
    const KIND: &'static str = "no name";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

#[test]
fn a_kind_that_cannot_be_hosted_is_rejected_with_the_reason() {
    let reason = child_kind::<Fickle>(&mut Application::without_node(), |c| {
        c.receives::<Action>().receives::<Action>().receives::<Other>()
    })
    .unwrap_err();
    assert!(matches!(reason, ChildError::Message { kind: "fickle", name: "do", .. }), "{reason}");
    let reason = child_kind::<Nameless>(&mut Application::without_node(), |c| c).unwrap_err();
    assert!(reason.to_string().contains("Nameless has an invalid KIND"), "{reason}");
}

#[test]
fn arguments_are_read_from_json_and_bounded() {
    let kind = child_kind::<Echo>(&mut Application::without_node(), Echo::handlers).unwrap();
    assert_eq!((kind.read_args)(r#""a""#).unwrap(), arguments::write::<Echo>(&"a".into()).unwrap());
    assert!((kind.read_args)("7").is_err());
    let spec = |len: usize| ChildSpec::new().of_child::<Echo>(&"a".repeat(len));
    assert!(spec(VALUE_LEN_MAX - 40).is_ok());
    let Err(Error::Name(NameFailure::Refused(Refused::TooLong(len)))) = spec(VALUE_LEN_MAX) else { panic!() };
    assert!((VALUE_LEN_MAX..VALUE_LEN_MAX + 40).contains(&len), "{len}");
}

#[test]
fn a_reference_travels_and_is_the_same_by_its_name() {
    let one = ChildRef::<Echo>::named("one").unwrap();
    let sent = encode(&one, Encoding::Named).unwrap();
    let back: ChildRef<Echo> = crate::message::decode(&sent, Encoding::Named).unwrap();
    assert!(back == one && back != ChildRef::named("two").unwrap());
    assert!(matches!(ChildRef::<Echo>::named(""), Err(Error::BadName(NameLenError(0)))));
    assert_eq!((text_of("ключ".as_bytes()), text_of(b"a\xff")), ("ключ".into(), "a\\xff".into()));
}
