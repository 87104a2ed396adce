#![allow(clippy::disallowed_types, reason = "users' states contain collections with a random order")]

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::*;
use crate::encoding::{decode_reporting_skipped, encode_with_types};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum OldStatus {
    Open,
    Paid,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Status {
    Open,
    Paid,
    Disputed,
    Refunded { cents: u64 },
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct OldItem {
    name: String,
    count: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Item {
    name: String,
    count: u32,
    #[serde(default)]
    note: String,
}

fn item(name: &str, count: u32, note: &str) -> Item {
    Item { name: name.into(), count, note: note.into() }
}

const fn refunded(cents: u64) -> Status {
    Status::Refunded { cents }
}

/// The version with the type `Old` changes a value of `New`.
fn changed_by<Old, New>(stored: &New, change: impl FnOnce(&mut Old)) -> Result<New, Error>
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    let stored = encode(stored)?;
    let mut old = decode(&stored)?;
    change(&mut old);
    decode(&keep_unknown(&stored, encode(&old)?, rewrite::<Old>)?)
}

#[test]
fn unknown_variants_survive_at_any_depth() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Locations<T: Ord + std::hash::Hash> {
        counter: u32,
        field: T,
        option: Option<Option<T>>,
        payload: Result<(u8, T), ()>,
        list: Vec<Vec<T>>,
        values: HashMap<u8, T>,
        keys: BTreeMap<T, u8>,
        sorted: BTreeSet<T>,
        hashed: HashSet<T>,
    }
    let all = || [Status::Paid, refunded(1), Status::Disputed, refunded(2), Status::Open];
    let stored = Locations {
        counter: 1,
        field: refunded(250),
        option: Some(Some(Status::Disputed)),
        payload: Ok((1, refunded(3))),
        list: vec![all().into(), vec![refunded(9)]],
        values: (0..).zip(all()).collect(),
        keys: all().into_iter().zip(0..).collect(),
        sorted: all().into(),
        hashed: all().into(),
    };
    let changed = changed_by(&stored, |old: &mut Locations<OldStatus>| old.counter += 1);
    assert_eq!(changed.unwrap(), Locations { counter: 2, ..stored.clone() });

    let changed = changed_by(&stored, |old: &mut Locations<OldStatus>| {
        old.field = OldStatus::Paid;
        old.list[0].remove(0);
        old.values.remove(&1);
        old.sorted.clear();
    });
    let mut expected = Locations { field: Status::Paid, sorted: BTreeSet::new(), ..stored };
    expected.list[0].remove(0);
    expected.values.remove(&1);
    assert_eq!(changed.unwrap(), expected, "what the old version changes, counts");
}

#[test]
fn unknown_fields_follow_the_unchanged_elements_of_a_list() {
    let tea = item("tea", 1, "a");
    let rye = item("rye", 2, "b");
    let stored = vec![tea.clone(), rye.clone()];
    let after = |change: fn(&mut Vec<OldItem>)| changed_by(&stored, change).unwrap();
    assert_eq!(after(|list| list.reverse()), [rye.clone(), tea.clone()]);
    assert_eq!(after(|list| drop(list.remove(0))), std::slice::from_ref(&rye));
    assert_eq!(after(|list| list.push(list[0].clone())), [tea, rye, item("tea", 1, "")]);

    let set: HashSet<Item> = (0..50).map(|n| item(&n.to_string(), n, &format!("note {n}"))).collect();
    let without = changed_by(&set, |old: &mut HashSet<OldItem>| old.retain(|item| item.count != 7));
    assert_eq!(without.unwrap(), set.into_iter().filter(|item| item.count != 7).collect());
}

#[derive(Clone, Serialize, Deserialize)]
struct OldLine {
    id: u8,
    count: u32,
}

#[test]
fn a_struct_with_an_id_keeps_its_fields_wherever_it_moves() {
    let line = |id: u8, count: u32, note: &str| json!({ "id": id, "count": count, "note": note });
    let stored = (vec![line(1, 1, "a"), line(2, 1, "b"), line(3, 1, "c")], None::<Json>);
    let changed = changed_by(&stored, |(lines, done): &mut (Vec<OldLine>, Option<OldLine>)| {
        *done = Some(OldLine { count: 9, ..lines.remove(0) });
        lines[0].count = 5;
        lines[1] = OldLine { id: 4, count: 1 };
    });
    assert_eq!(
        changed.unwrap(),
        (vec![line(2, 5, "b"), json!({ "id": 4, "count": 1 })], Some(line(1, 9, "a")))
    );
}

#[test]
fn a_key_identifies_a_struct_unless_its_content_says_otherwise() {
    let stored = BTreeMap::from([(1, item("tea", 1, "a")), (2, item("rye", 2, "b"))]);
    let after = |change: fn(&mut BTreeMap<u8, OldItem>)| changed_by(&stored, change);

    let counted = after(|map| map.values_mut().for_each(|item| item.count += 1));
    assert_eq!(counted.unwrap(), [(1, item("tea", 2, "a")), (2, item("rye", 3, "b"))].into());
    let renamed =
        after(|map| *map = std::mem::take(map).into_iter().map(|(key, it)| (key + 7, it)).collect());
    assert_eq!(renamed.unwrap(), [(8, item("tea", 1, "a")), (9, item("rye", 2, "b"))].into());
    assert_unclear(after(|map| *map = [(1, map[&2].clone()), (2, map[&1].clone())].into()));
}

#[test]
fn a_new_struct_never_inherits_the_fields_of_a_removed_one() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Room<G> {
        guest: Option<G>,
        visits: u32,
    }
    let stored = Room { guest: Some(item("ann", 1, "passport")), visits: 0 };
    let bob = || OldItem { name: "bob".into(), count: 1 };
    assert_unclear(changed_by(&stored, |old: &mut Room<OldItem>| old.guest = Some(bob())));
    assert_eq!(changed_by(&stored, |old: &mut Room<OldItem>| old.guest = None).unwrap().guest, None);

    // All empty structs are equal, so that shows no move.
    let empty = BTreeMap::from([(1, item("", 0, "coupon"))]);
    assert_unclear(changed_by(&empty, |old: &mut BTreeMap<u8, OldItem>| {
        *old = [(2, old[&1].clone())].into();
    }));
}

