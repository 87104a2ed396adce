//! Each message to a replicated worker takes effect once: on whole nodes, over the simulated network.

use std::time::Duration;

use crate::nodes::adder::{add, add_loosely, count, number};
use crate::nodes::{replicated, three_of_them_vote};
use bytes::{BufMut, Bytes};
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::{CallOptions, IdempotencyKey};
use tumen_actors::transport::{Deadline, Service};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::partitions::identity::{NumberedRequest, RequestIdentity, SessionId};
use tumen_core::partitions::request::{CallError, Header, MessageId, Reply};
use tumen_core::partitions::session::control::SessionControl;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

fn options() -> CallOptions {
    CallOptions { within: Duration::from_secs(20), ..CallOptions::default() }
}

async fn send(
    node: &Runtime,
    message: MessageId,
    name: &str,
    options: CallOptions,
) -> Result<u64, CallError> {
    let body = Bytes::copy_from_slice(name.as_bytes());
    number(node.router().call(name.as_bytes(), message, body, options).await)
}

async fn counted(node: &Runtime, name: &str) -> u64 {
    send(node, count(), name, options()).await.unwrap()
}

/// The node that is primary of the name's partition.
fn primary_of<'a>(nodes: &'a [Runtime], name: &str) -> &'a Runtime {
    let table = nodes[0].router().routing_table();
    let primary = table.locate(name.as_bytes()).unwrap().primary.clone();
    nodes.iter().find(|node| *node.id() == primary).unwrap()
}

