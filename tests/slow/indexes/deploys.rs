//! Deploys that change what the values of an index mean, or how its function is written.

use std::cell::Cell;

use futures_util::future::{join, try_join_all};
use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;

use crate::{SECOND, assert_fails};

const TICKETS: u64 = 120;
/// One ticket in three is open.
const OPEN: u64 = TICKETS / 3;

/// Declares a release of the help desk. `$count` counts the open tickets of a tenant.
macro_rules! release {
    ($name:ident, [$($variant:ident),*], |$tickets:ident| $count:expr, $($items:tt)*) => {
        #[allow(dead_code, reason = "no test needs all parts of a release")]
        mod $name {
            use super::*;

            #[derive(Clone, Copy, Serialize, Deserialize)]
            pub(super) enum Status { $($variant),* }

            #[derive(Serialize, Deserialize)]
            pub(super) struct Ticket { tenant: String, status: Status, due: u64 }

            impl Default for Ticket {
                fn default() -> Self {
                    Self { tenant: "acme".into(), status: Status::Open, due: 0 }
                }
            }

            #[tumen::entity("ticket")]
            impl Ticket {
                pub(super) fn put(&mut self, status: Status, due: u64) {
                    self.status = status;
                    self.due = due;
                }

                $($items)*
            }

            pub(super) const OPEN: u8 = Status::Open as u8;

            pub(super) fn setup(node: Builder) -> Builder {
                node.partitions(4).register::<Ticket>()
            }

            pub(super) async fn count(node: &Node) -> Result<u64> {
                let $tickets = node.find::<Ticket>();
                $count
            }
        }
    };
}

release! {
    first, [Open, Pending, Closed], |all| all.by_status(("acme", OPEN, ..1000_u64)).count().await,
    #[index] fn status(&self) -> (&str, u8, u64) { (&self.tenant, self.status as u8, self.due) }
}
release! {
    reordered, [Closed, Open, Pending], |all| all.by_status(("acme", OPEN, ..1000_u64)).count().await,
    #[index] fn status(&self) -> (&str, u8, u64) { (&self.tenant, self.status as u8, self.due) }
}
release! {
    migrated, [Open, Pending, Closed], |all| all.by_status(("acme", OPEN, ..1_000_000_u64)).count().await,
    #[index] fn status(&self) -> (&str, u8, u64) { (&self.tenant, self.status as u8, self.due) }

    const STATE_VERSION: u32 = 1;

    fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
        let previous: Self = state.read()?;
        Ok(Self { due: 1000 * previous.due, ..previous })
    }
}
release! {
    edited, [Open, Pending, Closed], |all| all.by_state(("acme", OPEN, ..1000_u64)).count().await,
    #[index(was(fn status(&self) -> (&str, u8, u64) { (&self.tenant, self.status as u8, self.due) }))]
    fn state(&self) -> (String, u8, u64) { (self.tenant.clone(), self.status as u8, self.due) }
}

// The guide's two deploys.
release! {
    both, [Open, Pending, Closed],
    |all| match all.by_open(..1000_u64).count().await {
        Err(Error::IndexNotReady(_)) => all.by_status(("acme", OPEN, ..1000_u64)).count().await,
        count => count,
    },
    #[index] fn status(&self) -> (&str, u8, u64) { (&self.tenant, self.status as u8, self.due) }
    #[index] fn open(&self) -> Option<u64> { matches!(self.status, Status::Open).then_some(self.due) }
}
release! {
    second, [Open, Pending, Closed], |all| all.by_open(..1000_u64).count().await,
    #[index] fn open(&self) -> Option<u64> { matches!(self.status, Status::Open).then_some(self.due) }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    First,
    Reordered,
    Migrated,
    Edited,
    Both,
    Second,
}

/// Three nodes, each of which is asked as its own release would ask.
struct Desk {
    cluster: TestCluster,
    /// `None` while the node restarts.
    releases: [Cell<Option<Release>>; 3],
}