#[test]
fn empty_unknown_fields_pass_to_the_successor() {
    let stored = json!({ "lines": [{ "name": "tea", "count": 1, "is_active": false }] });
    let changed = changed_by(&stored, |old: &mut BTreeMap<String, Vec<OldItem>>| {
        old.values_mut().for_each(|lines| lines[0].count = 2);
    });
    assert_eq!(changed.unwrap(), json!({ "lines": [{ "name": "tea", "count": 2, "is_active": false }] }));
}

#[track_caller]
fn assert_unclear<T: std::fmt::Debug>(changed: Result<T, Error>) {
    let err = changed.unwrap_err();
    assert!(err.to_string().contains("unclear"), "{err}");
}

#[test]
fn a_value_takes_its_unknown_data_to_another_place() {
    let stored = (vec![item("tea", 1, "a")], Vec::new(), refunded(5), None);
    type Old = (Vec<OldItem>, Vec<OldItem>, OldStatus, Option<OldStatus>);
    let moved = changed_by(&stored, |(cart, ordered, status, previous): &mut Old| {
        ordered.append(cart);
        *previous = Some(std::mem::replace(status, OldStatus::Open));
    });
    assert_eq!(moved.unwrap(), (Vec::new(), vec![item("tea", 1, "a")], Status::Open, Some(refunded(5))));
}

#[test]
fn an_ambiguous_change_is_rejected() {
    assert_unclear(changed_by(&vec![refunded(1), refunded(2)], |old: &mut Vec<OldStatus>| old.truncate(1)));
    // The item may be edited, or be another one.
    assert_unclear(changed_by(&vec![item("tea", 1, "a")], |old: &mut Vec<OldItem>| old[0].count += 1));
    let set = BTreeSet::from([Status::Open, refunded(1), refunded(2)]);
    assert!(
        changed_by(&set, |old: &mut BTreeSet<OldStatus>| old.retain(|it| *it == OldStatus::Open)).is_err()
    );
}

