//! Reads the events of an entity from its primary, page by page, without knowing their type.
//!
//! Each request names the last event that its reader has, so it can go to any later primary. Readers on this node that
//! are at the same event share one request. It waits on a [subscription](super::wait_channels). Beyond the
//! limits of subscriptions, it waits at the primary for a few seconds and is then resent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::backoff::Backoff;
use tumen_core::encoding::Encoding;
use tumen_core::entities::split_id;
use tumen_core::entities::watches::events::{EventId, EventPage, WATCH, Watch};
use tumen_core::entities::watches::waits::Question;
use tumen_core::partitions::request::CallError;

use super::entity_records::EntityClient;
use super::wait_channels::{REQUEST_WITHIN, WaitChannels, WaitProgress};
use crate::error::{Error, Result};
use crate::message::{decode, encode};
use crate::node::workers::partition_client::PartitionClient;

/// Number of requests without a subscription that may wait at primaries. They count toward the limit of calls in
/// flight. Further readers retry after a pause.
const WAITING_MAX: usize = 4096;
/// Pauses after requests that failed. The first also follows one that couldn't wait.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(1));
/// Time without an answer after which a reader gets an error.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// `None`: ask again.
type PageFuture = BoxFuture<'static, Result<Option<Arc<EventPage>>, CallError>>;

/// The requests in flight, by entity and last event.
type UnderWay = foldhash::HashMap<RequestKey, WeakShared<PageFuture>>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct RequestKey {
    entity: String,
    after: EventId,
}

/// Removes a request when it has completed, or has no reader left.
struct Listed {
    requests: EventRequests,
    key: RequestKey,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.requests.under_way.lock().remove(&self.key);
    }
}

/// The part of a node that reads events. Its clones share their requests.
#[derive(Clone)]
pub(crate) struct EventRequests {
    partitions: PartitionClient,
    entities: EntityClient,
    stopped: CancellationToken,
    lines: Arc<WaitChannels>,
    /// Permits for the requests that wait without a line.
    without_line: Arc<Semaphore>,
    under_way: Arc<Mutex<UnderWay>>,
}

impl EventRequests {
    pub(crate) fn new(
        partitions: PartitionClient,
        entities: EntityClient,
        lines: Arc<WaitChannels>,
        stopped: CancellationToken,
    ) -> Self {
        let without_line = Arc::new(Semaphore::new(WAITING_MAX));
        Self { partitions, entities, stopped, lines, without_line, under_way: Arc::default() }
    }

    /// Returns the id of an entity's last event.
    pub(crate) async fn last_event(&self, kind: &str, key: &str) -> Result<EventId> {
        self.entities.check_entity(kind, key)?;
        self.partitions.check_served(|| self.partitions.partition_of(key.as_bytes()))?;
        let watch = Watch { id: format!("{kind}/{key}"), after: None, waits: false };
        Ok(self.request_events(&watch, self.partitions.call_options()).await?.after)
    }

