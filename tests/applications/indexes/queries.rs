//! Lookups that run a query of each entity.

use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::join;
use tumen::Builder;
use tumen::collections::List;
use tumen::index::{Cursor, REPLIES_LEN_MAX};
use tumen::prelude::*;
use tumen::testing::{Hook, Injection, TestCluster};

use crate::assert_fails;

#[tumen::typed_error]
enum DeskError {
    Secret,
}

#[derive(Default, Serialize, Deserialize)]
struct Ticket {
    rank: u32,
    notes: List<String>,
}

#[tumen::entity("ticket")]
impl Ticket {
    fn set(&mut self, rank: u32) -> Result<()> {
        self.rank = rank;
        self.notes.push(&format!("rank {rank}"))
    }

    fn close(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    async fn view(&self) -> Result<(u32, Option<String>)> {
        Ok((self.rank, self.notes.get(self.notes.len() - 1).await?))
    }

    fn text(&self, lens: Vec<usize>) -> String {
        "x".repeat(lens[self.rank as usize])
    }

    fn fussy(&self) -> Result<u32, DeskError> {
        assert_ne!(self.rank, 2, "it is broken");
        if self.rank == 1 { Err(DeskError::Secret) } else { Ok(self.rank) }
    }

    #[index]
    fn rank(&self) -> u32 {
        self.rank
    }
}

messages! {
    Unregistered -> u32;
}

impl EntityQuery<Unregistered> for Ticket {
    fn query(&self, _: Unregistered) -> Result<u32> {
        Ok(self.rank)
    }
}

/// The primary can't read it, as a primary before 0.1.8 can read no query of a lookup.
#[derive(Serialize, Deserialize)]
struct Unreadable(#[serde(deserialize_with = "refuse")] u32);

fn refuse<'de, D: serde::Deserializer<'de>>(_: D) -> Result<u32, D::Error> {
    Err(serde::de::Error::custom("it is unknown"))
}

impl Message for Unreadable {
    type Reply = u32;
}

impl EntityQuery<Unreadable> for Ticket {
    fn query(&self, Unreadable(number): Unreadable) -> Result<u32> {
        Ok(number)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Agent;

#[tumen::entity("agent")]
impl Agent {
    fn view(&self) -> u32 {
        0
    }
}

fn desk(node: Builder) -> Builder {
    node.partitions(6).entity::<Ticket>(|e| e.queries::<Unreadable>())
}

async fn start(tickets: u32) -> TestCluster {
    let cluster = TestCluster::new(3).seed(1).disks().start(desk).await;
    for rank in 0..tickets {
        cluster.node(0).entity::<Ticket>(rank.to_string()).set(rank).await.unwrap();
    }
    cluster
}

#[tokio::test]
async fn a_page_has_its_replies_after_two_round_trips_and_no_activation() {
    let cluster = start(60).await;
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.wait_for_indexes().await;
    let activations = cluster.inject(Injection::panic().kind("ticket").hook(Hook::Start));

    let lookup = cluster.node(1).find::<Ticket>().by_rank(5..).descending();
    // A node's first lookup also takes samples.
    lookup.clone().await.unwrap();
    let latency = Duration::from_millis(20);
    cluster.set_latency(latency);
    let begun = tokio::time::Instant::now();
    let first = lookup.clone().limit(50).query::<Ticket>().view().await.unwrap();
    assert!(begun.elapsed() < 5 * latency, "{:?}", begun.elapsed());

    let last = lookup.after(first.next.clone()).query::<Ticket>().view().await.unwrap();
    assert_eq!((first.found.len(), last.found.len(), &last.next), (50, 5, &None));
    for (found, rank) in first.into_iter().chain(last).zip((5..60).rev()) {
        assert_eq!((found.key, found.value), (rank.to_string(), rank));
        assert_eq!(found.reply.unwrap(), (rank, Some(format!("rank {rank}"))));
    }
    assert_eq!(activations.hits(), 0);
    cluster.node(0).entity::<Ticket>("5").set(0).await.unwrap_err();
    assert!(activations.hits() > 0, "a handler needs an activation");
}

#[tokio::test]
async fn each_reply_matches_its_row_while_entities_change_and_a_node_fails() {
    let cluster = start(30).await;
    cluster.set_latency(Duration::from_millis(3));
    let node = cluster.node(0);

    // The tickets with even ranks never change.
    let write = async {
        for turn in 0..150 {
            let ticket = node.entity::<Ticket>((2 * cluster.random(15) + 1).to_string());
            match cluster.random(3) {
                0 => ticket.close().await.unwrap(),
                _ => ticket.set(2 * cluster.random(15) as u32 + 1).await.unwrap(),
            }
            if turn == 100 {
                cluster.crash(2).await;
            }
        }
    };
    let read = async {
        let mut short_pages = 0;
        for _ in 0..30 {
            let mut steady = Vec::new();
            let mut cursor: Option<Cursor> = None;
            loop {
                let lookup = node.find::<Ticket>().by_rank(..).limit(10).after(cursor);
                let page = lookup.query::<Ticket>().view().await.unwrap();
                cursor = page.next.clone();
                short_pages += usize::from(cursor.is_some() && page.found.len() < 10);
                for found in page {
                    assert_eq!(found.reply.unwrap(), (found.value, Some(format!("rank {}", found.value))));
                    steady.extend((found.value % 2 == 0).then_some(found.value));
                }
                if cursor.is_none() {
                    break;
                }
            }
            assert_eq!(steady, Vec::from_iter((0..30).step_by(2)));
        }
        short_pages
    };

    let ((), short_pages) = join(write, read).await;
    assert!(short_pages > 0, "no entity changed between its row and its query");
}

#[tokio::test]
async fn long_replies_end_a_page_and_the_cursor_continues_after_it() {
    let cluster = start(7).await;
    let third = REPLIES_LEN_MAX / 3;
    let lens = vec![third, 1, third, third, REPLIES_LEN_MAX + 1, 17 << 20, 1];
    let lookup = cluster.node(0).find::<Ticket>().by_rank(..);

    let mut pages = Vec::new();
    let mut cursor: Option<Cursor> = None;
    for _ in 0..4 {
        let page = lookup.clone().after(cursor).query::<Ticket>().text(lens.clone()).await.unwrap();
        cursor = page.next.clone();
        pages.push(Vec::from_iter(page.into_iter().map(|it| it.reply.ok().map(|text| text.len()))));
    }
    // No message carries a reply of 17 MiB.
    let expected = [
        vec![Some(third), Some(1), Some(third)],
        vec![Some(third)],
        vec![Some(REPLIES_LEN_MAX + 1)],
        vec![None, Some(1)],
    ];
    assert_eq!((pages, cursor), (expected.into(), None));

    let stream = lookup.limit(5).query::<Ticket>().text(lens).stream();
    assert_eq!(stream.map_ok(|it| it.value).try_collect::<Vec<_>>().await.unwrap(), [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn a_query_that_fails_spoils_only_its_result_and_one_that_cannot_run_fails_the_page() {
    let cluster = start(4).await;
    let lookup = cluster.node(0).find::<Ticket>().by_rank(..);
    let page = lookup.clone().query::<Ticket>().fussy().await.unwrap();
    let replies = Vec::from_iter(page.into_iter().map(|it| it.reply));
    assert!(
        matches!(replies[..], [Ok(0), Err(DeskError::Secret), Err(DeskError::Tumen(_)), Ok(3)]),
        "{replies:?}"
    );
    assert!(format!("{replies:?}").contains("it is broken"), "{replies:?}");

    assert_fails(lookup.clone().query::<Agent>().view().await, "belongs to agent");
    assert_fails(lookup.clone().query_with::<Ticket, _>(Unregistered).await, "does not accept messages");
    assert_fails(lookup.query_with::<Ticket, _>(Unreadable(1)).await, "0.1.8 or later");
}
