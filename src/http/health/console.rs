//! The dashboard: its files, and the server-sent events that keep it up to date.
//!
//! ```text
//!  GET /console/stream ─▶ each second, and after events ─▶ one frame: the new events, and the parts that have changed
//! ```
//!
//! Each connection begins with everything, so a page that reconnects needs no position. The frames belong to the page of the
//! same build, and are no API.

pub(crate) mod files;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde_json::{Value, json};
use tokio::time::Instant;
use tumen_actors::calls::call_durations::BUCKET_BOUNDS_US;
use tumen_actors::task;
use tumen_core::PartitionId;
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::wire::stable_hash;

use super::{cluster_health, events};
use crate::http::app::AppState;
use crate::http::deploys::upgrade;
use crate::http::placement::draining;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::server::caveats::caveat;
use crate::http::shapes;

/// Longest and shortest time between two frames.
const FRAME_EVERY: Duration = Duration::from_secs(1);
const FRAME_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of events in a frame. Older ones are left out.
const EVENTS_MAX: usize = 4096;

pub(crate) async fn stream(State(app): State<AppState>) -> Result<Response, ErrorResponse> {
    let slot = events::reserve_slot(&app)?;
    let viewer = Viewer {
        app,
        last_event: 0,
        hashes: BTreeMap::new(),
        map_version: None,
        counted: None,
        count_at: Instant::now(),
    };
    let frames = stream::unfold((viewer, slot), |(mut viewer, slot)| async move {
        let frame = viewer.app.stopping.clone().run_until_cancelled(viewer.next_frame()).await?;
        Some((Ok::<_, Infallible>(Event::default().data(frame)), (viewer, slot)))
    });
    // The header keeps nginx from collecting frames.
    Ok(([("x-accel-buffering", "no")], Sse::new(frames)).into_response())
}

/// The data that one page has received.
struct Viewer {
    app: AppState,
    last_event: u64,
    hashes: BTreeMap<&'static str, u64>,
    map_version: Option<MapVersion>,
    /// The node's snapshot with the later changes of the counted replicas, from the leader.
    counted: Option<Arc<Snapshot>>,
    /// Earliest time of the next request for that.
    count_at: Instant,
}

/// What the map of the partitions depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MapVersion {
    snapshot_hash: u64,
    counted_steps: u64,
    view_tag: u64,
}

impl Viewer {
    async fn next_frame(&mut self) -> String {
        let node = self.app.node.clone();
        if !self.hashes.is_empty() {
            let mut listener = node.event_log().listen_after(self.last_event);
            drop(tokio::time::timeout(FRAME_EVERY - FRAME_PAUSE, listener.next()).await);
            tokio::time::sleep(FRAME_PAUSE).await;
        }

        let loads = self.loads().await;
        let health = cluster_health::cluster(State(self.app.clone())).await.0;
        let (newest, events) = node.event_log().since(self.last_event, EVENTS_MAX);
        self.last_event = newest;
        let events = events.iter().map(|(at, event)| json!([at.0, shapes::Event::from(event)]));
        let now = node.runtime().lease_guard().clock().unix().0;
        let mut frame = format!("{{\"now\":{now},\"events\":{}", Value::from_iter(events));

        let known = node.cluster().view();
        let view = known.as_ref().map(|known| known.view());
        if let Some(view) = view {
            self.count_replicas(view).await;
        }
        let counted = self.counted.clone();
        let views = view.map(|view| (view, counted.as_deref().unwrap_or(view.snapshot())));
        let version = views.map(|(view, counted)| MapVersion {
            snapshot_hash: view.snapshot().hash,
            counted_steps: counted.steps,
            view_tag: view.tag(),
        });
        if std::mem::replace(&mut self.map_version, version) != version {
            let map = views.map(|(view, counted)| partition_map(view, counted));
            self.add_changed(&mut frame, "map", &json!(map).to_string());
        }

        let kinds: Vec<_> = node.json().states.keys().collect();
        for (name, part) in [
            ("source", json!({ "name": node.name(), "bounds_us": BUCKET_BOUNDS_US, "kinds": kinds })),
            ("caveat", json!(caveat(&node, false))),
            ("cluster", json!(draining::cluster_and_departed(&node, view).0)),
            (
                "health",
                json!({ "status": health.status, "reasons": health.reasons, "partitions": health.partitions }),
            ),
            ("format", json!(upgrade::format_of(&node))),
            ("invariants", json!(node.admin().invariants())),
        ] {
            self.add_changed(&mut frame, name, &part.to_string());
        }
        self.add_changed(&mut frame, "loads", &loads);
        frame + "}"
    }