impl Desk {
    async fn start(seed: u64) -> Self {
        let cluster = TestCluster::new(3).seed(seed).start(first::setup).await;
        let desk = Self { cluster, releases: [const { Cell::new(Some(Release::First)) }; 3] };
        try_join_all((0..TICKETS).map(|number| put(desk.cluster.node(0), number, number))).await.unwrap();
        desk
    }

    async fn restart(&self, number: usize, release: Release) {
        self.cluster.deploy(match release {
            Release::First => first::setup,
            Release::Reordered => reordered::setup,
            Release::Migrated => migrated::setup,
            Release::Edited => edited::setup,
            Release::Both => both::setup,
            Release::Second => second::setup,
        });
        self.releases[number].set(None);
        self.cluster.restart(number).await;
        self.cluster.node(number).ready().await.unwrap();
        self.releases[number].set(Some(release));
        self.cluster.settle().await;
    }

    async fn deploy(&self, release: Release) {
        for number in 0..3 {
            self.restart(number, release).await;
        }
    }

    /// Returns the rejections, and panics at a wrong count.
    async fn ask_all(&self) -> Vec<String> {
        let mut rejections = Vec::new();
        for (number, release) in self.releases.iter().enumerate() {
            let Some(asked) = release.get() else { continue };
            let node = self.cluster.node(number);
            let count = match asked {
                Release::First => first::count(&node).await,
                Release::Reordered => reordered::count(&node).await,
                Release::Migrated => migrated::count(&node).await,
                Release::Edited => edited::count(&node).await,
                Release::Both => both::count(&node).await,
                Release::Second => second::count(&node).await,
            };
            match count {
                Ok(count) => assert_eq!(count, OPEN, "node {number} of {:?}", self.releases),
                Err(err) if release.get().is_some() => rejections.push(format!("node {number}: {err}")),
                Err(_) => {}
            }
        }
        rejections
    }

    /// Returns the rejections of lookups during an event. `is_written`: tickets change their values, but not the count.
    async fn beside_lookups(&self, is_written: bool, event: impl Future) -> Vec<String> {
        let has_ended = Cell::new(false);
        let asking = async {
            let mut rejections = Vec::new();
            while !has_ended.get() {
                rejections.extend(self.ask_all().await);
                if is_written {
                    let number = self.cluster.random(TICKETS as usize) as u64;
                    drop(put(self.cluster.any_node(), number, self.cluster.random(1000) as u64).await);
                }
                sleep(SECOND / 8).await;
            }
            rejections
        };
        let happening = async {
            event.await;
            has_ended.set(true);
        };
        join(asking, happening).await.0
    }

    fn is_reported(&self) -> bool {
        self.cluster.node(1).health().reasons.iter().any(|reason| reason.code() == "indexes_not_ready")
    }
}

async fn put(node: Node, number: u64, due: u64) -> Result<()> {
    use first::Status::{Closed, Open, Pending};
    let status = if number.is_multiple_of(3) {
        Open
    } else if number % 12 == 1 {
        Pending
    } else {
        Closed
    };
    node.entity::<first::Ticket>(number.to_string()).put(status, due).await
}

#[tokio::test]
async fn nodes_with_different_versions_of_the_states_reject_each_other() {
    let desk = Desk::start(1).await;
    desk.beside_lookups(false, desk.restart(0, Release::Migrated)).await;
    sleep(2 * SECOND).await;
    let rejections = desk.ask_all().await;
    assert!(
        rejections.len() == 3 && rejections.iter().all(|it| it.contains("Change an index")),
        "{rejections:?}"
    );
    assert!(desk.is_reported());

    desk.beside_lookups(false, desk.deploy(Release::Migrated)).await;
    desk.cluster.wait_for_indexes().await;
    assert_eq!(desk.ask_all().await, [""; 0]);
}

