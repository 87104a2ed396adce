//! An arbiter in memory, with faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::cluster::arbiter::PART_SLOTS;

use crate::arbiter::{Answer, Arbiter, CopyStore, Record};

/// Time that a request takes to the store, and its answer back.
const LATENCY: Duration = Duration::from_millis(2);

/// Time by which a disturbed request is late.
const DISTURBED_FOR: Duration = Duration::from_millis(500);

/// The longest copy of the children in bytes, as in Postgres.
const COPY_LEN_MAX: usize = 8 << 20;

/// The [arbiter](crate::arbiter) (external tie-breaker) of a [`TestCluster`](super::TestCluster). Clones
/// share the same record and the same copy of the children.
///
/// Partitions and freezes of the cluster's network don't affect the arbiter.
///
/// ```
/// # use tumen::testing::TestCluster;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let cluster = TestCluster::new(2).arbiter().start(|node| node).await;
/// cluster.kill(0).await;
/// cluster.settle().await;
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct TestArbiter {
    store: Arc<Mutex<Store>>,
    /// Number of the node that uses this clone.
    node: Option<usize>,
    /// The text of the copy that this clone reads and swaps. `None`: it has the record.
    place: Option<usize>,
}

#[derive(Debug, Default)]
struct Store {
    text: Option<String>,
    copy: [Option<String>; PART_SLOTS + 1],
    is_down: bool,
    loses_answers: bool,
    /// One request in this many is disturbed. Zero: none is.
    disturbed_every: u32,
    requests: u32,
    cut_off: BTreeSet<usize>,
}

impl Store {
    const fn text_at(&mut self, place: Option<usize>) -> &mut Option<String> {
        match place {
            Some(place) => &mut self.copy[place],
            None => &mut self.text,
        }
    }
}

impl TestArbiter {
    /// Makes all requests fail until you call [`Self::heal`].
    pub fn stop(&self) {
        self.store.lock().is_down = true;
    }

    /// Stops responding to one node's requests until you call [`Self::heal`].
    pub fn cut_off(&self, number: usize) {
        self.store.lock().cut_off.insert(number);
    }

    /// Applies each swap but then reports an error, until [`Self::heal`].
    pub fn lose_answers(&self) {
        self.store.lock().loses_answers = true;
    }

    /// Disturbs one request in `count` until [`Self::heal`], as a busy store does. In turn, such a request fails, takes half
    /// a second longer, or fails after that time.
    pub fn disturb_one_in(&self, count: u32) {
        self.store.lock().disturbed_every = count;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut store = self.store.lock();
        *store = Store { text: store.text.take(), copy: std::mem::take(&mut store.copy), ..Store::default() };
    }

    /// Returns the text of the record.
    pub fn record(&self) -> Option<String> {
        self.store.lock().text.clone()
    }

    /// Replaces or deletes the record, to simulate a store that loses writes.
    pub fn set_record(&self, text: Option<String>) {
        self.store.lock().text = text;
    }

    /// Returns the text of the arbiter's copy of the children, with an additional line for each part. The
    /// text changes with each write.
    pub fn copy(&self) -> Option<String> {
        let lines = self.store.lock().copy.clone().map(Option::unwrap_or_default).join("\n");
        Some(lines.trim_end().to_owned()).filter(|text| !text.is_empty())
    }

    /// Replaces or deletes the arbiter's copy of the children. If you delete both the copy and the record,
    /// the next cluster starts empty.
    pub fn set_copy(&self, text: Option<String>) {
        let text = text.unwrap_or_default();
        let mut lines = text.lines();
        self.store.lock().copy.fill_with(|| lines.next().filter(|it| !it.is_empty()).map(str::to_owned));
    }

    pub(super) fn has_outage(&self) -> bool {
        let store = self.store.lock();
        store.is_down || !store.cut_off.is_empty()
    }

    pub(super) fn for_node(&self, number: usize) -> Self {
        Self { node: Some(number), ..self.clone() }
    }

    async fn disturb(&self) -> Result<(), &'static str> {
        let turn = {
            let mut store = self.store.lock();
            store.requests += 1;
            if store.requests.checked_rem(store.disturbed_every) != Some(0) {
                return Ok(());
            }
            store.requests / store.disturbed_every % 3
        };
        if turn > 0 {
            tokio::time::sleep(DISTURBED_FOR).await;
        }
        if turn == 1 { Ok(()) } else { Err("it is busy") }
    }

    /// One way between the node and the store.
    async fn travel(&self) -> Result<(), &'static str> {
        tokio::time::sleep(LATENCY).await;
        if self.node.is_some_and(|node| self.store.lock().cut_off.contains(&node)) {
            std::future::pending::<()>().await;
        }
        if self.store.lock().is_down { Err("it is stopped") } else { Ok(()) }
    }

    fn swap(&self, expected: Option<&str>, text: &str) -> Result<bool, &'static str> {
        let mut store = self.store.lock();
        let stored = store.text_at(self.place);
        let is_expected = stored.as_deref() == expected;
        if is_expected {
            *stored = Some(text.to_owned());
        }
        if store.loses_answers { Err("its answer was lost") } else { Ok(is_expected) }
    }
}

impl Arbiter for TestArbiter {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async {
            self.disturb().await?;
            self.travel().await?;
            let text = self.store.lock().text_at(self.place).clone();
            let record = text.map(|text| Record::new(&text, &text));
            self.travel().await?;
            Ok(record)
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            self.disturb().await?;
            self.travel().await?;
            let is_swapped = self.swap(expected, text)?;
            self.travel().await?;
            Ok(is_swapped)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let at = |place| Self { place: Some(place), ..self.clone() };
        Some(CopyStore::new(at(0), COPY_LEN_MAX).with_parts(at))
    }
}
