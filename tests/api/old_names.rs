//! The old names of public items, used as in programs that were written against an earlier version. Such programs have
//! to compile, so this file has to compile without a change.
#![allow(deprecated, unused_qualifications, reason = "this test uses each deprecated name by its path")]

use std::sync::mpsc;
use std::time::Duration;

use tumen::names::echo::Echo;
use tumen::prelude::*;
use tumen::{Builder, Epoch, http, kv, names, node, replica_check, worker};
use tumen_harness::own_process;

/// Compiles only if each old name means the same type as the current one.
macro_rules! same {
    ($($old:ty => $new:ty,)*) => {$(
        let _: fn($old) -> $new = |it| it;
    )*};
}

#[test]
fn each_former_name_means_the_present_type() {
    same! {
        tumen::Comparison => tumen::ReplicaComparison,
        tumen::Confirmed => tumen::PublishAcks,
        tumen::Consistency => tumen::SplitPolicy,
        tumen::ControlReport => tumen::ConfigWriteStep,
        tumen::CopyId => tumen::ReplicaId,
        tumen::CrashProof => tumen::CrashDetection,
        tumen::Create => tumen::CreatePolicy,
        tumen::Created => tumen::CreateOutcome,
        tumen::Expected => tumen::ExpectedVersion,
        tumen::Failure => tumen::CallError,
        tumen::FullSync => tumen::SyncTask,
        tumen::Gathered<kv::Get> => tumen::GroupReplies<kv::Get>,
        tumen::Handlers<kv::Kv> => tumen::WorkerHandlers<kv::Kv>,
        tumen::Heard<u8> => tumen::TopicEvent<u8>,
        tumen::Hosted<kv::Get> => tumen::HostedActor<kv::Get>,
        tumen::Ledger => tumen::RequestStats,
        tumen::LossAccepted => tumen::AcceptLossOutcome,
        tumen::Members => tumen::GroupInfo,
        tumen::Place => tumen::WorkerInfo,
        tumen::Placed<u8> => tumen::WithPosition<u8>,
        tumen::Position => tumen::LogPosition,
        tumen::Published => tumen::PublishReport,
        tumen::Rebalance => tumen::RebalancePolicy,
        tumen::Rebalanced => tumen::RebalanceOutcome,
        tumen::Receives<Echo> => tumen::ChildHandlers<Echo>,
        tumen::Registered => tumen::Registration,
        tumen::Reported => tumen::ConfigWriteEvent,
        tumen::Sent => tumen::CastReport,
        tumen::Taken => tumen::DeliveryPermit,
        tumen::Event => http::shapes::Event,
        tumen::Told => tumen::EventRecord,
        tumen::TopicSeen => tumen::TopicInfo,
        tumen::equality::Report => replica_check::Report,
    }
    same! {
        node::Comparison => node::ReplicaComparison,
        node::Created => node::CreateOutcome,
        node::FullSync => node::SyncTask,
        node::Gathered<kv::Get> => node::GroupReplies<kv::Get>,
        node::Heard<u8> => node::TopicEvent<u8>,
        node::Knobs => node::Settings,
        node::Placed<u8> => node::WithPosition<u8>,
        node::Rebalanced => node::RebalanceOutcome,
        node::Registered => node::Registration,
        node::Reported => node::ConfigWriteEvent,
        node::Sent => node::CastReport,
        node::Taken => node::DeliveryPermit,
        node::EventRecord => tumen::EventRecord,
        node::Told => node::EventRecord,
    }
    same! {
        names::Choice<'_> => names::PlacementRequest<'_>,
        names::ClaimNumber => names::FencingToken,
        names::Contender => names::Claimant,
        names::Holder => names::ActorAddress,
        names::Hosted<kv::Get> => names::HostedActor<kv::Get>,
        names::Lost => names::NameLost,
        names::Placing => names::PlacementStrategy,
        names::Receives<Echo> => names::ChildHandlers<Echo>,
        names::Rule => names::ConflictPolicy,
        names::Stage => names::ChildStatus,
        names::Winner => names::Resolution,
    }
    same! {
        Failure => CallError,
        http::shapes::Ledger => http::shapes::RequestStats,
        kv::Expected => kv::Precondition,
        worker::Handlers<kv::Kv> => worker::WorkerHandlers<kv::Kv>,
        worker::Place => worker::WorkerInfo,
    }
}

