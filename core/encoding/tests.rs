use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;

/// One value of each shape in serde's data model, nested in each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Signed(i8, i16, i32, i64, i128),
    Unsigned(u8, u16, u32, u64, u128),
    /// Floats are compared by their bits, because a NaN does not equal itself.
    Floats(Bits32, Bits64),
    Flag(bool),
    Letter(char),
    Text(String),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    Numbers(Vec<u8>),
    Nothing(()),
    Options(Option<Option<u8>>, Option<()>, Option<Option<Option<()>>>, Option<UnitStruct>),
    Boxed(Box<Self>),
    Maybe(Option<Box<Self>>),
    Many(Vec<Self>),
    ByPair(BTreeMap<(i32, Pair), Self>),
    Fields {
        first: Box<Self>,
        second: Newtype,
        rest: BTreeSet<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct UnitStruct;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<Vec<u32>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Pair {
    key: String,
    number: u64,
}

macro_rules! by_bits {
    ($name:ident $float:ty, $bits:ty) => {
        #[derive(Clone, Copy, Debug, PartialEq)]
        struct $name($bits);

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                <$float>::from_bits(self.0).serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                <$float>::deserialize(from).map(|float| Self(float.to_bits()))
            }
        }
    };
}

by_bits!(Bits32 f32, u32);
by_bits!(Bits64 f64, u64);

fn shapes() -> impl Strategy<Value = Shape> {
    let text = || "[a-zß-ü漢]{0,40}";
    let leaf = prop_oneof![
        Just(Shape::Unit),
        any::<(i8, i16, i32, i64, i128)>().prop_map(|(a, b, c, d, e)| Shape::Signed(a, b, c, d, e)),
        any::<(u8, u16, u32, u64, u128)>().prop_map(|(a, b, c, d, e)| Shape::Unsigned(a, b, c, d, e)),
        (0..200_u8).prop_map(|n| Shape::Unsigned(n, n.into(), n.into(), n.into(), n.into())),
        any::<(u32, u64)>().prop_map(|(a, b)| Shape::Floats(Bits32(a), Bits64(b))),
        any::<bool>().prop_map(Shape::Flag),
        any::<char>().prop_map(Shape::Letter),
        text().prop_map(Shape::Text),
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(Shape::Bytes),
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(Shape::Numbers),
        Just(Shape::Nothing(())),
        any::<(Option<Option<u8>>, Option<()>, Option<Option<Option<()>>>, bool)>()
            .prop_map(|(a, b, c, d)| Shape::Options(a, b, c, d.then_some(UnitStruct))),
    ];
    leaf.prop_recursive(5, 40, 5, move |inner| {
        let pair = (text(), any::<u64>()).prop_map(|(key, number)| Pair { key, number });
        let newtype = proptest::option::of(proptest::collection::vec(any::<u32>(), 0..20)).prop_map(Newtype);
        prop_oneof![
            inner.clone().prop_map(|shape| Shape::Boxed(Box::new(shape))),
            proptest::option::of(inner.clone()).prop_map(|shape| Shape::Maybe(shape.map(Box::new))),
            proptest::collection::vec(inner.clone(), 0..20).prop_map(Shape::Many),
            proptest::collection::btree_map((any::<i32>(), pair), inner.clone(), 0..4)
                .prop_map(Shape::ByPair),
            (inner, newtype, proptest::collection::btree_set(text(), 0..4))
                .prop_map(|(first, second, rest)| { Shape::Fields { first: Box::new(first), second, rest } }),
        ]
    })
}

fn bincode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serialize(value).unwrap()
}

