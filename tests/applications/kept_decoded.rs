//! Queries of a kind with `keep_decoded` share a copy of the committed state.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Deserializer;
use tokio::time::sleep;
use tumen::collections::List;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

thread_local! {
    static DECODED: Cell<u64> = const { Cell::new(0) };
    static ALIVE: Cell<i64> = const { Cell::new(0) };
}

/// Counts how often it is decoded, and how many decoded ones exist.
#[derive(Default, Serialize)]
struct Probe(#[serde(skip)] bool, u8);

impl<'de> Deserialize<'de> for Probe {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        let (number,) = Deserialize::deserialize(from)?;
        DECODED.set(DECODED.get() + 1);
        ALIVE.set(ALIVE.get() + 1);
        Ok(Self(true, number))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        ALIVE.set(ALIVE.get() - i64::from(self.0));
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Catalogue {
    probe: Probe,
    text: String,
    views: AtomicU64,
    history: List<usize>,
}

#[tumen::entity("catalogue", keep_decoded)]
impl Catalogue {
    fn fill(&mut self, len: usize) {
        self.text = "a".repeat(len);
    }

    async fn fill_and_fail(&mut self, len: usize) -> Result<()> {
        self.fill(len);
        sleep(SECOND).await;
        Err(Error::rejected("told to"))
    }

    fn note(&mut self, number: usize) -> Result<()> {
        self.history.push(&number)
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    fn size(&self) -> usize {
        self.text.len()
    }

    async fn noted(&self, at: usize) -> Result<Option<usize>> {
        self.history.get(at).await
    }

    fn view(&self) -> u64 {
        self.views.fetch_add(1, Ordering::Relaxed)
    }

    fn views(&self) -> u64 {
        self.views.load(Ordering::Relaxed)
    }

    fn view_and_panic(&self) {
        self.view();
        panic!("told to");
    }
}

/// It has not said that its queries change nothing.
#[derive(Default, Serialize, Deserialize)]
struct Page {
    number: u64,
    #[serde(skip)]
    views: AtomicU64,
}

#[tumen::entity("page")]
impl Page {
    fn turn(&mut self) {
        self.number += 1;
    }

    fn view(&self) -> u64 {
        self.views.fetch_add(1, Ordering::Relaxed)
    }
}

async fn start(nodes: usize) -> TestCluster {
    let setup =
        |node: tumen::Builder| node.memory_budget(16 << 20).register::<Catalogue>().register::<Page>();
    TestCluster::new(nodes).seed(1).start(setup).await
}

#[tokio::test]
async fn a_repeated_query_decodes_nothing_and_sees_only_what_is_committed() {
    let cluster = start(3).await;
    let primary = cluster.primary_of("one");
    let catalogue = cluster.node((primary + 1) % 3).entity::<Catalogue>("one");
    catalogue.fill(100_000).await.unwrap();

    let before = DECODED.get();
    for _ in 0..50 {
        assert_eq!(catalogue.size().await.unwrap(), 100_000);
    }
    assert_eq!(DECODED.get() - before, 1);

    let meanwhile = async {
        sleep(SECOND / 2).await;
        catalogue.size().await
    };
    let (failed, size) = tokio::join!(catalogue.fill_and_fail(5), meanwhile);
    assert_fails(failed, "told to");
    assert_eq!([size.unwrap(), catalogue.size().await.unwrap()], [100_000; 2]);

    catalogue.fill(7).await.unwrap();
    assert_eq!(catalogue.size().await.unwrap(), 7);
    cluster.crash(primary).await;
    assert_eq!(catalogue.size().await.unwrap(), 7);
    catalogue.erase().await.unwrap();
    assert_eq!(catalogue.size().await.unwrap(), 0);
}

#[tokio::test]
async fn queries_see_each_change_of_a_collection() {
    let cluster = start(1).await;
    let catalogue = cluster.node(0).entity::<Catalogue>("one");
    catalogue.fill(10).await.unwrap();
    for at in 0..3 {
        assert_eq!(catalogue.noted(at).await.unwrap(), None);
        catalogue.note(at).await.unwrap();
        assert_eq!(catalogue.noted(at).await.unwrap(), Some(at));
    }
}

#[tokio::test]
async fn copies_stay_within_their_part_of_the_budget() {
    let cluster = start(1).await;
    for number in 0..40 {
        let catalogue = cluster.node(0).entity::<Catalogue>(number.to_string());
        catalogue.fill(100_000).await.unwrap();
        assert_eq!(catalogue.size().await.unwrap(), 100_000);
    }
    // An eighth of 16 MiB holds ten copies with their records.
    assert!((1..=10).contains(&ALIVE.get()), "{} copies", ALIVE.get());
}

#[tokio::test]
async fn no_query_sees_the_change_of_another() {
    let cluster = start(1).await;
    let page = cluster.node(0).entity::<Page>("one");
    page.turn().await.unwrap();
    assert_eq!([page.view().await.unwrap(), page.view().await.unwrap()], [0, 0]);

    let catalogue = cluster.node(0).entity::<Catalogue>("one");
    catalogue.fill(10).await.unwrap();
    assert_fails(catalogue.view().await, "remove `keep_decoded` from catalogue");
    assert_eq!(catalogue.views().await.unwrap(), 0);
    assert_fails(catalogue.view_and_panic().await, "told to");
    assert_eq!(catalogue.views().await.unwrap(), 0);
}
