//! Checks that heartbeats do not wait behind a copy: measures round trips on the control lane, idle and while a gigabyte is
//! sent to the same node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::Node;
use tumen_actors::task;
use tumen_actors::transport::{CHUNK_LEN_MAX, Channel, Service, Session, Transport};
use tumen_core::NodeName;

use super::tumen_nodes::ECHO;
use crate::bench::measuring::round_to_hundredths;
use crate::bench::order_error::OrderError;

/// Duration of the measurement on an idle connection.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// Pause between two round trips.
const PAUSE: Duration = Duration::from_millis(1);
/// Timeout of a round trip.
const PONG_WITHIN: Duration = Duration::from_secs(5);

/// Round trips on the control lane, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ControlLatency {
    /// Median on an idle connection.
    pub(crate) control_ms_alone: f64,
    /// Maximum on an idle connection.
    pub(crate) control_worst_ms_alone: f64,
    /// Median while a gigabyte is copied to the same node.
    pub(crate) control_ms_during_copy: f64,
    /// Maximum while a gigabyte is copied to the same node.
    pub(crate) control_worst_ms_during_copy: f64,
    /// Number of round trips during the copy.
    pub(crate) control_round_trips_during_copy: usize,
    /// Duration of the copy in seconds.
    pub(crate) copy_seconds: f64,
}

/// Measures the control lane to the other node, idle and while `copied` bytes are sent there.
pub(super) async fn measure(node: &Node, copied: u64) -> Result<ControlLatency, OrderError> {
    let transport = node.runtime().transport();
    let echo = NodeName::new(ECHO).map_err(OrderError::failed)?;
    let (pong, mut pongs) = mpsc::unbounded_channel();
    let on_pong = move |_: &Session, _: Bytes| {
        // The receiver is gone after the measurement.
        let _ = pong.send(());
    };
    transport.on_control(Channel::Application, Arc::new(on_pong));

    let (idle, _) = measure_until(transport, &echo, &mut pongs, async {
        tokio::time::sleep(IDLE_TIME).await;
        Ok(())
    })
    .await?;

    let copying = task::spawn(send_bytes(transport.clone(), echo.clone(), copied));
    let (during, took) = measure_until(transport, &echo, &mut pongs, async { copying.await? }).await?;

    Ok(ControlLatency {
        control_ms_alone: median_ms(&idle),
        control_worst_ms_alone: max_ms(&idle),
        control_ms_during_copy: median_ms(&during),
        control_worst_ms_during_copy: max_ms(&during),
        control_round_trips_during_copy: during.len(),
        copy_seconds: round_to_hundredths(took.as_secs_f64()),
    })
}

/// Measures round trips until `done` completes. Returns their sorted times and the total time.
async fn measure_until(
    transport: &Transport,
    echo: &NodeName,
    pongs: &mut mpsc::UnboundedReceiver<()>,
    done: impl Future<Output = Result<(), OrderError>>,
) -> Result<(Vec<Duration>, Duration), OrderError> {
    let begun = Instant::now();
    let mut times = Vec::new();
    tokio::pin!(done);
    loop {
        let sent = Instant::now();
        transport.cast(echo, Channel::Application, b"ping").map_err(OrderError::failed)?;
        match tokio::time::timeout(PONG_WITHIN, pongs.recv()).await {
            Ok(Some(())) => times.push(sent.elapsed()),
            _ => return Err(OrderError::failed("no pong arrived")),
        }

        tokio::select! {
            biased;
            done = &mut done => {
                done?;
                times.sort_unstable();
                return Ok((times, begun.elapsed()));
            }
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}

async fn send_bytes(transport: Transport, echo: NodeName, len: u64) -> Result<(), OrderError> {
    let mut sink = transport.open_bulk(&echo, Service::Application, Bytes::new()).await?;
    let chunk = Bytes::from(vec![1; CHUNK_LEN_MAX]);
    for _ in 0..len / CHUNK_LEN_MAX as u64 {
        sink.send(chunk.clone()).await?;
    }
    let reply = sink.finish().await?;
    if *reply == *len.to_string().as_bytes() {
        Ok(())
    } else {
        Err(OrderError::Failed(format!("{reply:?} bytes arrived")))
    }
}

fn median_ms(times: &[Duration]) -> f64 {
    millis(times.get(times.len() / 2))
}

fn max_ms(times: &[Duration]) -> f64 {
    millis(times.last())
}

fn millis(time: Option<&Duration>) -> f64 {
    time.map_or(0.0, |time| round_to_hundredths(time.as_secs_f64() * 1e3))
}