proptest! {
    #[test]
    fn each_value_reads_back_from_both_encodings_and_no_part_of_it_does(shape in shapes(), cut: prop::sample::Index) {
        let named = encode(&shape).unwrap();
        let read = decode_reporting_skipped::<Shape>(&named).unwrap();
        prop_assert_eq!(&read.value, &shape);
        prop_assert!(!read.has_skipped_fields);
        prop_assert!(decode::<Shape>(&named[..cut.index(named.len())]).is_err());
        prop_assert!(decode::<Shape>(&[&named[..], &[0]].concat()).is_err());
        serde::de::IgnoredAny::deserialize_from(&named);
        prop_assert_eq!(&read::parse(&named).unwrap().encode(), &named);
        let mut appended = vec![7; 3];
        encode_into(&shape, &mut appended).unwrap();
        prop_assert_eq!(appended, [&[7; 3][..], &named].concat());

        let positional = bincode(&shape);
        prop_assert_eq!(&decode_positional::<Shape>(&positional).unwrap(), &shape);
        prop_assert!(decode_positional::<Shape>(&[&positional[..], &[0]].concat()).is_err());
    }

    #[test]
    fn any_change_of_a_byte_is_read_or_rejected(shape in shapes(), at: prop::sample::Index, byte: u8) {
        for mut bytes in [encode(&shape).unwrap(), bincode(&shape)] {
            let at = at.index(bytes.len());
            bytes[at] = byte;
            drop(decode::<Shape>(&bytes));
            drop(decode::<serde_json::Value>(&bytes));
            drop(keep_unknown(&bytes, encode(&shape).unwrap(), rewrite::<Shape>));
            drop(decode_positional::<Shape>(&bytes));
        }
    }
}

trait DeserializeFrom {
    fn deserialize_from(bytes: &[u8]);
}

impl DeserializeFrom for serde::de::IgnoredAny {
    fn deserialize_from(bytes: &[u8]) {
        assert!(decode_reporting_skipped::<Self>(bytes).unwrap().has_skipped_fields);
    }
}

#[test]
fn bytes_by_chance_never_panic_and_reserve_little() {
    let mut rng = SmallRng::seed_from_u64(7);
    for _ in 0..100_000 {
        let bytes: Vec<u8> = (0..rng.random_range(0..60)).map(|_| rng.random()).collect();
        drop(decode::<Shape>(&bytes));
        drop(decode::<Vec<Pair>>(&bytes));
        drop(decode_positional::<Shape>(&bytes));
        drop(decode_positional::<Vec<()>>(&bytes));
    }
    for tag in [tag::LONG_TEXT, tag::BYTES, tag::BYTE_SEQ, tag::LONG_SEQ, tag::MAP, tag::LONG_STRUCT] {
        let lies = [&[tag][..], &[0xff; 8], &[0x7f]].concat();
        assert!(decode::<Vec<u64>>(&lies).is_err() && decode::<serde_json::Value>(&lies).is_err());
    }
}

