//! The costs of waiting children, large messages, nested calls and projections, by counts that no timing changes.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::sleep;
use tumen::EffectContext;
use tumen::entity::Projected;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::allocations::ALLOCATIONS;

const LONG: Duration = Duration::from_secs(600);

struct Tenant;

#[tumen::child("tenant")]
impl Tenant {
    const SUPERVISION: Supervision = Supervision::new().start_within(LONG).stuck_after(LONG);

    async fn start(waits: bool) -> Result<Self> {
        if waits {
            pending::<()>().await;
        }
        Ok(Self)
    }

    fn text(&mut self, text: String) -> usize {
        text.len()
    }

    fn bytes(&mut self, bytes: Vec<u8>) -> usize {
        bytes.len()
    }

    /// Returns the allocations of calls to another tenant.
    async fn call_other(&mut self, cx: &mut ChildContext<Self>) -> u64 {
        let other = cx.node_handle().child::<Self>("other");
        allocations_of(|| other.text(String::new())).await
    }
}

/// Returns the fewest allocations of one call, because background work can only add some.
async fn allocations_of<F: IntoFuture<Output = Result<usize>>>(call: impl Fn() -> F) -> u64 {
    let mut fewest = u64::MAX;
    for _ in 0..20 {
        let before = ALLOCATIONS.get();
        call().await.unwrap();
        fewest = fewest.min(ALLOCATIONS.get() - before);
    }
    fewest
}

/// Returns the allocations of 20 s with 2,000 children, and how often the callers of their starts woke in that time.
async fn cost_of_children(waits: bool) -> (u64, u64) {
    let setup = |node: tumen::Builder| node.partitions(1).start_deadline(LONG).register::<Tenant>();
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let wakes = Arc::new(AtomicU64::new(0));
    for number in 0..2000 {
        let node = cluster.node(0);
        let wakes = Arc::clone(&wakes);
        tokio::spawn(async move {
            let mut start = Box::pin(node.spawn_child::<Tenant>(number.to_string(), waits));
            let counted = poll_fn(|cx| {
                wakes.fetch_add(1, Ordering::Relaxed);
                start.as_mut().poll(cx)
            });
            drop(counted.await);
        });
    }
    sleep(10 * SECOND).await;
    for name in ["0", "1999"] {
        let answer = cluster.node(0).child::<Tenant>(name).text(String::new()).await;
        assert_eq!(answer.is_err(), waits, "{answer:?}");
    }

    wakes.store(0, Ordering::Relaxed);
    let before = ALLOCATIONS.get();
    sleep(20 * SECOND).await;
    (ALLOCATIONS.get() - before, wakes.load(Ordering::Relaxed))
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn children_that_wait_in_their_start_cost_little_more_than_running_ones() {
    let (waiting, wakes) = cost_of_children(true).await;
    let (running, _) = cost_of_children(false).await;
    assert!(waiting <= 3 * running, "{waiting} allocations while they start, {running} while they run");
    assert_eq!(wakes, 0, "a caller polls");
}

#[tokio::test]
async fn bytes_are_encoded_in_one_piece_as_text_is() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Tenant>()).await;
    let node = cluster.node(0);
    node.spawn_child::<Tenant>("one", false).await.unwrap();
    let text = "a".repeat(100_000);
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();

    // A buffer that is filled byte by byte grows ten times. One without spare capacity only needs a counter, once it is
    // shared.
    // A call by name is always encoded, whereas a reference would pass these values as they are.
    let for_text = allocations_of(|| node.call_name("one", Tenant::MESSAGES.text(text.clone()))).await;
    let for_bytes = allocations_of(|| node.call_name("one", Tenant::MESSAGES.bytes(bytes.clone()))).await;
    assert!(for_bytes <= for_text + 1, "{for_bytes} for bytes, {for_text} for text");
}

#[tokio::test]
async fn a_local_call_from_a_handler_does_not_encode_its_chain() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Tenant>()).await;
    let one = cluster.node(0).spawn_child::<Tenant>("one", false).await.unwrap();
    let other = cluster.node(0).spawn_child::<Tenant>("other", false).await.unwrap();

    let from_outside = allocations_of(|| other.text(String::new())).await;
    let from_handler = one.call_other().await.unwrap();
    assert!(from_handler <= from_outside + 2, "{from_handler} from a handler, {from_outside} from outside");
}

#[derive(Default, Serialize, Deserialize)]
struct Meter;

#[tumen::entity("meter")]
impl Meter {
    type Event = u64;

    fn read(&mut self, cx: &mut EntityContext<Self>, value: u64) -> Result<()> {
        cx.emit(&value)
    }

    #[projection]
    async fn totals(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        sleep(SECOND / 100).await;
        cx.get::<Arc<AtomicU64>>()?.fetch_add(changes.len() as u64, Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test]
async fn a_projection_adds_few_log_entries_to_the_writes_of_many_entities() {
    let projected = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&projected);
    let setup =
        move |node: tumen::Builder| node.partitions(1).kv().provide(Arc::clone(&count)).register::<Meter>();
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let node = cluster.node(0);
    let end_of_log = async || {
        let value =
            tumen::kv::Value { bytes: "1".into(), content_type: tumen::kv::CONTENT_TYPE_DEFAULT.into() };
        let put = tumen::kv::Put { key: "end".into(), value };
        node.call_with_position("end", put, tumen::CallOptions::default()).await.unwrap().sequence
    };

    let before = end_of_log().await;
    let meters: Vec<_> = (0..200).map(|number| node.entity::<Meter>(number.to_string())).collect();
    try_join_all(meters.iter().map(async |meter| meter.read(1).await)).await.unwrap();
    sleep(SECOND).await;

    let entries = end_of_log().await - before;
    assert_eq!(projected.load(Ordering::Relaxed), 200);
    assert!((200..250).contains(&entries), "{entries} entries");
}