#[test]
fn former_names_lead_to_variants_constructors_and_functions() {
    use tumen::Consistency::{Available, Majority};
    use tumen::ControlReport::Acked;
    use tumen::CrashProof::Loopback;
    use tumen::Failure::Overloaded;
    use tumen::Heard::{self, Lagged};
    use tumen::names::Placing::LeastLoaded;
    use tumen::names::Stage::Waiting;
    use tumen::names::{ClaimNumber, Rule, Winner};
    use tumen::{Create, Expected, Position, Published, Rebalance};

    assert!(Available.is_available() && !Majority.is_available());
    assert!(Loopback.holds_for("127.0.0.1:1") && !Overloaded.maybe_changed());
    assert!(matches!(
        Acked { id: 1, version: tumen::ConfigVersion(1) },
        tumen::ControlReport::Acked { id: 1, .. }
    ));
    assert!(matches!(Lagged(1), Heard::<u8>::Lagged(1)));
    assert_eq!((LeastLoaded.as_str(), Waiting.holder()), ("least_loaded", None));
    assert_eq!((Create::default(), Rebalance::default()), (Create::Auto, Rebalance::Auto));
    assert_eq!((Expected::default(), Rule::default()), (Expected::Anything, Rule::Oldest));
    assert_ne!(Winner::Here, Winner::Comes);

    let ClaimNumber(fence) = ClaimNumber(7);
    let Position { epoch, sequence } = Position::new(Epoch(2), 3);
    let Published { local, .. } = Published { local: 4, ..Published::default() };
    assert_eq!((fence, epoch, sequence, local), (7, Epoch(2), 3, 4));
    assert!(tumen::equality::Report::default().partitions.is_empty());
}

/// Maximum time until an event arrives.
const PATIENCE: Duration = Duration::from_secs(60);

fn builder() -> Builder<node::Knobs> {
    Node::builder("old-names", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(2)
        .replication(1)
        .consistency(tumen::Consistency::Majority)
        .create(tumen::Create::Auto)
        .rebalance(tumen::Rebalance::Auto)
        .crash_proof(tumen::CrashProof::Loopback)
        .on_event(|reported: &tumen::Told| assert_ne!(reported.number, Some(0)))
        .kv()
}

/// Checks the events as earlier versions delivered them: each is the JSON type of the present event, with its number.
async fn events_are_delivered_as_text(
    node: &Node,
    texts: &mpsc::Receiver<tumen::EventRecord>,
    events: &mpsc::Receiver<tumen::ClusterEvent>,
) {
    use tumen::Event::{self, ConfigUpdated, Leader, Snapshot};

    let mut subscription = node.subscribe::<tumen::Told>();
    node.set_cluster_wide("old", 1).await.unwrap();
    let mut names = Vec::new();
    loop {
        let tumen::EventRecord { number, event } = texts.recv_timeout(PATIENCE).unwrap();
        let present = events.recv_timeout(PATIENCE).unwrap();
        assert_eq!((number, &event), (present.number, &Event::from(&present.kind)));
        let json = serde_json::to_string(&event).unwrap();
        assert!(json.starts_with(&format!(r#"{{"event":"{}""#, event.name())), "{json}");
        assert_eq!(serde_json::from_str::<Event>(&json).unwrap(), event);
        match &event {
            Snapshot { leader, .. } | Leader { leader: Some(leader), .. } => assert_eq!(leader, "node-1"),
            ConfigUpdated { key, deleted: false, .. } if key == "old" => break,
            _ => {}
        }
        names.push(event.name());
    }
    assert!(names.contains(&"node_up") && names.contains(&"snapshot"), "{names:?}");
    let told = tokio::time::timeout(PATIENCE, subscription.next()).await.unwrap().unwrap();
    assert!(told.number.is_some(), "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_methods_do_what_the_present_ones_do() {
    if own_process::has_passed() {
        return;
    }
    let (tell_text, texts) = mpsc::channel();
    let (tell, events) = mpsc::channel();
    let node = builder()
        .on_event(move |told| drop(tell_text.send(told.clone())))
        .on_cluster_event(move |event| drop(tell.send(event.clone())))
        .start()
        .await
        .unwrap();
    node.ready().await.unwrap();
    events_are_delivered_as_text(&node, &texts, &events).await;
    let partition = node.partition_for_key("a").unwrap().id;
    let options = node.call_options();
    let put = || {
        let value = kv::Value { bytes: "1".into(), content_type: kv::CONTENT_TYPE_DEFAULT.into() };
        kv::Put { key: "a".into(), value }
    };
    let get = || kv::Get { key: "a".into() };

    let first: tumen::Placed<kv::Stored> = node.call_placed("a", put(), options).await.unwrap();
    let second = node.call_with_position("a", put(), options).await.unwrap();
    assert_eq!((first.value.new, second.value.new), (true, false));
    assert!(first.epoch == second.epoch && first.sequence < second.sequence);

    let read = node.call_with_position("a", get(), options).await.unwrap();
    assert_eq!(node.call_placed("a", get(), options).await.unwrap(), read);
    assert_eq!(node.call_partition_with_position(partition, get(), options).await.unwrap(), read);
    assert_eq!(node.call_partition_placed(partition, get(), options).await.unwrap(), read);
    node.stop().await;
}