/// Decodes a value as another version of the application would.
fn decode_as<T: Serialize, U: DeserializeOwned>(value: &T) -> DecodedValue<U> {
    decode_reporting_skipped(&encode(value).unwrap()).unwrap()
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct CartV1 {
    item: String,
    count: u32,
    color: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct CartV2 {
    #[serde(default = "normal")]
    urgency: u8,
    #[serde(alias = "item")]
    product: String,
    count: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

fn normal() -> u8 {
    3
}

#[test]
fn fields_are_added_removed_renamed_and_widened() {
    let old = CartV1 { item: "tea".into(), count: 2, color: Some("green".into()) };
    let new = CartV2 { urgency: 3, product: "tea".into(), count: Some(2), notes: vec![] };
    let read = decode_as::<_, CartV2>(&old);
    assert_eq!((read.value, read.has_skipped_fields), (new, true));

    let new = CartV2 { urgency: 9, product: "tea".into(), count: Some(2), notes: vec!["soon".into()] };
    let Err(err) = decode::<CartV1>(&encode(&new).unwrap()) else { panic!("there is no item") };
    assert_eq!(err.to_string(), "missing field `item`");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum EventV1 {
    Added {
        item: String,
    },
    Cleared,
    #[serde(other)]
    Unknown,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum EventV2 {
    Renamed(String, String),
    Cleared {
        #[serde(default)]
        by: Option<String>,
    },
    Added {
        item: String,
        count: u32,
    },
}

#[test]
fn variants_are_known_by_their_names() {
    let added = EventV2::Added { item: "tea".into(), count: 2 };
    assert_eq!(decode_as::<_, EventV1>(&added).value, EventV1::Added { item: "tea".into() });
    assert_eq!(decode_as::<_, EventV1>(&EventV2::Renamed("a".into(), "b".into())).value, EventV1::Unknown);
    assert_eq!(decode_as::<_, EventV2>(&EventV1::Cleared).value, EventV2::Cleared { by: None });
    let reason = decode::<EventV2>(&encode(&EventV1::Unknown).unwrap()).unwrap_err().to_string();
    assert!(reason.contains("unknown variant `Unknown`"), "{reason}");
}

#[test]
fn serdes_own_attributes_work() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind", rename_all = "snake_case")]
    enum Tagged {
        Moved { to: IpAddr, speed: f32 },
        Held(Inner),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u32),
        Texts(Vec<String>),
        Raw { bytes: Vec<u8> },
        Event(EventV1),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner {
        depth: i64,
        gap: Option<Option<()>>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Outer {
        id: u16,
        #[serde(flatten)]
        inner: Inner,
        tagged: Vec<Tagged>,
        untagged: Vec<Untagged>,
        #[serde(flatten)]
        rest: BTreeMap<String, serde_json::Value>,
    }
    let outer = Outer {
        id: 7,
        inner: Inner { depth: -5, gap: Some(None) },
        tagged: vec![
            Tagged::Moved { to: "10.0.0.1".parse().unwrap(), speed: 0.1 },
            Tagged::Held(Inner { depth: i64::MIN, gap: Some(Some(())) }),
        ],
        untagged: vec![
            Untagged::Number(7),
            Untagged::Texts(vec!["a".into()]),
            Untagged::Raw { bytes: (0..=255).collect() },
            Untagged::Event(EventV1::Added { item: "tea".into() }),
            Untagged::Event(EventV1::Cleared),
        ],
        rest: BTreeMap::from([("more".into(), serde_json::json!({"a": [1, -1, null, "x", 0.5]}))]),
    };
    let read = decode_as::<_, Outer>(&outer);
    assert_eq!((read.value, read.has_skipped_fields, read.has_unchecked_fields), (outer, false, true));
}

#[test]
fn names_are_written_once_and_bytes_take_a_byte() {
    let pair = |at: u64| Pair { key: format!("key-{at}"), number: at };
    let pairs: Vec<Pair> = (0..100).map(pair).collect();
    let named = encode(&pairs).unwrap().len();
    let positional = bincode(&pairs).len();
    assert!(named < positional, "{named} bytes with names, {positional} without");
    let bytes: Vec<u8> = (0..=255).cycle().take(10_000).collect();
    assert_eq!(encode(&bytes).unwrap().len(), bytes.len() + 3);
    assert_eq!(encode(&[1_u8; 16]).unwrap(), [&[tag::LONG_SEQ, 16][..], &[1; 16]].concat());
    assert_eq!(decode::<serde_bytes::ByteBuf>(&encode(&bytes).unwrap()).unwrap(), bytes);
    assert_eq!(decode::<Vec<u8>>(&encode(serde_bytes::Bytes::new(&bytes)).unwrap()).unwrap(), bytes);
}

#[test]
fn bytes_are_written_as_other_small_numbers_and_each_type_reads_them() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u64);

    for len in [0, 15, 16, 127, 128, 1000] {
        for highest in [127, 128, 255] {
            let bytes: Vec<u8> = (0..=highest).rev().cycle().take(len).collect();
            let ids: Vec<Id> = bytes.iter().map(|byte| Id((*byte).into())).collect();
            let options: Vec<Option<i32>> = bytes.iter().map(|byte| Some((*byte).into())).collect();

            // The number behind them shows that the reader continues at the right place.
            let written = encode(&(&bytes, 7)).unwrap();
            assert_eq!(encode(&(&ids, 7)).unwrap(), written);
            assert_eq!(encode(&(&options, 7)).unwrap(), written);
            assert_eq!(decode::<(Vec<u8>, u8)>(&written).unwrap(), (bytes, 7));
            assert_eq!(decode::<(Vec<Id>, u8)>(&written).unwrap(), (ids, 7));
            assert_eq!(decode::<(Vec<Option<i32>>, u8)>(&written).unwrap(), (options, 7));
        }
    }

    let written = encode(&[[1_u8; 20], [200; 20]].concat()).unwrap();
    assert!(decode::<Vec<i8>>(&written).unwrap_err().to_string().starts_with("element [20]: "));
    assert_eq!(decode::<[u8; 32]>(&written).unwrap_err().to_string(), "it has more than 32 elements");
}

#[test]
fn no_byte_of_a_long_sequence_passes_the_reader_of_numbers() {
    /// Visits a sequence, and then each element, for which it returns 1 if the reader of numbers has brought it.
    struct Counting;

    impl<'de> serde::de::DeserializeSeed<'de> for Counting {
        type Value = u8;

        fn deserialize<D: serde::Deserializer<'de>>(self, from: D) -> Result<u8, D::Error> {
            from.deserialize_any(self)
        }
    }

    impl<'de> serde::de::Visitor<'de> for Counting {
        type Value = u8;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut elements: A) -> Result<u8, A::Error> {
            let mut count = 0;
            while let Some(passed) = elements.next_element_seed(Self)? {
                count += passed;
            }
            Ok(count)
        }

        fn visit_u8<E>(self, _: u8) -> Result<u8, E> {
            Ok(0)
        }

        fn visit_u64<E>(self, _: u64) -> Result<u8, E> {
            Ok(1)
        }
    }

    struct Passed(u8);

    impl<'de> Deserialize<'de> for Passed {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            from.deserialize_seq(Counting).map(Self)
        }
    }

    let passed = |bytes: &[u8]| decode::<Passed>(&encode(bytes).unwrap()).unwrap().0;
    assert_eq!([passed(&[1; 15]), passed(&[1; 200]), passed(&[255; 200])], [15, 0, 0]);
}