#[test]
fn types_with_flatten_tag_and_untagged_keep_unknown_data_and_follow_aliases() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Paid {
            #[serde(alias = "sum")]
            cents: u32,
        },
        #[serde(other)]
        Unknown,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u32),
        Item(OldItem),
    }
    #[derive(Serialize, Deserialize)]
    struct Old {
        #[serde(flatten)]
        item: OldItem,
        #[serde(alias = "log")]
        events: Vec<Tagged>,
        any: Untagged,
    }
    let any = json!({ "name": "rye", "count": 1, "note": "b" });
    let paid = json!({ "type": "Paid", "sum": 1, "by": "ann" });
    let refund = json!({ "type": "Refund", "cents": 2 });
    let stored = json!({ "name": "tea", "count": 1, "note": "a", "log": [paid, refund], "any": any });
    let changed: Json = changed_by(&stored, |old: &mut Old| {
        old.item.count = 2;
        old.events.reverse();
    })
    .unwrap();
    let events = json!([refund, { "type": "Paid", "cents": 1, "by": "ann" }]);
    assert_eq!(changed, json!({ "name": "tea", "count": 2, "note": "a", "events": events, "any": any }));
}

#[test]
fn known_data_is_not_kept() {
    #[derive(Serialize, Deserialize)]
    enum Renamed {
        #[serde(alias = "Paid")]
        Settled,
        #[serde(other)]
        Unknown,
    }
    #[derive(Serialize, Deserialize)]
    struct Later {
        #[serde(default, skip_serializing_if = "String::is_empty")]
        name: String,
        #[serde(alias = "count")]
        total: u64,
        #[serde(default)]
        added: bool,
        #[serde(skip_deserializing)]
        note: String,
    }
    type New = (Renamed, Later, f64, HashMap<u32, u32>);
    let numbers: HashMap<u32, u32> = (0..50).map(|n| (n, n)).collect();
    let stored = encode(&(Status::Paid, item("", 1, "computed"), 0.1_f32, numbers)).unwrap();
    assert!(!has_unknown(&stored, &rewrite::<New>(&stored).unwrap(), rewrite::<New>));
}

#[test]
fn further_elements_of_a_tuple_struct_survive() {
    #[derive(Serialize, Deserialize)]
    struct Old(u32, u32);
    assert_eq!(changed_by(&(1, 2, 1), |old: &mut Old| old.0 = 7).unwrap(), (7, 2, 1));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Renamed {
    #[serde(default, alias = "balance")]
    amount: u32,
    visits: u32,
}

#[test]
fn a_version_without_the_alias_stores_no_default_beside_the_new_name() {
    #[derive(Serialize, Deserialize)]
    struct Former {
        #[serde(default)]
        balance: u32,
        visits: u32,
    }
    let changed = changed_by(&Renamed { amount: 100, visits: 1 }, |old: &mut Former| old.visits += 1);
    assert_eq!(changed.unwrap(), Renamed { amount: 100, visits: 2 });
}

#[test]
fn a_field_under_two_names_is_resolved_at_any_depth() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Both {
        balance: u32,
        visits: u32,
        amount: u32,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Separate {
        #[serde(default)]
        balance: u32,
        amount: u32,
    }
    type New = (Vec<Renamed>, BTreeMap<u8, Option<Renamed>>, Separate);
    let both = |balance, amount| Both { balance, visits: 1, amount };
    let separate = Separate { balance: 1, amount: 2 };
    let stored =
        encode(&([both(0, 100), both(5, 0)], BTreeMap::from([(1, Some(both(5, 100)))]), &separate)).unwrap();
    assert_eq!(decode::<New>(&stored).unwrap_err().duplicate(), Some("amount"));
    let resolved = resolve_duplicates(&stored, rewrite::<New>).unwrap();
    let new = |amount| Renamed { amount, visits: 1 };
    assert_eq!(
        decode::<New>(&resolved).unwrap(),
        (vec![new(100), new(5)], [(1, Some(new(5)))].into(), separate)
    );
    let (_, kept, _): (Json, BTreeMap<u8, Json>, Json) = decode(&resolved).unwrap();
    assert_eq!(kept[&1]["amount~duplicate"], 100);

    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(default = "open", alias = "state")]
        status: Status,
    }
    const fn open() -> Status {
        Status::Open
    }
    #[derive(Serialize)]
    struct Stored {
        state: Status,
        status: Status,
    }
    let stored = encode(&Stored { state: Status::Open, status: Status::Paid }).unwrap();
    let resolved = resolve_duplicates(&stored, rewrite::<Order>).unwrap();
    assert_eq!(decode::<Order>(&resolved).unwrap().status, Status::Paid, "the default gives way");
}