#[tokio::test]
async fn reordered_variants_give_no_wrong_count_in_a_canary_its_rollback_or_a_deploy() {
    let desk = Desk::start(2).await;
    desk.beside_lookups(true, desk.restart(0, Release::Reordered)).await;
    desk.beside_lookups(true, sleep(2 * SECOND)).await;
    // All partitions have built the index, each for its own program.
    let rejections = desk.ask_all().await;
    assert!(
        rejections.len() == 3 && rejections.iter().all(|it| it.contains("other values")),
        "{rejections:?}"
    );
    assert!(desk.is_reported());

    desk.beside_lookups(true, desk.restart(0, Release::First)).await;
    desk.cluster.wait_for_indexes().await;
    assert_eq!(desk.ask_all().await, [""; 0]);

    desk.beside_lookups(true, desk.deploy(Release::Reordered)).await;
    desk.cluster.assert_indexes().await;
    assert_eq!(desk.ask_all().await, [""; 0]);
}

#[tokio::test]
async fn a_sample_on_slow_links_outlasts_the_request_that_began_it() {
    let desk = Desk::start(7).await;
    desk.cluster.set_latency(SECOND / 16);
    desk.cluster.wait_for_indexes().await;
    assert_eq!(first::count(&desk.cluster.node(0)).await.unwrap(), OPEN);
}

#[tokio::test]
async fn a_caller_that_leads_nothing_notices_its_other_meaning() {
    let desk = Desk::start(3).await;
    desk.cluster.deploy(|node| reordered::setup(node).caller(true));
    let caller = desk.cluster.node(desk.cluster.add_node().await);
    desk.cluster.settle().await;

    assert_fails(reordered::count(&caller).await, "other values");
    assert_eq!(desk.ask_all().await, [""; 0]);
}

#[tokio::test]
async fn a_rare_value_in_one_partition_makes_the_node_rebuild_all_before_its_first_response() {
    thread_local!(static RARE: Cell<u8> = const { Cell::new(1) });
    #[derive(Default, Serialize, Deserialize)]
    struct Case(u8, u64);

    #[tumen::entity("case")]
    impl Case {
        fn put(&mut self, level: u8, due: u64) {
            *self = Self(level, due);
        }

        /// At first the level 2 has no row, so a sample hardly shows that it gets one.
        #[index]
        fn level(&self) -> Option<(u8, u64)> {
            match (self.0, RARE.get()) {
                (1, rare) => Some((rare, self.1)),
                (2, 1) => None,
                (level, _) => Some((level, self.1)),
            }
        }
    }

    let cluster =
        TestCluster::new(1).seed(4).disks().start(|node| node.partitions(2).register::<Case>()).await;
    let node = cluster.node(0);
    let keys = || (0..800_u64).map(|due| (due, due.to_string()));
    let put = async |(due, key): (u64, String)| node.entity::<Case>(key).put(9 * (due % 2) as u8, due).await;
    try_join_all(keys().map(put)).await.unwrap();
    // Both lie in the middle of the keys, and in different partitions.
    let partition_of = |key: &str| node.partition_for_key(key).unwrap().name;
    let (_, other) = keys().skip(500).find(|(_, key)| partition_of(key) != partition_of("499")).unwrap();
    node.entity::<Case>("499").put(1, 0).await.unwrap();
    node.entity::<Case>(other).put(2, 0).await.unwrap();

    cluster.stop(0).await;
    RARE.set(2);
    cluster.restart(0).await;
    let node = cluster.node(0);
    for tries in 0.. {
        match node.find::<Case>().by_level((2_u8, ..)).count().await {
            Ok(count) => return assert_eq!(count, 2),
            Err(err) => assert!(tries < 1000, "{err}"),
        }
        sleep(SECOND / 100).await;
    }
}

