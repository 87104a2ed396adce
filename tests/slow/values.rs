//! Every place that stores a user's value rejects it, or gives it back unchanged.

mod late_subscribers;
mod places;
mod worker_states;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::places::{Place, application};
use crate::SECOND;
use crate::backup_client::{Existing, Operator};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Skipped {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<u8>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Sum { cents: u128 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Line { x: u8 },
    Plane { x: u8, y: u8 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Flat {
    id: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, u8>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Awkward {
    Skipped(Skipped),
    Tagged(Tagged),
    Untagged(Untagged),
    Float(f64),
    OptionalFloat(Option<f64>),
    Nested(Option<Option<u8>>),
    Wide(u128, i128),
    Flat(Flat),
    Pairs(BTreeMap<(u8, u8), u8>),
    Set(HashSet<u8>),
}

/// The first values, whose own type can't read them back.
const MISREAD: usize = 3;

/// The values that follow, which JSON can't represent.
const NOT_JSON: usize = 5;

fn awkward() -> Vec<Awkward> {
    vec![
        Awkward::Skipped(Skipped { tags: Vec::new() }),
        Awkward::Tagged(Tagged::Sum { cents: u128::MAX }),
        Awkward::Untagged(Untagged::Plane { x: 1, y: 2 }),
        Awkward::Float(f64::INFINITY),
        Awkward::Float(f64::NAN),
        Awkward::OptionalFloat(Some(f64::INFINITY)),
        Awkward::Nested(Some(None)),
        Awkward::Pairs(BTreeMap::from([((1, 2), 3)])),
        Awkward::Skipped(Skipped { tags: vec![1] }),
        Awkward::Untagged(Untagged::Line { x: 1 }),
        Awkward::Nested(Some(Some(1))),
        Awkward::Wide(u128::MAX, i128::MIN),
        Awkward::Flat(Flat { id: 1, rest: BTreeMap::from([("a".into(), 2)]) }),
        Awkward::Set(HashSet::from([7])),
    ]
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Newer {
    Viewer,
    Editor,
    Admin,
    Price(f64),
    Count(u32),
}

fn newer() -> Vec<Newer> {
    vec![Newer::Viewer, Newer::Editor, Newer::Admin, Newer::Price(19.99), Newer::Count(7)]
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Older {
    Viewer,
    Admin,
    Price(u64),
    Count(u64),
}

application!(of_awkward, Awkward, super::awkward());
application!(of_newer, Newer, super::newer());
application!(of_older, Older, Vec::<Older>::new());

async fn restart_all(cluster: &TestCluster) {
    cluster.kill_all().await;
    for number in cluster.numbers() {
        cluster.restart(number).await;
    }
    sleep(20 * SECOND).await;
}

#[tokio::test]
async fn an_awkward_value_is_rejected_or_equal_after_a_restart_and_after_a_restore() {
    let cluster = TestCluster::new(3).seed(1).disks().start(of_awkward::setup).await;
    let node = cluster.node(0);
    let mut expected = Vec::new();
    for place in Place::ALL {
        for (index, value) in awkward().into_iter().enumerate() {
            let is_stored = of_awkward::write(&node, place, index).await.is_ok();
            let is_storable = index >= MISREAD + if place.is_json() { NOT_JSON } else { 0 };
            assert_eq!(is_stored, is_storable, "{value:?} in {place:?}");
            let stored = is_stored.then(|| format!("{value:?}"));
            if place.is_durable() {
                expected.push((place, index, stored));
            } else {
                assert_eq!(of_awkward::read(&node, place, index).await.unwrap(), stored, "{place:?}");
            }
        }
    }

    let backup = Operator::of(&cluster).back_up().await;
    restart_all(&cluster).await;
    assert_stored(&cluster, &expected).await;
    drop(cluster);

    let restored = TestCluster::new(3).seed(2).disks().start(of_awkward::setup).await;
    Operator::of(&restored).restore(&backup, Existing::Empty).await;
    assert_stored(&restored, &expected).await;
}

async fn assert_stored(cluster: &TestCluster, expected: &[(Place, usize, Option<String>)]) {
    cluster.advance(places::DELAY + Duration::from_secs(60)).await;
    for (place, index, stored) in expected {
        let found = of_awkward::read(&cluster.node(1), *place, *index).await;
        assert_eq!(found.unwrap(), *stored, "value {index} in {place:?}");
    }
}

#[tokio::test]
async fn another_type_reads_the_right_value_or_none_and_a_rollback_finds_the_original() {
    // A worker that can't be read takes its whole partition out of service.
    let (workers, others): (Vec<_>, Vec<_>) =
        Place::ALL.into_iter().filter(|place| place.is_durable()).partition(|place| place.is_worker());
    for places in [workers, others] {
        let cluster = TestCluster::new(3).seed(1).disks().start(of_newer::setup).await;
        let cases: Vec<_> =
            places.iter().flat_map(|place| (0..newer().len()).map(|index| (*place, index))).collect();
        for (place, index) in &cases {
            of_newer::write(&cluster.node(0), *place, *index).await.unwrap();
        }

        cluster.deploy(|node| of_older::setup(node).without_recorded_types());
        restart_all(&cluster).await;
        let mut read = 0;
        for (place, index) in &cases {
            if let Ok(Some(found)) = of_older::read(&cluster.node(1), *place, *index).await {
                assert_eq!(found, format!("{:?}", newer()[*index]), "{place:?}");
                read += 1;
            }
        }
        assert_eq!(read == 0, places[0].is_worker(), "{places:?}");

        cluster.deploy(of_newer::setup);
        restart_all(&cluster).await;
        cluster.advance(places::DELAY + Duration::from_secs(60)).await;
        for (place, index) in &cases {
            let found = of_newer::read(&cluster.node(2), *place, *index).await;
            assert_eq!(found.unwrap(), Some(format!("{:?}", newer()[*index])), "{place:?}");
        }
    }
}