#[derive(Serialize, Deserialize)]
enum Change<I, S> {
    Put { by: String, key: u8, item: I },
    SetStatus(u8, S),
    Remove { name: String },
}

/// Returns the verdict of an old primary that has read this stored value, and now has this state.
fn check<Old: Serialize + DeserializeOwned>(
    stored: &impl Serialize,
    state: &impl Serialize,
    change: &Change<OldItem, OldStatus>,
) -> Result<(), Error> {
    let stored = encode(stored)?;
    let known = encode_with_types(&decode::<Old>(&stored)?)?;
    let mut types = UnknownTypes::of(&stored, &known, rewrite::<Old>).unwrap();
    types.check_change(&encode_with_types(change)?, &|| encode_with_types(state))
}

#[test]
fn a_change_is_rejected_if_it_has_a_type_with_unknown_data() {
    type Old = Vec<(OldItem, OldStatus)>;
    let tea = OldItem { name: "tea".into(), count: 1 };
    let state = vec![(tea.clone(), OldStatus::Unknown)];
    let put = Change::Put { by: "ann".into(), key: 9, item: tea };
    let stored = [(item("tea", 1, "coupon"), refunded(1))];

    let reason = check::<Old>(&stored, &state, &put).unwrap_err().to_string();
    assert!(reason.contains("`OldItem` could overwrite a stored one with `note`"), "{reason}");
    let reason = check::<Old>(&stored, &state, &Change::SetStatus(9, OldStatus::Unknown)).unwrap_err();
    assert!(reason.to_string().contains("`other` variant"), "{reason}");

    check::<Old>(&stored, &state, &Change::SetStatus(0, OldStatus::Paid)).unwrap();
    check::<Old>(&stored, &state, &Change::Remove { name: "tea".into() }).unwrap();
    check::<Old>(&[(item("tea", 1, ""), Status::Open)], &state, &put).unwrap();
    check::<Old>(&stored, &Old::new(), &put).unwrap();
}

#[test]
fn only_a_rename_that_the_record_of_names_cannot_see_is_reported() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Payment {
        Card {
            #[serde(default)]
            cents: u32,
        },
    }
    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(default)]
        email: String,
        payment: Payment,
    }
    let check = |stored: Json| {
        let stored = encode(&stored).unwrap();
        let skips_fields =
            |bytes: &[u8]| decode_reporting_skipped::<Order>(bytes).unwrap().has_skipped_fields;
        check_no_rename(&stored, &rewrite::<Order>(&stored).unwrap(), rewrite::<Order>, skips_fields)
    };

    let renamed = check(json!({ "passport": "X1", "payment": { "type": "Card", "sum": 100 } })).unwrap_err();
    assert!(renamed.to_string().contains(r#"#[serde(rename = "sum")]"#), "{renamed}");
    check(json!({ "passport": "X1", "payment": { "type": "Card", "cents": 100, "by": "ann" } })).unwrap();
    check(json!({ "email": "", "payment": { "type": "Card", "sum": 0 } })).unwrap();
}
