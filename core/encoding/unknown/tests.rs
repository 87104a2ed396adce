#![allow(clippy::disallowed_types, reason = "users' states contain collections with a random order")]

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::*;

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
fn unknown_fields_follow_the_elements_of_a_list() {
    let tea = item("tea", 1, "a");
    let rye = item("rye", 2, "b");
    let oat = item("oat", 3, "c");
    let stored = vec![tea.clone(), rye.clone(), oat.clone()];
    let after = |change: fn(&mut Vec<OldItem>)| changed_by(&stored, change).unwrap();
    let counted = after(|list| list.iter_mut().for_each(|item| item.count += 1));
    assert_eq!(counted, [item("tea", 2, "a"), item("rye", 3, "b"), item("oat", 4, "c")]);
    let sorted = after(|list| {
        list[0].count = 9;
        list.sort_by_key(|item| item.count);
    });
    assert_eq!(sorted, [rye.clone(), oat.clone(), item("tea", 9, "a")]);
    let shifted = after(|list| {
        list.remove(0);
        list.push(OldItem { name: "jam".into(), count: 1 });
    });
    assert_eq!(shifted, [rye.clone(), oat, item("jam", 1, "")]);
    let replaced = after(|list| list[2] = OldItem { name: "jam".into(), count: 7 });
    assert_eq!(replaced, [tea, rye, item("jam", 7, "")]);

    let set: HashSet<Item> = (0..50).map(|n| item(&n.to_string(), n, &format!("note {n}"))).collect();
    let without = changed_by(&set, |old: &mut HashSet<OldItem>| old.retain(|item| item.count != 7));
    assert_eq!(without.unwrap(), set.into_iter().filter(|item| item.count != 7).collect());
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
    let unclear = |err: Error| assert!(err.to_string().contains("unclear"), "{err}");
    unclear(
        changed_by(&vec![refunded(1), refunded(2)], |old: &mut Vec<OldStatus>| old.truncate(1)).unwrap_err(),
    );
    // The item may have a new name, or be another one.
    unclear(
        changed_by(&vec![item("tea", 1, "a")], |old: &mut Vec<OldItem>| old[0].name.push('s')).unwrap_err(),
    );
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
        old.events[0] = Tagged::Paid { cents: 5 };
    })
    .unwrap();
    let events = json!([{ "type": "Paid", "cents": 5, "by": "ann" }, refund]);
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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order<I, S> {
    item: I,
    status: S,
    history: Vec<S>,
}

#[derive(Serialize, Deserialize)]
enum Change<I, S> {
    Put(u8, Order<I, S>),
    SetStatus { key: u8, status: S },
    Count(u8),
    Remove(u8),
}

type OldChange = Change<OldItem, OldStatus>;
type OldOrders = BTreeMap<u8, Order<OldItem, OldStatus>>;

const TYPES: Rewrites = Rewrites { state: rewrite::<OldOrders>, change: rewrite::<OldChange> };

/// A replica of the old version.
struct Replica(OldOrders, KeptData);

impl Replica {
    fn new(orders: &BTreeMap<u8, Order<Item, Status>>) -> Self {
        let stored = encode(orders).unwrap();
        Self(decode(&stored).unwrap(), KeptData::new(stored.len(), Some(&stored)))
    }

    fn apply(&mut self, change: &[u8]) {
        self.1.record(change);
        match decode::<OldChange>(change).unwrap() {
            Change::Put(key, order) => drop(self.0.insert(key, order)),
            Change::SetStatus { key, status } => {
                let order = self.0.get_mut(&key).unwrap();
                order.status = status;
            }
            Change::Count(key) => self.0.get_mut(&key).unwrap().item.count += 1,
            Change::Remove(key) => drop(self.0.remove(&key)),
        }
    }

    fn commit(&mut self, change: &OldChange) -> Result<Vec<u8>, Error> {
        let change = encode(change)?;
        let changed_state = || {
            let mut copy = Self(decode(&encode(&self.0)?)?, KeptData::default());
            copy.apply(&change);
            encode(&copy.0)
        };
        let completed = self.1.complete(&change, || encode(&self.0), changed_state, TYPES)?;
        self.apply(&completed);
        Ok(completed)
    }

    fn snapshot(&mut self) -> BTreeMap<u8, Order<Item, Status>> {
        let (state, doubt) = self.1.merge(encode(&self.0).unwrap(), TYPES);
        assert!(doubt.is_none(), "{doubt:?}");
        decode(&state).unwrap()
    }
}

fn order(count: u32, note: &str, status: Status) -> Order<Item, Status> {
    Order { item: item("tea", count, note), history: vec![Status::Open, status.clone()], status }
}

#[test]
fn a_replica_keeps_the_unknown_data_of_its_state_and_of_later_changes() {
    let mut replica =
        Replica::new(&(1..=3).map(|key| (key, order(1, "first", refunded(key.into())))).collect());
    for change in [
        Change::Put(2, order(1, "second", Status::Paid)),
        Change::Put(4, order(1, "outdated", Status::Disputed)),
        Change::Put(4, order(1, "second", Status::Open)),
        Change::SetStatus { key: 4, status: refunded(40) },
        Change::Count(1),
        Change::Count(4),
        Change::Remove(3),
    ] {
        replica.apply(&encode(&change).unwrap());
    }
    let fourth = Order { status: refunded(40), ..order(2, "second", Status::Open) };
    let expected = [(1, order(2, "first", refunded(1))), (2, order(1, "second", Status::Paid)), (4, fourth)];
    assert_eq!(replica.snapshot(), expected.clone().into());
    assert_eq!(replica.snapshot(), expected.into());
}

