//! The inputs of `tumen set-aside restore`, in the frames that [`lost_rows`](crate::http::backup::lost_rows) reads.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use futures_util::stream;
use tokio::time::Instant;
use tumen_core::PartitionId;
use tumen_core::partitions::damage::RowsPage;
use tumen_core::table::KeyRange;

use crate::http::app::{AppState, no_snapshot, node_name};
use crate::http::backup::lost_rows::Frame;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::workers::calls::segment;
use crate::node::Node;
use crate::node::recovery::set_aside::restoring::FilePosition;
use crate::state::user_partition;

/// Maximum wait for a primary that can read its rows.
const SERVED_WITHIN: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Sends the files of one entry.
pub(crate) async fn files(State(app): State<AppState>, uri: Uri) -> Result<Body, ErrorResponse> {
    let holder = node_name(&segment(&uri, 2)?)?;
    let name = segment(&uri, 3)?;
    if !app.node.live_nodes().contains(&holder) {
        return Err(ErrorResponse::not_found(format!("no live node is named {holder}")));
    }
    Ok(frames(&app, FilePosition::default(), move |node, place: FilePosition| {
        let holder = holder.clone();
        let name = name.clone();
        async move {
            let piece = node.set_aside().read(&holder, name, place).await.map_err(|err| err.to_string())?;
            Ok(piece.map(|piece| {
                let next = match piece.is_last {
                    true => FilePosition { file: place.file + 1, offset: 0 },
                    false => FilePosition { offset: place.offset + piece.bytes.len() as u64, ..place },
                };
                (Frame::File(piece), next)
            }))
        }
    }))
}

/// Sends the snapshot, which records the cluster's losses.
pub(crate) async fn snapshot(State(app): State<AppState>) -> Result<Vec<u8>, ErrorResponse> {
    let snapshot = app.node.snapshot().ok_or_else(no_snapshot)?;
    Ok(Frame::Snapshot(Box::new((*snapshot).clone())).encode())
}

/// Sends the table of a partition.
pub(crate) async fn rows(State(app): State<AppState>, uri: Uri) -> Result<Body, ErrorResponse> {
    let partition = user_partition(&app.node, &segment(&uri, 2)?)?.id;
    Ok(frames(&app, KeyRange::of_all_rows(), move |node, left: KeyRange| async move {
        if left.start >= left.end {
            return Ok(None);
        }
        let page = whole_page(&node, partition, &left).await?;
        Ok(Some((Frame::Rows(page.cells), KeyRange { start: page.range.end, end: left.end })))
    }))
}

async fn whole_page(node: &Node, partition: PartitionId, range: &KeyRange) -> Result<RowsPage, String> {
    let deadline = Instant::now() + SERVED_WITHIN;
    while Instant::now() < deadline {
        let page = node.runtime().replication().rows_of_primary(partition, range.clone()).await;
        if let Some(page) = page.filter(|page| page.missing.is_empty()) {
            return Ok(page);
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    Err(format!("{partition} is not served or has damaged rows; `tumen doctor` says what to do"))
}

/// Sends the results of `read`, which also returns its next argument. It reads a frame once the client has the one before.
fn frames<P, F>(app: &AppState, first: P, read: impl Fn(Node, P) -> F + Send + 'static) -> Body
where
    P: Send + 'static,
    F: Future<Output = Result<Option<(Frame, P)>, String>> + Send + 'static,
{
    let node = app.node.clone();
    let stopping = app.stopping.clone();
    Body::from_stream(stream::unfold(Some(first), move |place: Option<P>| {
        let reading =
            place.map(|place| stopping.clone().run_until_cancelled_owned(read(node.clone(), place)));
        async move {
            let (frame, next) = match reading?.await {
                Some(Ok(Some((frame, next)))) => (frame, Some(next)),
                Some(Ok(None)) => (Frame::End, None),
                Some(Err(reason)) => (Frame::Failed(reason), None),
                None => (Frame::Failed("the contacted node stops".to_owned()), None),
            };
            Some((Ok::<_, Infallible>(frame.encode()), next))
        }
    }))
}