    /// Requests the counted replicas from the leader while some seem to be joining. A node would learn that they have
    /// joined only from the next snapshot, which may never come.
    async fn count_replicas(&mut self, view: LocalView<'_>) {
        let known = view.snapshot();
        let continues = |other: &Snapshot| {
            (other.cluster, other.generation, other.version)
                == (known.cluster, known.generation, known.version)
        };
        self.counted.take_if(|counted| !continues(counted));
        if Instant::now() < self.count_at || !has_joining(view, self.counted.as_deref().unwrap_or(known)) {
            return;
        }
        if let Ok(Ok(counted)) =
            tokio::time::timeout(FRAME_EVERY, self.app.node.cluster().counted_snapshot()).await
            && continues(&counted)
            && counted.steps >= self.counted.as_deref().unwrap_or(known).steps
        {
            self.counted = Some(counted);
        }
        self.count_at = Instant::now() + FRAME_EVERY;
    }

    fn add_changed(&mut self, frame: &mut String, name: &'static str, json: &str) {
        let hash = stable_hash(json.as_bytes());
        if self.hashes.insert(name, hash) != Some(hash) {
            frame.extend([",\"", name, "\":", json]);
        }
    }

    /// All pages of this node share one round of requests to the members.
    async fn loads(&self) -> Arc<str> {
        let mut cache = Arc::clone(&self.app.loads).lock_owned().await;
        let node = self.app.node.clone();
        if let Some((_, loads)) = cache.as_ref().filter(|(at, _)| at.elapsed() < FRAME_EVERY - FRAME_PAUSE) {
            return Arc::clone(loads);
        }
        // The task releases the lock even if this page's stream is no longer polled.
        let round = task::spawn(async move {
            let begun = Instant::now();
            let loads = json!(node.loads().all().await).to_string().into();
            Arc::clone(&cache.insert((begun, loads)).1)
        });
        round.await.unwrap_or_else(|_| "{}".into())
    }
}

/// Returns whether a present node has a replica that doesn't count in `counted`, which has the version of the view.
fn has_joining(view: LocalView<'_>, counted: &Snapshot) -> bool {
    let users = counted.users();
    users.spec.replicated
        && users.assignments.iter().any(|assignment| {
            view.replicas(assignment)
                .any(|member| view.is_present(member) && !assignment.is_in_sync(member.name()))
        })
}

/// For each partition: its name, its epoch, and the role of each node that has a replica.
fn partition_map(view: LocalView<'_>, counted: &Snapshot) -> Value {
    let snapshot = view.snapshot();
    let rows = (0..).map(PartitionId::user).zip(&counted.users().assignments).map(|(id, assignment)| {
        let primary = view.primary(assignment).map(|member| (member, "primary"));
        let replicas = view.replicas(assignment).map(|member| {
            let is_in_sync = assignment.members.iter().any(|replica| replica.node == member.id().node);
            (member, if is_in_sync || !snapshot.users().spec.replicated { "replica" } else { "joining" })
        });
        let roles = primary.into_iter().chain(replicas).map(|(member, role)| {
            let is_lost = view.is_lost(id, assignment) || !view.is_present(member);
            (member.id().node.as_str(), if is_lost { "lost" } else { role })
        });
        json!([snapshot.name_of(id), assignment.epoch.0, roles.collect::<Vec<_>>()])
    });
    rows.collect()
}
