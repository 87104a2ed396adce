//! Messages to a child or a plain worker on the sender's node: plain values pass without encoding, and nothing else changes.

mod differential;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildClient};

use crate::{SECOND, assert_fails};

const LIMIT: usize = 8 << 20;

#[derive(Serialize, Deserialize)]
struct Lossy {
    kept: u8,
    #[serde(skip)]
    lost: u8,
}

#[derive(Default)]
struct Probe {
    /// Capacity of the buffer of the last cast.
    cast_capacity: usize,
}

#[tumen::child("probe")]
impl Probe {
    fn capacity(&mut self, bytes: Vec<u8>) -> usize {
        bytes.capacity()
    }

    async fn echo(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        sleep(SECOND / 10).await;
        bytes
    }

    fn note(&mut self, bytes: Vec<u8>) {
        self.cast_capacity = bytes.capacity();
    }

    fn noted(&self) -> usize {
        self.cast_capacity
    }

    fn lossy(&mut self, value: Lossy) -> u8 {
        value.kept + value.lost
    }

    fn skipped(&mut self, #[serde(skip)] number: u8) -> u8 {
        number
    }

    fn create(&mut self, len: usize) -> Bytes {
        vec![0; len].into()
    }

    fn reserve(&mut self, capacity: usize) -> Vec<u8> {
        Vec::with_capacity(capacity)
    }
}

#[derive(Default)]
struct Desk {
    cast_capacity: usize,
}

#[tumen::worker("desk")]
impl Desk {
    fn capacity(&mut self, bytes: Vec<u8>) -> usize {
        bytes.capacity()
    }

    fn note(&mut self, bytes: Vec<u8>) {
        self.cast_capacity = bytes.capacity();
    }

    fn noted(&self) -> usize {
        self.cast_capacity
    }
}

/// Another version of [`Probe`], with the same kind and another type of parameter.
#[derive(Default)]
struct NextProbe;

#[tumen::child("probe")]
impl NextProbe {
    fn create(&mut self, len: u16) -> Bytes {
        vec![0; len.into()].into()
    }
}

fn application(builder: Builder) -> Builder {
    builder.partitions(1).register::<Probe>().register::<Desk>()
}

/// Returns whether a call passes its buffer to the handler. A decoded copy doesn't have the spare capacity of the original.
async fn passes_buffer<F: Future<Output = Result<usize>>>(call: impl Fn(Vec<u8>) -> F) -> bool {
    let mut bytes = Vec::with_capacity(1777);
    bytes.resize(1000, 7);
    let capacity = bytes.capacity();
    call(bytes).await.unwrap() == capacity
}