#[test]
fn a_primary_adds_unknown_data_to_a_change_that_replaces_it_or_rejects_the_change() {
    let stored = (1..=2).map(|key| (key, order(1, "first", refunded(key.into())))).collect();
    let mut primary = Replica::new(&stored);
    let mut replica = Replica::new(&stored);
    for count in 2..4 {
        let mut changed = primary.0[&2].clone();
        changed.item.count = count;
        let logged = primary.commit(&Change::Put(2, changed)).unwrap();
        assert!(
            matches!(decode(&logged).unwrap(), Change::Put(2, new) if new == order(count, "first", refunded(2)))
        );
        replica.apply(&logged);
    }
    let reason = primary.commit(&Change::Put(9, primary.0[&1].clone())).unwrap_err();
    assert!(reason.to_string().contains("`other` variant"), "{reason}");

    let new = decode(&encode(&order(1, "", Status::Open)).unwrap()).unwrap();
    for change in [Change::Remove(1), Change::Put(1, new)] {
        replica.apply(&primary.commit(&change).unwrap());
    }
    let expected = BTreeMap::from([(1, order(1, "", Status::Open)), (2, order(3, "first", refunded(2)))]);
    assert_eq!((primary.snapshot(), replica.snapshot()), (expected.clone(), expected));
}

#[test]
fn a_change_that_replaces_a_list_or_map_keeps_the_unknown_fields_of_its_elements_and_one_that_appends_gets_none()
 {
    #[derive(Serialize, Deserialize)]
    enum Edit<I> {
        Set(u8, Vec<I>),
        Append(u8, Vec<I>),
        Stock { key: u8, items: BTreeMap<u8, I> },
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Cart<I> {
        items: Vec<I>,
        saved: Vec<I>,
        stock: BTreeMap<u8, I>,
    }
    type Carts<I> = BTreeMap<u8, Cart<I>>;
    fn applied<I: Serialize + DeserializeOwned>(state: &[u8], change: &[u8]) -> Result<Vec<u8>, Error> {
        let mut carts: Carts<I> = decode(state)?;
        match decode(change)? {
            Edit::Set(key, items) => carts.get_mut(&key).unwrap().items = items,
            Edit::Append(key, items) => carts.get_mut(&key).unwrap().items.extend(items),
            Edit::Stock { key, items } => carts.get_mut(&key).unwrap().stock = items,
        }
        encode(&carts)
    }
    let types = Rewrites { state: rewrite::<Carts<OldItem>>, change: rewrite::<Edit<OldItem>> };
    let cart = |note: &str| Cart {
        items: vec![item("tea", 1, note), item("jam", 1, "sweet")],
        saved: vec![item("tea", 1, "later")],
        stock: [(7, item("oil", 1, note))].into(),
    };
    // The state of a replica of the new version, and that of the old primary.
    let mut new = encode(&Carts::from([(1, cart("green")), (2, cart("black"))])).unwrap();
    let mut old = (types.state)(&new).unwrap();
    let mut kept = KeptData::new(new.len(), Some(&new));
    let mut commit = |edit: Edit<Item>| {
        let change = (types.change)(&encode(&edit).unwrap()).unwrap();
        let logged = kept.complete(&change, || Ok(old.clone()), || applied::<OldItem>(&old, &change), types);
        let logged = logged.unwrap();
        kept.record(&logged);
        (old, new) = (applied::<OldItem>(&old, &logged).unwrap(), applied::<Item>(&new, &logged).unwrap());
    };
    for count in 2..4 {
        commit(Edit::Set(1, vec![item("tea", count, ""), item("jam", 1, "")]));
        commit(Edit::Set(2, vec![item("tea", count, "")]));
    }
    commit(Edit::Append(2, vec![item("tea", 9, "")]));
    commit(Edit::Set(2, vec![item("tea", 3, ""), item("tea", 9, ""), item("rye", 1, "")]));
    commit(Edit::Stock { key: 1, items: [(7, item("oil", 2, ""))].into() });

    let mut expected = Carts::from([(1, cart("green")), (2, cart("black"))]);
    let first = expected.get_mut(&1).unwrap();
    (first.items[0], first.stock) = (item("tea", 3, "green"), [(7, item("oil", 2, "green"))].into());
    expected.get_mut(&2).unwrap().items =
        vec![item("tea", 3, "black"), item("tea", 9, ""), item("rye", 1, "")];
    assert_eq!(decode::<Carts<Item>>(&new).unwrap(), expected);
    assert_eq!(decode::<Carts<Item>>(&kept.merge(old, types).0).unwrap(), expected);
}

#[test]
fn an_unknown_field_of_a_change_itself_is_reported() {
    #[derive(Serialize)]
    enum Later {
        SetStatus { key: u8, status: Status, by: &'static str },
    }
    let mut replica = Replica::new(&[(1, order(1, "", Status::Open))].into());
    replica.apply(&encode(&Later::SetStatus { key: 1, status: Status::Paid, by: "ann" }).unwrap());
    let (_, doubt) = replica.1.merge(encode(&replica.0).unwrap(), TYPES);
    assert!(doubt.unwrap().to_string().contains("a change has a field"));
}