#[test]
fn an_error_names_the_field() {
    #[derive(Serialize)]
    struct Shop<T> {
        carts: Vec<Pairs<T>>,
    }
    #[derive(Serialize)]
    struct Pairs<T> {
        number: T,
    }
    #[derive(Debug, Deserialize)]
    #[allow(dead_code, reason = "only read")]
    struct Known {
        carts: Vec<KnownPairs>,
    }
    #[derive(Debug, Deserialize)]
    #[allow(dead_code, reason = "only read")]
    struct KnownPairs {
        number: u8,
    }
    let shop = |number: &'static str| Shop { carts: vec![Pairs { number }] };
    let reason = decode::<Known>(&encode(&shop("secret")).unwrap()).unwrap_err().to_string();
    assert_eq!(reason, "field carts[0].number: invalid type: string, expected u8");
    let reason =
        decode_positional::<Known>(&bincode(&Shop { carts: vec![Pairs { number: () }] })).unwrap_err();
    assert!(reason.to_string().starts_with("field carts[0]: invalid length 0"), "{reason}");
}

#[test]
fn fields_at_the_end_that_0_1_0_did_not_write_have_their_defaults() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Grown {
        item: String,
        count: u32,
        color: Option<String>,
        nothing: (),
        #[serde(default)]
        notes: Vec<String>,
        #[serde(default = "normal")]
        urgency: u8,
    }
    let old = CartV1 { item: "tea".into(), count: 2, color: None };
    let new = Grown { item: "tea".into(), count: 2, color: None, nothing: (), notes: vec![], urgency: 3 };
    assert_eq!(decode_positional::<Grown>(&bincode(&old)).unwrap(), new);
    assert_eq!(decode_positional::<(u8, Grown)>(&bincode(&(1_u8, &old))).unwrap(), (1, new));
    let reason = decode_positional::<(Grown, u8)>(&bincode(&(&old, 1_u8)));
    assert!(reason.is_err(), "in the midst of a value nothing can be added");
    let reason = decode_positional::<CartV1>(&bincode(&("tea", 2_u32))).unwrap_err().to_string();
    assert!(reason.contains("invalid length 2"), "{reason}");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Chain {
    number: u32,
    next: Option<Box<Chain>>,
}

