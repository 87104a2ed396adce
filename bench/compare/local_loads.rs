//! The loads that only run in one process: calls from a handler, calls with bytes, and whole lives of actors.

use std::time::{Duration, Instant};

use tumen::Node;

use crate::adders::{Adder, BytesAdder, InChild, InEntity, InKameo, InRactor, InWorker};
use crate::relays::{ChildRelay, KameoRelay, RactorRelay, Relay, Target};
use crate::{BYTES_LEN, CALLS, Result, rate};

/// The node has the child `name` already.
pub(crate) async fn measure_tumen(node: &Node, turn: Duration) -> Result {
    let relay = node.spawn_child::<ChildRelay>("relay", ()).await?;
    let relay_to = |target| {
        let relay = relay.clone();
        move || {
            let relay = relay.clone();
            async move { relay.relay(target).await.expect("the relay runs") }
        }
    };
    measure_calls("worker", &node.worker::<InWorker>("key"), turn, relay_to(Target::Worker)).await;
    measure_calls("child", &node.child::<InChild>("name"), turn, relay_to(Target::Child)).await;
    measure_calls("entity", &node.entity::<InEntity>("key"), turn, relay_to(Target::Entity)).await;

    let node = node.clone();
    let live = move |number: u64| {
        let node = node.clone();
        async move {
            let name = number.to_string();
            let child = node.spawn_child::<InChild>(&name, ()).await.expect("the child starts");
            assert_eq!(child.call_add(1).await, 1);
            node.terminate_child(&name).await.expect("the child stops");
        }
    };
    measure_lives("child", turn, live).await
}

pub(crate) async fn measure_ractor(turn: Duration) -> Result {
    let adder = InRactor::start().await;
    let (relay, _) = ractor::Actor::spawn(None, RactorRelay(adder.clone()), ()).await?;
    let relay_once = move || {
        let relay = relay.clone();
        async move { relay.call(Relay, None).await.expect("the relay runs").expect("it replies") }
    };
    measure_calls("ractor", &adder, turn, relay_once).await;

    let live = |_| async {
        let adder = InRactor::start().await;
        assert_eq!(adder.call_add(1).await, 1);
        adder.stop_and_wait(None, None).await.expect("the actor stops");
    };
    measure_lives("ractor", turn, live).await
}

pub(crate) async fn measure_kameo(turn: Duration) -> Result {
    let adder = InKameo::start();
    let relay = KameoRelay::start(adder.clone());
    let relay_once = move || {
        let relay = relay.clone();
        async move { relay.ask(()).send().await.expect("the relay runs") }
    };
    measure_calls("kameo", &adder, turn, relay_once).await;

    let live = |_| async {
        let adder = InKameo::start();
        assert_eq!(adder.call_add(1).await, 1);
        adder.stop_gracefully().await.expect("the actor stops");
        adder.wait_for_shutdown().await;
    };
    measure_lives("kameo", turn, live).await
}

/// `relay` lets a handler call the adder `CALLS` times.
async fn measure_calls<A: BytesAdder, F: Future<Output = ()> + Send>(
    actor: &str,
    adder: &A,
    turn: Duration,
    relay: impl Fn() -> F + Clone + Send + 'static,
) {
    let relay_until = |_, end| {
        let relay = relay.clone();
        async move {
            let mut sent = 0;
            while Instant::now() < end {
                relay().await;
                sent += CALLS;
            }
            sent
        }
    };
    println!("{actor} nested-calls {}", rate(adder, 1, turn, relay_until).await);
    println!("{actor} byte-calls {}", rate(adder, 1, turn, send_bytes_until).await);
}

async fn send_bytes_until(adder: impl BytesAdder, end: Instant) -> u64 {
    let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(BYTES_LEN).collect();
    let mut sent = 0;
    while Instant::now() < end {
        adder.call_with_bytes(bytes.clone()).await;
        sent += 1;
    }
    sent
}

/// `live` starts an actor with this number, calls it once, and waits for its stop.
async fn measure_lives<F: Future<Output = ()> + Send>(
    actor: &str,
    turn: Duration,
    live: impl Fn(u64) -> F + Send + 'static,
) -> Result {
    let begun = Instant::now();
    let living = tokio::spawn(async move {
        let mut count = 0;
        while begun.elapsed() < turn {
            live(count).await;
            count += 1;
        }
        count
    });
    println!("{actor} lives {}", living.await? as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}
