#![allow(clippy::disallowed_types, reason = "users' messages have maps with a random order")]

use std::collections::{BTreeMap, HashMap, HashSet};

use super::*;
use crate::encoding::Encoding;

fn digest(message: &impl Serialize) -> Digest {
    Content::of(message).unwrap().digest("shop::Order", Encoding::Named)
}

fn is_same(one: &impl Serialize, other: &impl Serialize) -> bool {
    let one = digest(one);
    let other = digest(other);
    assert_eq!(one.matches(&other), other.matches(&one));
    one.matches(&other)
}

#[derive(Serialize, PartialEq, Eq, Hash)]
struct Line {
    sku: u8,
    count: u8,
}

#[derive(Serialize)]
enum Part {
    Sets(Option<HashSet<u8>>, Vec<HashSet<String>>),
    Lines { by_name: HashMap<String, HashSet<Line>> },
}

#[derive(Serialize)]
struct Flat {
    id: u8,
    #[serde(flatten)]
    more: HashMap<String, u8>,
}

fn nested(last: u8) -> impl Serialize {
    let lines = |of: u8| (0..6).map(|sku| Line { sku, count: if sku == 5 { last } else { of } }).collect();
    let sets = Part::Sets(Some((0..20).collect()), vec![(0..9).map(|n| format!("{n}")).collect()]);
    let by_name = (0..5).map(|n| (format!("{n}"), lines(n))).collect();
    (sets, Part::Lines { by_name }, Flat { id: 1, more: (0..8).map(|n| (format!("{n}"), n)).collect() })
}

#[test]
fn the_order_of_maps_and_sets_does_not_count_at_any_depth() {
    (0..50).for_each(|_| assert_eq!(digest(&nested(1)), digest(&nested(1))));
    assert!(!is_same(&nested(1), &nested(2)));
}

#[test]
fn other_values_and_other_orders_of_lists_count() {
    let line = |sku, count| Line { sku, count };
    assert!(!is_same(&vec![1, 2], &vec![2, 1]));
    assert!(!is_same(&vec![line(1, 2), line(3, 4)], &vec![line(3, 4), line(1, 2)]));
    assert!(!is_same(&HashSet::from([line(1, 2), line(3, 4)]), &HashSet::from([line(1, 4), line(3, 2)])));
    assert!(!is_same(&HashMap::from([("a", 1), ("b", 2)]), &HashMap::from([("a", 2), ("b", 1)])));
    assert!(!is_same(&HashMap::from([("a", 1)]), &HashMap::from([("a", 1), ("b", 0)])));
    assert!(!is_same(&vec![HashSet::from([1]), HashSet::new()], &vec![HashSet::new(), HashSet::from([1])]));
    assert!(!is_same(&Vec::<Line>::new(), &vec![line(0, 0)]));
    assert!(!is_same(&line(1, 2), &line(2, 1)));
    assert!(!is_same(&None::<Option<u8>>, &Some(None::<u8>)));
    assert!(!is_same(&Ok::<u8, u8>(1), &Err::<u8, u8>(1)));
    let flat = |name: &str| Flat { id: 1, more: [(name.to_owned(), 1)].into() };
    assert!(!is_same(&flat("a"), &flat("b")));
    let named = |name, encoding| Content::of(&1).unwrap().digest(name, encoding);
    assert_eq!(named("a::Add<a::b::Tea>", Encoding::Named), named("c::d::Add<Tea>", Encoding::Named));
    assert_ne!(named("a::Add<Tea>", Encoding::Named), named("a::Add<Rye>", Encoding::Named));
    assert_ne!(named("a::Add", Encoding::Named), named("a::Add", Encoding::Positional));
}

#[derive(Serialize)]
struct GiftLine {
    sku: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    wrapping: Option<&'static str>,
    count: Option<u8>,
}

#[test]
fn added_and_renamed_fields_do_not_count() {
    #[derive(Serialize)]
    struct Renamed {
        sku: u8,
        pieces: u8,
    }
    let old = BTreeMap::from([("a", vec![Line { sku: 1, count: 2 }])]);
    let new =
        |wrapping, count| BTreeMap::from([("a", vec![GiftLine { sku: 1, wrapping, count: Some(count) }])]);
    assert!(is_same(&old, &new(None, 2)) && is_same(&old, &new(Some("red"), 2)));
    assert!(!is_same(&old, &new(None, 3)));
    assert!(
        !is_same(&new(None, 2), &new(Some("red"), 2)),
        "one version knows the field, although it skips it"
    );
    assert!(is_same(&Line { sku: 1, count: 2 }, &Renamed { sku: 1, pieces: 2 }));
    assert!(!is_same(&Line { sku: 1, count: 2 }, &Renamed { sku: 1, pieces: 3 }));
}

#[test]
fn the_digest_of_a_deep_tree_is_bounded_and_reads_back() {
    #[derive(Serialize)]
    struct Chain {
        value: u8,
        next: Option<Box<Self>>,
    }
    let chain = |last| {
        (0..150)
            .fold(Chain { value: last, next: None }, |next, value| Chain { value, next: Some(next.into()) })
    };
    assert!(is_same(&chain(1), &chain(1)) && !is_same(&chain(1), &chain(2)));
    let mut bytes = Vec::new();
    digest(&chain(1)).encode(&mut bytes);
    assert!(bytes.len() <= 17 + 128 * 8, "{}", bytes.len());
    assert_eq!(Digest::decode(&mut &bytes[..]), Some(digest(&chain(1))));
    assert_eq!(Digest::decode(&mut &bytes[..bytes.len() - 1]), None);
}

#[test]
fn a_digest_stays_the_same_in_every_version() {
    let mut bytes = Vec::new();
    digest(&nested(1)).encode(&mut bytes);
    assert_eq!(crate::wire::stable_hash(&bytes), 12_752_065_935_736_459_614);
}

#[test]
fn the_bytes_of_an_earlier_attempt_are_found() {
    fn had(earlier: &impl Serialize, retry: &impl Serialize) -> bool {
        let earlier = encoding::encode(earlier).unwrap();
        Content::of(retry).unwrap().has_form(|bytes| bytes == earlier)
    }
    let map = || (0..4_u8).map(|n| (format!("{n}"), -i32::from(n))).collect::<HashMap<_, _>>();
    let rest = || {
        (HashSet::from([1, 200, 3]), (100..140).collect::<Vec<u8>>(), Some(()), 1.5_f32, Err::<u8, _>('x'))
    };
    for _ in 0..10 {
        let retry = (map(), rest(), GiftLine { sku: 1, wrapping: Some("red"), count: Some(2) });
        assert!(had(&(map(), rest(), Line { sku: 1, count: 2 }), &retry));
        assert!(!had(&(map(), rest(), Line { sku: 1, count: 3 }), &retry));
    }
    assert!(!had(&vec![1, 2], &vec![2, 1]));
    assert!(!had(&0, &nested(1)), "the search ends");
}