fn chain(len: u32) -> Chain {
    let first = Chain { number: 0, next: None };
    (1..len).fold(first, |next, number| Chain { number, next: Some(Box::new(next)) })
}

#[test]
fn what_is_nested_too_deeply_is_rejected_within_a_threads_stack() {
    let deepest = chain(u32::from(DEPTH_MAX) / 2);
    assert_eq!(decode::<Chain>(&encode(&deepest).unwrap()).unwrap(), deepest);
    assert_eq!(decode_positional::<Chain>(&bincode(&deepest)).unwrap(), deepest);
    assert!(encode(&chain(5_000)).unwrap_err().to_string().contains("levels deep"));
    assert!(decode_positional::<Chain>(&bincode(&chain(5_000))).is_err());
    for nested in [tag::SEQ + 1, tag::SOME, tag::OPEN_SEQ] {
        let bytes = vec![nested; 100_000];
        assert!(decode::<serde_json::Value>(&bytes).is_err());
        assert!(decode::<serde::de::IgnoredAny>(&bytes).is_err());
    }
}

/// One level of each kind of nesting.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Level {
    End,
    Bytes(Vec<u8>),
    Newtype(Box<Self>),
    Tuple(u8, Box<Self>),
    Fields { inner: Box<Self> },
    Maybe(Option<Box<Self>>),
    List(Vec<Self>),
    Map(BTreeMap<u8, Self>),
    Struct(Box<Wrapper>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Wrapper {
    inner: Level,
}

#[test]
fn each_reader_accepts_what_the_writer_writes_at_any_depth() {
    let mut written = 0;
    let mut rejected = 0;
    for seed in 0..400 {
        let mut rng = SmallRng::seed_from_u64(seed);
        // Few kinds in one value, so that each of them also reaches the limit alone.
        let kinds: Vec<u8> = (0..rng.random_range(1..4)).map(|_| rng.random_range(0..7)).collect();
        let limit = usize::from(DEPTH_MAX) / rng.random_range(1..=2);
        let depth =
            if seed % 2 == 0 { rng.random_range(limit - 2..limit + 2) } else { rng.random_range(0..limit) };
        let end = if rng.random() { Level::End } else { Level::Bytes((0..=255).collect()) };
        let value = (0..depth).fold(end, |inner, _| match kinds[rng.random_range(0..kinds.len())] {
            0 => Level::Newtype(inner.into()),
            1 => Level::Tuple(0, inner.into()),
            2 => Level::Fields { inner: inner.into() },
            3 => Level::Maybe(Some(inner.into())),
            4 => Level::List(vec![inner]),
            5 => Level::Map([(0, inner)].into()),
            _ => Level::Struct(Wrapper { inner }.into()),
        });
        let Ok(bytes) = encode(&value) else {
            rejected += 1;
            continue;
        };
        written += 1;
        assert!(decode::<Level>(&bytes).is_ok_and(|read| read == value), "seed {seed}");
        assert!(decode::<serde::de::IgnoredAny>(&bytes).is_ok(), "seed {seed}: skipped");
        assert!(
            kinds.contains(&5) || decode::<serde_json::Value>(&bytes).is_ok(),
            "seed {seed}: without its type"
        );
        assert!(read::parse(&bytes).is_ok_and(|tree| tree.encode() == bytes), "seed {seed}: as a tree");
    }
    assert!(written > 200 && rejected > 50, "{written} written, {rejected} refused");
}