/// A name whose partition has this primary.
fn name_on(nodes: &[Runtime], primary: &Runtime, prefix: &str) -> String {
    let mut names = (0..1000).map(|n| format!("{prefix}:{n}"));
    names.find(|name| primary_of(nodes, name).id() == primary.id()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn calls_of_replicated_workers_are_numbered_and_answered() {
    let world = SimulatedNetwork::new(11, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    for round in 1..=3 {
        for node in &nodes {
            for n in 0..20 {
                send(node, add(), &format!("user:{n}"), options()).await.unwrap();
            }
        }
        for n in 0..20 {
            assert_eq!(counted(&nodes[0], &format!("user:{n}")).await, round * 3);
        }
    }
    for node in &nodes {
        node.stop().await;
    }
}

/// Sends one frame as the data lane carries it, and returns the answer.
async fn frame(from: &Runtime, to: &Runtime, header: Header, body: &[u8]) -> Bytes {
    let encode = |buffer: &mut bytes::BytesMut| {
        header.encode(buffer);
        buffer.put_slice(body);
    };
    let within = Deadline::after(Duration::from_secs(5));
    from.transport().send_request(&to.id().node, Service::Partition, within, encode).await.unwrap().unwrap()
}

async fn open_session(from: &Runtime, partition: PartitionId, nonce: u128) -> SessionId {
    let mut body = bytes::BytesMut::new();
    tumen_actors::codec::encode_body_into(&SessionControl::Open { nonce }, &mut body).unwrap();
    let reply =
        from.router().call_partition(partition, SessionControl::message(), body.freeze(), options()).await;
    tumen_actors::codec::decode_body(&reply.unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_comes_twice_takes_effect_once_and_is_answered_the_same() {
    let world = SimulatedNetwork::new(12, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    let name = name_on(&nodes, &nodes[1], "twice");
    let table = nodes[0].router().routing_table().clone();
    let partition = table.partition_of(GroupId::Users, name.as_bytes()).unwrap();
    let fence = table.fence_of(partition).unwrap();
    let session = open_session(&nodes[0], partition, 7).await;
    assert_eq!(open_session(&nodes[2], partition, 7).await, session, "asked twice, it is the same");
    let identity = Some(RequestIdentity::Numbered(NumberedRequest { session, number: 1, lowest: 1 }));
    let header = Header { fence, message: add(), identity };
    let first = frame(&nodes[0], &nodes[1], header, name.as_bytes()).await;
    let again = frame(&nodes[0], &nodes[1], header, name.as_bytes()).await;
    assert_eq!(first, again);
    assert_eq!(counted(&nodes[0], &name).await, 1);
    // The second frame arrives while the first is being handled. Its response is "try again", and a retry finds the
    // result.
    let identity = Some(RequestIdentity::Numbered(NumberedRequest { session, number: 2, lowest: 1 }));
    let header = Header { identity, ..header };
    let name = name_on(&nodes, &nodes[1], "slow");
    let both = (
        frame(&nodes[0], &nodes[1], header, name.as_bytes()),
        frame(&nodes[0], &nodes[1], header, name.as_bytes()),
    );
    let (one, other) = tokio::join!(both.0, both.1);
    assert_eq!(&other[..], [2], "come again");
    assert_eq!(frame(&nodes[0], &nodes[1], header, name.as_bytes()).await, one);
    let seen = nodes[0].router().call_partition(partition, count(), name.clone().into(), options()).await;
    assert_eq!(number(seen), Ok(1));
    // An unknown session is reported as expired.
    let session = SessionId(tumen_core::partitions::identity::LogPosition { sequence: 999_999, ..session.0 });
    let identity = Some(RequestIdentity::Numbered(NumberedRequest { session, number: 1, lowest: 1 }));
    let expired = frame(&nodes[0], &nodes[1], Header { identity, ..header }, name.as_bytes()).await;
    assert_eq!(&expired[..], [4]);
}

#[tokio::test(start_paused = true)]
async fn increments_count_once_while_primaries_are_killed() {
    // Slow enough that many messages are in flight at any moment. Sometimes a session breaks and loses all of its
    // messages.
    let latency = Duration::from_millis(1)..Duration::from_millis(9);
    for (seed, mode) in [(13, Mode::Sync), (14, Mode::Sync), (15, Mode::Strong)] {
        let weather = NetworkConditions { latency: latency.clone(), breaks_per_million: 200 };
        let world = SimulatedNetwork::new(seed, weather);
        let mut nodes = replicated(&world, 4, mode).await;
        three_of_them_vote(&nodes).await;
        let client = nodes.remove(0);
        let victim = nodes.remove(usize::try_from(seed).unwrap() % 3);
        let names: Vec<String> = (0..40).map(|n| format!("k:{n}")).collect();
        let rounds = 100;
        let run = async |name: String| {
            let mut acknowledged = 0;
            for _ in 0..rounds {
                match send(&client, add(), &name, options()).await {
                    Ok(total) => {
                        acknowledged += 1;
                        assert_eq!(total, acknowledged, "{name} counts each once");
                    }
                    Err(failure) => panic!("{name}: {failure}"),
                }
            }
        };
        // The crash falls between writes, so other replicas have some entries that were never acknowledged.
        let kill = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            world.crash(victim.id());
        };
        let all = futures_util::future::join_all(names.iter().cloned().map(run));
        tokio::join!(all, kill);
        for name in &names {
            assert_eq!(counted(&client, name).await, rounds, "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_is_known_through_any_node_and_across_a_failover() {
    let world = SimulatedNetwork::new(16, NetworkConditions::default());
    let nodes = replicated(&world, 4, Mode::Sync).await;
    three_of_them_vote(&nodes).await;
    let name = name_on(&nodes, &nodes[2], "keyed");
    let keyed = CallOptions { idempotency_key: Some(IdempotencyKey::new("order 7").unwrap()), ..options() };
    assert_eq!(send(&nodes[0], add(), &name, keyed).await, Ok(1));
    assert_eq!(send(&nodes[1], add(), &name, keyed).await, Ok(1));
    assert_eq!(send(&nodes[0], add(), &name, options()).await, Ok(2));
    assert_eq!(send(&nodes[1], add(), &name, keyed).await, Ok(1), "the first one's answer");
    // Another message with this key is rejected.
    let partition = nodes[0].router().routing_table().locate(name.as_bytes()).unwrap().partition;
    let other = nodes[1].router().call_partition(partition, add(), Bytes::from_static(b"other"), keyed).await;
    assert!(
        matches!(&other, Err(CallError::Rejected(reason)) if reason.text.contains("another request")),
        "{other:?}"
    );
    world.crash(nodes[2].id());
    assert_eq!(send(&nodes[3], add(), &name, keyed).await, Ok(1));
    assert_eq!(counted(&nodes[0], &name).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_panics_after_a_commit_is_not_run_again() {
    let world = SimulatedNetwork::new(17, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    let name = name_on(&nodes, &nodes[1], "panic");
    let keyed = CallOptions { idempotency_key: Some(IdempotencyKey::new("once").unwrap()), ..options() };
    let failed = |reply: &Result<u64, CallError>| matches!(reply, Err(CallError::WorkerFailed(_)));
    for node in &nodes {
        let reply = send(node, add(), &name, keyed).await;
        assert!(failed(&reply), "{reply:?}");
    }
    assert_eq!(counted(&nodes[0], &name).await, 1);
    // If a handler changed something and then rejects the call, the error doesn't claim that nothing changed.
    let name = name_on(&nodes, &nodes[1], "refuse");
    let reply = send(&nodes[0], add(), &name, options()).await;
    assert!(failed(&reply), "{reply:?}");
    assert_eq!(counted(&nodes[0], &name).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_of_what_is_being_handled_is_answered_soon_after() {
    let world = SimulatedNetwork::new(18, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    let name = name_on(&nodes, &nodes[1], "slow");
    let keyed = CallOptions { idempotency_key: Some(IdempotencyKey::new("once").unwrap()), ..options() };
    assert_eq!(counted(&nodes[0], &name).await, 0);
    let began = tokio::time::Instant::now();
    let (one, other) =
        tokio::join!(send(&nodes[0], add(), &name, keyed), send(&nodes[2], add(), &name, keyed));
    assert_eq!((one, other), (Ok(1), Ok(1)));
    assert!(began.elapsed() < Duration::from_millis(300), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_goes_away_leaves_no_gap() {
    let world = SimulatedNetwork::new(19, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    let name = name_on(&nodes, &nodes[1], "slow");
    assert_eq!(send(&nodes[0], add(), &name, options()).await, Ok(1));
    for _ in 0..20 {
        let gone = send(&nodes[0], add(), &name, options());
        assert!(tokio::time::timeout(Duration::from_millis(1), gone).await.is_err());
    }
    let within = CallOptions { within: Duration::from_secs(60), ..options() };
    assert_eq!(send(&nodes[0], add(), &name, within).await, Ok(22), "what left is carried out all the same");
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_for_a_worker_without_a_log_is_rejected() {
    let world = SimulatedNetwork::new(20, NetworkConditions::default());
    let nodes = crate::nodes::cluster(&world, 1).await;
    let keyed = CallOptions { idempotency_key: Some(IdempotencyKey::new("once").unwrap()), ..options() };
    let reply: Reply = nodes[0].router().call(b"a", crate::nodes::message(), Bytes::new(), keyed).await;
    assert!(matches!(reply, Err(CallError::Rejected(_))), "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn a_kind_in_async_mode_does_not_wait_for_other_replicas() {
    let world = SimulatedNetwork::new(16, NetworkConditions::default());
    let nodes = replicated(&world, 3, Mode::Sync).await;
    let name = name_on(&nodes, &nodes[0], "mode");
    assert_eq!(send(&nodes[0], add_loosely(), &name, options()).await, Ok(1));
    assert_eq!(send(&nodes[0], add(), &name, options()).await, Ok(1));
    world.crash(nodes[1].id());
    world.crash(nodes[2].id());
    // No other replica is left, and the lease hasn't expired yet.
    let soon = CallOptions { within: Duration::from_millis(300), ..CallOptions::default() };
    let strict = send(&nodes[0], add(), &name, soon);
    let loose = send(&nodes[0], add_loosely(), &name, soon);
    let (strict, loose) = tokio::join!(strict, loose);
    assert_eq!(loose, Ok(2));
    assert!(strict.is_err_and(|err| err.maybe_changed()), "what it changed is held by too few");
}

#[tokio::test(start_paused = true)]
async fn a_call_succeeds_although_a_failover_lost_its_session() {
    let world = SimulatedNetwork::new(21, NetworkConditions::default());
    let nodes = replicated(&world, 4, Mode::Async).await;
    three_of_them_vote(&nodes).await;
    let primary = &nodes[2];
    let client = &nodes[3];
    let snapshot = client.snapshots().newest().unwrap();
    let has_no_replica_on_client = |name: &String| {
        let partition = client.router().routing_table().locate(name.as_bytes()).unwrap().partition;
        let replicas = &snapshot.assignment(partition).unwrap().copies;
        replicas.iter().all(|at| *snapshot.members[*at as usize].name() != client.id().node)
    };
    let mut names = (0..1000).map(|n| format!("slow:{n}")).filter(has_no_replica_on_client);
    let name = names.find(|name| primary_of(&nodes, name).id() == primary.id()).unwrap();
    // The client still reaches the primary, but no replica learns of the session.
    world.cut(&[crate::nodes::name(3)], &[crate::nodes::name(1), crate::nodes::name(2)]);
    let crash = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.crash(primary.id());
    };
    let call = || send(client, add(), &name, options());
    let (one, other, ()) = tokio::join!(call(), call(), crash);
    assert_eq!(one.unwrap() + other.unwrap(), 1 + 2);
    assert_eq!(counted(client, &name).await, 2);
}

/// Starts three nodes with a lease of 500 ms, a third of the idle timeout of a session.
async fn with_short_lease(world: &SimulatedNetwork) -> Vec<Runtime> {
    let mut nodes = Vec::new();
    for (n, seeds, min_nodes) in [(1, &[][..], 3), (2, &[1], 1), (3, &[1], 1)] {
        let mut settings = crate::nodes::settings(world, n, seeds, min_nodes);
        crate::nodes::replicate(&mut settings, Mode::Sync);
        let lease = &mut settings.coordinator.lease;
        let consensus = &mut settings.consensus;
        consensus.heartbeat = Duration::from_millis(40);
        consensus.ack_every = Duration::from_millis(50);
        consensus.election_timeout_min = Duration::from_millis(120);
        consensus.election_timeout_max = Duration::from_millis(240);
        lease.election_timeout_max = consensus.election_timeout_max;
        lease.length = Duration::from_millis(500);
        nodes.push(Runtime::start(settings, crate::nodes::adder::kinds()).await.unwrap());
    }
    crate::nodes::all_ready(&nodes).await;
    three_of_them_vote(&nodes).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_frozen_primary_is_retried_when_another_node_takes_over() {
    for has_session in [false, true] {
        let world = SimulatedNetwork::new(22, NetworkConditions::default());
        let nodes = with_short_lease(&world).await;
        let client = &nodes[1];
        let name = name_on(&nodes, &nodes[2], "frozen");
        if has_session {
            assert_eq!(send(client, add(), &name, options()).await, Ok(1));
        }
        world.freeze(&nodes[2].id().node);
        let frozen = tokio::time::Instant::now();
        let (added, _) = tokio::join!(send(client, add(), &name, options()), counted(client, &name));
        let waited = frozen.elapsed();
        assert!(waited < Duration::from_millis(900), "waited {waited:?}, with session: {has_session}");
        // The frozen node receives its copy of the call now.
        world.thaw(&nodes[2].id().node);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let expected = 1 + u64::from(has_session);
        assert_eq!((added, counted(client, &name).await), (Ok(expected), expected));
        world.end();
    }
}