#[tokio::test]
async fn a_new_index_beside_the_old_one_rejects_no_lookup_through_canaries_and_rollbacks() {
    let desk = Desk::start(5).await;
    let deploying = async {
        desk.restart(0, Release::Both).await;
        sleep(SECOND).await;
        desk.restart(0, Release::First).await;
        desk.deploy(Release::Both).await;
        desk.cluster.wait_for_indexes().await;

        desk.restart(0, Release::Second).await;
        sleep(SECOND).await;
        desk.restart(0, Release::Both).await;
        desk.deploy(Release::Second).await;
    };
    assert_eq!(desk.beside_lookups(true, deploying).await, [""; 0]);
    desk.cluster.assert_indexes().await;
}

#[tokio::test]
async fn a_declared_edit_rejects_no_lookup() {
    let desk = Desk::start(6).await;
    let deploying = async {
        desk.restart(0, Release::Edited).await;
        sleep(2 * SECOND).await;
        assert!(!desk.is_reported());
        desk.restart(0, Release::First).await;
        desk.deploy(Release::Edited).await;
    };
    assert_eq!(desk.beside_lookups(true, deploying).await, [""; 0]);
}

/// An index whose helper gives only one of many entities another value, so that a sample doesn't show it.
mod helpers {
    use super::*;

    thread_local!(static IS_EDITED: Cell<bool> = const { Cell::new(false) });

    #[derive(Default, Serialize, Deserialize)]
    struct Parcel(u64);

    fn is_heavy(grams: u64) -> bool {
        IS_EDITED.get() && grams == 777
    }

    #[tumen::entity("parcel")]
    impl Parcel {
        fn weigh(&mut self, grams: u64) {
            self.0 = grams;
        }

        #[index]
        fn heavy(&self) -> Option<u64> {
            is_heavy(self.0).then_some(self.0)
        }

        #[index]
        fn grams(&self) -> u64 {
            self.0
        }
    }

    fn program(node: Builder) -> Builder {
        node.partitions(2).register::<Parcel>()
    }

    async fn start(program: fn(Builder) -> Builder) -> TestCluster {
        let cluster = TestCluster::new(1).seed(1).disks().start(program).await;
        let node = cluster.node(0);
        let weigh = async |grams: u64| node.entity::<Parcel>(grams.to_string()).weigh(grams).await;
        for first in (0..4000).step_by(500) {
            try_join_all((first..first + 500).map(weigh)).await.unwrap();
        }
        cluster
    }

    #[tokio::test]
    async fn the_first_lookup_after_a_changed_helper_is_right() {
        let cluster = start(program).await;
        cluster.stop(0).await;
        IS_EDITED.set(true);
        cluster.deploy(program);
        cluster.restart(0).await;

        for tries in 0.. {
            match cluster.node(0).find::<Parcel>().by_heavy(..).await {
                Ok(page) => {
                    return assert_eq!((Vec::from_iter(page.keys()), page.is_checked), (vec!["777"], true));
                }
                Err(err) => assert!(tries < 1000, "{err}"),
            }
            sleep(SECOND / 100).await;
        }
    }

    #[tokio::test]
    async fn only_a_new_build_marks_lookups_that_cannot_wait_for_its_check() {
        for is_new_build in [false, true] {
            let cluster = start(|node| program(node).call_deadline(SECOND)).await;
            if is_new_build {
                cluster.deploy(|node| program(node).call_deadline(SECOND));
            }
            cluster.restart(0).await;

            let hasty = cluster.node(0);
            let mut marks = Vec::new();
            while marks.last() != Some(&true) {
                marks.extend(hasty.find::<Parcel>().by_heavy(..).await.map(|page| page.is_checked));
                if let Ok(page) = hasty.find::<Parcel>().by_grams(7_u64).await {
                    assert!(page.is_checked, "a plain field needs no check");
                }
                sleep(SECOND / 1000).await;
            }
            assert_eq!(marks.contains(&false), is_new_build);
        }
    }
}