    /// See [`EntityRef::watch`](crate::EntityRef::watch). Without `after`, the first item is `Missed` with the id of the
    /// entity's last event.
    pub(crate) fn watch_entity(
        &self,
        kind: &str,
        key: &str,
        after: Option<EventId>,
    ) -> BoxStream<'static, Result<Watched<Bytes>>> {
        if let Err(err) = self.entities.check_entity(kind, key) {
            return stream::iter([Err(err)]).boxed();
        }
        let pages = stream::unfold(Some((self.clone(), format!("{kind}/{key}"), after)), |next| async move {
            let (requests, id, after) = next?;
            let page = match requests.stopped.run_until_cancelled(requests.next_page(&id, after)).await {
                None => return Some((vec![Err(Error::Stopped)], None)),
                Some(Err(err)) => return Some((vec![Err(err)], Some((requests, id, after)))),
                Some(Ok(page)) => page,
            };
            let missed = (Some(page.after) != after).then_some(Watched::Missed { id: page.after });
            let events =
                page.events.iter().map(|(id, event)| Watched::Event { id: *id, event: event.clone() });
            let last = page.events.last().map_or(page.after, |(id, _)| *id);
            Some((missed.into_iter().chain(events).map(Ok).collect(), Some((requests, id, Some(last)))))
        });
        pages.flat_map(stream::iter).boxed()
    }

    /// Retries a request until it gets a response.
    async fn next_page(&self, id: &str, after: Option<EventId>) -> Result<Arc<EventPage>> {
        let mut begun = Instant::now();
        let mut delay = RETRY_BACKOFF.first;
        loop {
            let page = match after {
                Some(after) => self.shared_request(id, after).await,
                None => {
                    let watch = Watch { id: id.into(), after, waits: false };
                    Box::pin(self.request_events(&watch, self.partitions.call_options())).await.map(Some)
                }
            };
            match page {
                Ok(Some(page)) => return Ok(page),
                Ok(None) => {
                    begun = Instant::now();
                    delay = RETRY_BACKOFF.first;
                }
                Err(err) if begun.elapsed() >= SILENT_MAX => {
                    self.partitions.check_served(|| {
                        self.partitions.partition_of(split_id(id).unwrap_or_default().1.as_bytes())
                    })?;
                    return Err(err.into());
                }
                Err(_) => {
                    sleep(delay).await;
                    delay = RETRY_BACKOFF.next(delay);
                }
            }
        }
    }

    fn shared_request(&self, id: &str, after: EventId) -> Shared<PageFuture> {
        let key = RequestKey { entity: id.to_owned(), after };
        let mut requests = self.under_way.lock();
        if let Some(request) = requests.get(&key).and_then(WeakShared::upgrade) {
            return request;
        }
        let listed = Listed { requests: self.clone(), key: key.clone() };
        let request = async move {
            // The whole guard moves into the request, so that it is dropped with the request.
            let Listed { requests, key } = &listed;
            requests.wait_for_events(&key.entity, after).await
        };
        let request = request.boxed().shared();
        requests.extend(request.downgrade().map(|weak| (key, weak)));
        request
    }

    async fn wait_for_events(&self, id: &str, after: EventId) -> Result<Option<Arc<EventPage>>, CallError> {
        let question = Question::Events { id: id.to_owned(), after };
        match self.lines.ask(&question, &mut WaitProgress::default()).await {
            Err(CallError::Overloaded) => {}
            response => return response?.as_ref().map(read_page).transpose(),
        }

        let permit = self.without_line.try_acquire();
        let watch = Watch { id: id.to_owned(), after: Some(after), waits: permit.is_ok() };
        let options = CallOptions { within: REQUEST_WITHIN, ..CallOptions::default() };
        let page = Box::pin(self.request_events(&watch, options)).await?;
        if !watch.waits && page.events.is_empty() {
            sleep(RETRY_BACKOFF.first).await;
        }
        Ok(Some(page))
    }

    async fn request_events(&self, watch: &Watch, options: CallOptions) -> Result<Arc<EventPage>, CallError> {
        let key = split_id(&watch.id).unwrap_or_default().1;
        let router = self.partitions.runtime().router();
        let partition = self
            .partitions
            .partition_of(key.as_bytes())
            .map_err(|err| CallError::NoPartition(err.to_string()))?;
        let body =
            encode(watch, Encoding::Positional).map_err(|err| CallError::Rejected(err.to_string().into()))?;
        read_page(&router.call_partition(partition, WATCH, body, options).await?)
    }
}

fn read_page(reply: &Bytes) -> Result<Arc<EventPage>, CallError> {
    decode(reply, Encoding::Positional)
        .map(Arc::new)
        .map_err(|err| CallError::Rejected(err.to_string().into()))
}

/// An item of [`EntityRef::watch`](crate::EntityRef::watch).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched<T> {
    /// The next event.
    Event {
        /// The event's id. To resume after this event, watch from this id.
        id: EventId,
        /// The event.
        event: T,
    },
    /// The events that follow the last received event are no longer available, because the entity keeps only
    /// newer events, or because the entity was deleted or restored from a backup. The stream continues with
    /// the oldest available event. To get an exact view again, start over with
    /// [`EntityRef::query_for_watch`](crate::EntityRef::query_for_watch).
    Missed {
        /// The position just before the oldest available event.
        id: EventId,
    },
}