async fn is_local(probe: &ChildClient<Probe>) -> bool {
    // The first call after a change of the instance may still wait in the name's queue.
    probe.noted().await.unwrap();
    sleep(SECOND).await;
    passes_buffer(|bytes| probe.capacity(bytes)).await
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_a_child_binds_again_after_a_restart_a_move_and_a_new_start() {
    let cluster = TestCluster::new(2).seed(1).start(application).await;
    let node = cluster.node(0);
    let probe = node.spawn_child::<Probe>("probe", ()).await.unwrap();
    node.admin().move_child_to("probe", node.name()).await.unwrap();
    assert!(is_local(&probe).await);

    node.admin().restart_actor(ActorId::child("probe")).await.unwrap();
    sleep(5 * SECOND).await;
    node.admin().move_child_to("probe", node.name()).await.unwrap();
    assert!(is_local(&probe).await, "after a restart");

    node.admin().move_child_to("probe", cluster.node(1).name()).await.unwrap();
    assert!(!is_local(&probe).await, "on another node");
    node.admin().move_child_to("probe", node.name()).await.unwrap();
    assert!(is_local(&probe).await, "after its return");

    node.terminate_child("probe").await.unwrap();
    assert_eq!(probe.noted().await.unwrap_err().code(), "not_found");
    node.spawn_child::<Probe>("probe", ()).await.unwrap();
    node.admin().move_child_to("probe", node.name()).await.unwrap();
    assert!(is_local(&probe).await, "after a new start");
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_a_worker_follows_its_partition() {
    let cluster = TestCluster::new(2).seed(2).start(application).await;
    let desk = cluster.node(0).worker::<Desk>("key");
    for primary in [0, 1, 0] {
        let to = cluster.node(primary);
        to.admin().move_primary_to(tumen::partitions::PartitionId::user(0), to.name()).await.unwrap();
        cluster.settle().await;
        assert_eq!(passes_buffer(|bytes| desk.capacity(bytes)).await, primary == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_partition_and_a_shard_take_the_local_way_through_moves_and_a_resize() {
    let cluster =
        TestCluster::new(2).seed(2).start(|node| application(node).shards::<Probe>("set", 1, ())).await;
    let node = cluster.node(0);
    let partition = tumen::partitions::PartitionId::user(0);
    let desk = node.worker_of::<Desk>(partition);
    let shard = node.shard_at::<Probe>("set", 0);
    let name = cluster.wait_for_shards().await.remove(0).shards.remove(0).name;

    for host in [0, 1, 0] {
        let to = cluster.node(host);
        to.admin().move_primary_to(partition, to.name()).await.unwrap();
        node.admin().move_child_to(name.as_str(), to.name()).await.unwrap();
        cluster.settle().await;
        assert_eq!(passes_buffer(|bytes| desk.capacity(bytes)).await, host == 0);
        assert_eq!(is_local(&shard).await, host == 0);
    }

    node.admin().resize("set", 3).await.unwrap();
    cluster.wait_for_shards().await;
    node.admin().move_child_to(name.as_str(), node.name()).await.unwrap();
    assert!(is_local(&shard).await);
    let after_cast = |bytes| {
        shard.cast().note(bytes).unwrap();
        shard.noted()
    };
    assert!(passes_buffer(after_cast).await);
}

#[tokio::test(start_paused = true)]
async fn casts_and_replies_pass_their_buffers() {
    let cluster = TestCluster::new(1).seed(3).start(application).await;
    let probe = cluster.node(0).spawn_child::<Probe>("probe", ()).await.unwrap();
    let desk = cluster.node(0).worker::<Desk>("key");
    desk.noted().await.unwrap();

    let after_cast = |bytes| {
        probe.cast().note(bytes).unwrap();
        probe.noted()
    };
    assert!(passes_buffer(after_cast).await);
    let after_cast = |bytes| {
        desk.cast().note(bytes).unwrap();
        desk.noted()
    };
    assert!(passes_buffer(after_cast).await);

    let echoed = |bytes| {
        let call = probe.echo(bytes);
        async { Ok(call.await?.capacity()) }
    };
    assert!(passes_buffer(echoed).await);
}

#[tokio::test(start_paused = true)]
async fn a_value_that_serde_changes_is_still_encoded() {
    let cluster = TestCluster::new(1).seed(4).start(application).await;
    let probe = cluster.node(0).spawn_child::<Probe>("probe", ()).await.unwrap();
    assert_eq!(probe.lossy(Lossy { kept: 1, lost: 9 }).await.unwrap(), 1);
    assert_eq!(probe.skipped(9).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn another_version_of_a_method_receives_the_encoded_message() {
    let cluster = TestCluster::new(1).seed(5).start(application).await;
    cluster.node(0).spawn_child::<Probe>("probe", ()).await.unwrap();
    assert_eq!(cluster.node(0).child::<NextProbe>("probe").create(3).await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_size_limit_applies_to_plain_messages_and_replies() {
    let cluster = TestCluster::new(1).seed(6).start(application).await;
    let probe = cluster.node(0).spawn_child::<Probe>("probe", ()).await.unwrap();
    let probe = probe.within(Duration::from_secs(60));

    // The struct and its field name take 8 bytes, and the tag and length of the value take 5.
    probe.capacity(vec![200; LIMIT - 13]).await.unwrap();
    assert_fails(probe.capacity(vec![200; LIMIT - 12]).await, "8388609 bytes exceed the limit");
    assert_fails(probe.cast().note(vec![200; LIMIT]), "exceed the limit");

    assert_eq!(probe.create(LIMIT - 5).await.unwrap().len(), LIMIT - 5);
    assert_fails(probe.create(LIMIT - 4).await.map(drop), "8388609 bytes exceed the limit");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_key_is_rejected_on_each_node() {
    let cluster = TestCluster::new(2).seed(7).start(application).await;
    for (number, len) in [(0, 0), (1, 0), (0, 100_000), (1, 100_000)] {
        let desk = cluster.node(number).worker::<Desk>("k".repeat(len));
        // The second message finds whatever route the first one has left.
        for _ in 0..2 {
            assert!(matches!(desk.cast().note(Vec::new()), Err(Error::Key { .. })));
            assert!(matches!(desk.noted().await, Err(Error::Key { .. })));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_message_or_reply_keeps_no_large_buffer() {
    let cluster = TestCluster::new(1).seed(8).start(application).await;
    let probe = cluster.node(0).spawn_child::<Probe>("probe", ()).await.unwrap();
    assert!(is_local(&probe).await);
    assert!(probe.capacity(Vec::with_capacity(1 << 20)).await.unwrap() < 4096);
    assert!(probe.reserve(1 << 20).await.unwrap().capacity() < 4096);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_stopped_accepts_no_cast() {
    let cluster = TestCluster::new(3).seed(9).start(application).await;
    let node = cluster.node(2);
    let mut probes = Vec::new();
    for host in [0, 2] {
        let name = format!("probe-{host}");
        let probe = node.spawn_child::<Probe>(name.as_str(), ()).await.unwrap();
        node.admin().move_child_to(name.as_str(), cluster.node(host).name()).await.unwrap();
        probe.noted().await.unwrap();
        probes.push(probe);
    }

    cluster.stop(2).await;
    for probe in probes {
        assert!(matches!(probe.cast().note(Vec::new()), Err(Error::Stopped)));
    }
}
