use proptest::prelude::*;

use super::*;
use crate::ids::{Boot, Kind, NodeName};
use crate::supervision::Restart;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn node(number: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("n{number}")).unwrap(), Boot(number))
}

fn holder(on: u64, actor: u64) -> ActorAddress {
    ActorAddress { node: node(on), actor }
}

fn spec(restart: Restart) -> Arc<Specification> {
    Arc::new(Specification::new(Kind::new("child").unwrap(), Bytes::new(), restart))
}

fn claim(
    directory: &mut Directory,
    text: &str,
    holder: &ActorAddress,
) -> Result<Vec<DirectoryEvent>, Refused> {
    let changes = directory.validate_claim(&name(text), holder, &Bytes::new(), |_| true)?;
    Ok(changes.iter().flat_map(|change| directory.apply(change)).collect())
}

#[test]
fn a_key_is_unique_and_a_second_claim_returns_the_holder() {
    let mut directory = Directory::default();
    let first = holder(1, 1);
    let second = holder(2, 1);
    assert_eq!(claim(&mut directory, "a", &first).unwrap().len(), 1);
    let rejected = claim(&mut directory, "a", &second).unwrap_err();
    let number = FencingToken(1);
    assert_eq!(rejected, Refused::AlreadyRegistered { name: name("a"), holder: Some(first.clone()), number });
    // The holder may repeat its claim.
    assert_eq!(claim(&mut directory, "a", &first).unwrap(), []);
    assert_eq!(directory.len(), 1);
}

#[test]
fn a_value_is_updated_by_its_owner_only() {
    let mut directory = Directory::default();
    claim(&mut directory, "a", &holder(1, 1)).unwrap();
    let value = Bytes::from_static(b"new");
    let rejected = directory.validate_update(&name("a"), &holder(1, 2), &value).unwrap_err();
    assert_eq!(rejected, Refused::NotTheHolder { name: name("a"), asker: holder(1, 2) });
    let change = directory.validate_update(&name("a"), &holder(1, 1), &value).unwrap();
    directory.apply(&change);
    assert_eq!(directory.get(&name("a")).unwrap().value, value);
    let long = Bytes::from(vec![0; VALUE_LEN_MAX + 1]);
    assert_eq!(
        directory.validate_update(&name("a"), &holder(1, 1), &long),
        Err(Refused::TooLong(long.len()))
    );
}

#[test]
fn the_names_of_a_removed_node_are_free_and_its_children_wait() {
    let mut directory = Directory::default();
    for (text, restart) in [("permanent", Restart::Permanent), ("temporary", Restart::Temporary)] {
        let added = directory.validate_start(&name(text), &spec(restart), &Bytes::new()).unwrap().unwrap();
        directory.apply(&added);
        let claim_number = directory.get(&name(text)).unwrap().number;
        directory.apply(&Change::Assigned { name: name(text), claim_number, node: node(1) });
        let claim_number = directory.get(&name(text)).unwrap().number;
        directory.apply(&Change::Started { name: name(text), claim_number, actor: 9 });
    }
    claim(&mut directory, "plain", &holder(1, 1)).unwrap();
    claim(&mut directory, "elsewhere", &holder(2, 1)).unwrap();
    let events = directory.apply(&Change::NodeRemoved { node: node(1) });
    assert_eq!(events.len(), 3);
    let down = |event: &DirectoryEvent| {
        matches!(event, DirectoryEvent::Unregistered { reason: Reason::NodeDown, .. })
    };
    assert!(events.iter().all(down), "{events:?}");
    let names: Vec<String> = directory.iter().map(|(name, _)| name.to_string()).collect();
    assert_eq!(names, ["elsewhere", "permanent"]);
    assert_eq!(directory.waiting().collect::<Vec<_>>(), [&name("permanent")]);
    assert_eq!(directory.apply(&Change::NodeRemoved { node: node(1) }), []);
}

#[test]
fn a_claim_takes_the_place_of_one_whose_node_is_no_member() {
    let mut directory = Directory::default();
    claim(&mut directory, "a", &holder(1, 1)).unwrap();
    let is_member = |node: &NodeBoot| node.node.as_str() != "n1";
    let rejected = directory.validate_claim(&name("b"), &holder(1, 2), &Bytes::new(), is_member).unwrap_err();
    assert_eq!(rejected, Refused::NoMember(node(1)));
    let changes = directory.validate_claim(&name("a"), &holder(2, 1), &Bytes::new(), is_member).unwrap();
    let events: Vec<DirectoryEvent> = changes.iter().flat_map(|change| directory.apply(change)).collect();
    assert_eq!((events.len(), directory.get(&name("a")).unwrap().holder()), (2, Some(&holder(2, 1))));
}

#[test]
fn the_same_child_asked_for_twice_is_one_and_terminate_is_final() {
    let mut directory = Directory::default();
    let spec = spec(Restart::Permanent);
    let added = directory.validate_start(&name("a"), &spec, &Bytes::new()).unwrap().unwrap();
    directory.apply(&added);
    assert_eq!(directory.validate_start(&name("a"), &spec, &Bytes::new()), Ok(None));
    directory.apply(&Change::Assigned { name: name("a"), claim_number: FencingToken(1), node: node(1) });
    let stopping = directory.validate_terminate(&name("a")).unwrap().unwrap();
    directory.apply(&stopping);
    assert_eq!(directory.validate_terminate(&name("a")), Ok(None));
    assert!(directory.validate_start(&name("a"), &spec, &Bytes::new()).is_err());
    // If its node is removed while the child is ending, the child does not start elsewhere.
    directory.apply(&Change::NodeRemoved { node: node(1) });
    assert_eq!(directory.validate_terminate(&name("a")), Err(Refused::NotFound(name("a"))));
}

#[test]
fn queries_by_prefix_are_in_order() {
    let mut directory = Directory::default();
    for text in ["b", "a/2", "a/1", "a", "a0"] {
        claim(&mut directory, text, &holder(1, 1)).unwrap();
    }
    let found: Vec<String> = directory.with_prefix(b"a/").map(|(name, _)| name.to_string()).collect();
    assert_eq!(found, ["a/1", "a/2"]);
    assert_eq!(directory.with_prefix(b"").count(), 5);
}

fn changes() -> impl Strategy<Value = Change> {
    let which = || (0..3_u8).prop_map(|n| name(&format!("x{n}")));
    let number = || (0..12_u64).prop_map(FencingToken);
    let on = || (1..4_u64).prop_map(node);
    let value = || (0..2_u8).prop_map(|byte| Bytes::from(vec![byte]));
    let restart = prop_oneof![Just(Restart::Permanent), Just(Restart::Temporary)];
    prop_oneof![
        (which(), on(), 0..3_u64, value()).prop_map(|(name, node, actor, value)| Change::Claimed {
            name,
            holder: ActorAddress { node, actor },
            value
        }),
        (which(), number(), value()).prop_map(|(name, number, value)| Change::Updated {
            name,
            claim_number: number,
            value
        }),
        (which(), number()).prop_map(|(name, number)| Change::Released {
            name,
            claim_number: number,
            reason: Reason::Normal
        }),
        (which(), restart, value()).prop_map(|(name, restart, value)| Change::ChildAdded {
            name,
            spec: spec(restart),
            value
        }),
        (which(), number(), on()).prop_map(|(name, number, node)| Change::Assigned {
            name,
            claim_number: number,
            node
        }),
        (which(), number(), 0..3_u64).prop_map(|(name, number, actor)| Change::Started {
            name,
            claim_number: number,
            actor
        }),
        (which(), number(), any::<bool>()).prop_map(|(name, number, moves)| Change::Stopping {
            name,
            claim_number: number,
            moves
        }),
        (which(), number(), proptest::option::of(value())).prop_map(|(name, number, handover_state)| {
            Change::Unassigned { name, claim_number: number, reason: Reason::Moved, handover_state }
        }),
        on().prop_map(|node| Change::NodeRemoved { node }),
        (0..9_u64).prop_map(|at| Change::Clock { at: UnixMillis(at) }),
        (which(), on(), proptest::option::of(number()), any::<bool>()).prop_map(
            |(name, node, in_place_of, child)| {
                let value = Bytes::new();
                let since = UnixMillis(3);
                let spec = child.then(|| spec(Restart::Permanent));
                let brought =
                    TransferredClaim { name, holder: ActorAddress { node, actor: 5 }, value, spec, since };
                Change::Transferred { transferred: Box::new(brought), replaces: in_place_of }
            }
        ),
        (which(), value()).prop_map(|(key, value)| Change::MetaPut { key, value }),
        (which(), number()).prop_map(|(key, number)| Change::MetaRemoved { key, number }),
    ]
}

proptest! {
    /// After any changes the indexes match the claims, and the serialised directory is restored completely.
    #[test]
    fn indexes_fit_and_a_directory_is_read_back_as_it_was(changes in proptest::collection::vec(changes(), 0..60)) {
        let mut directory = Directory::default();
        let mut indexed = Directory::default().indexed();
        for change in &changes {
            let before = directory.last_number();
            prop_assert_eq!(indexed.apply(change), directory.apply(change));
            prop_assert!(directory.last_number() >= before);
            let mut numbers: Vec<FencingToken> = directory.iter().map(|(_, claim)| claim.number).collect();
            numbers.sort();
            prop_assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "a number stands twice: {numbers:?}");
            prop_assert!(numbers.last().is_none_or(|last| *last <= directory.last_number()));
        }
        let bytes = bincode::serialize(&directory).unwrap();
        let read: Directory = bincode::deserialize(&bytes).unwrap();
        prop_assert_eq!(&read, &directory);
        prop_assert_eq!(&indexed, &directory);
        for indexed in [indexed, read.indexed()] {
            let on_nodes: usize = indexed.nodes().map(|node| indexed.count_on(node)).sum();
            prop_assert_eq!(on_nodes + indexed.waiting().count(), indexed.len());
            prop_assert!(indexed.nodes().eq(directory.nodes()) && indexed.waiting().eq(directory.waiting()));
            for node in directory.nodes() {
                prop_assert!(indexed.on_node(node).eq(directory.on_node(node)));
                prop_assert_eq!(indexed.count_on(node), directory.count_on(node));
                let half = directory.on_node(node).nth(directory.count_on(node) / 2).cloned().unwrap();
                let behind = |directory: &Directory| -> Vec<Name> {
                    directory.on_node_from(node, Bound::Excluded(half.clone())).cloned().collect()
                };
                prop_assert_eq!(behind(&indexed), behind(&directory));
            }
        }
    }
}

#[test]
fn metadata_keys_are_separate_from_names() {
    let mut directory = Directory::default();
    claim(&mut directory, "a", &holder(1, 1)).unwrap();
    let put = |directory: &mut Directory, value: &'static [u8]| {
        let change = directory.validate_put_meta(&name("a"), &Bytes::from_static(value)).unwrap();
        change.iter().flat_map(|change| directory.apply(change)).collect::<Vec<DirectoryEvent>>()
    };
    assert_eq!(put(&mut directory, b"one"), [], "no name is registered by it");
    let first = directory.meta(&name("a")).unwrap().clone();
    put(&mut directory, b"two");
    let second = directory.meta(&name("a")).unwrap().clone();
    assert!(second.number > first.number && second.value == b"two"[..]);
    assert_eq!(directory.validate_put_meta(&name("a"), &second.value), Ok(None), "twice is the same as once");
    assert_eq!((directory.len(), directory.with_prefix(b"").count()), (1, 1));
    assert_eq!(directory.get(&name("a")).unwrap().holder(), Some(&holder(1, 1)));
    // The node is removed with its names. The metadata stay.
    directory.apply(&Change::NodeRemoved { node: node(1) });
    assert!(directory.is_empty() && directory.all_meta().count() == 1);
    let read: Directory = bincode::deserialize(&bincode::serialize(&directory).unwrap()).unwrap();
    assert_eq!(read, directory);
    directory.apply(&Change::MetaRemoved { key: name("a"), number: first.number });
    assert!(directory.meta(&name("a")).is_some(), "what was told later is not taken back by this");
    let removed = directory.validate_remove_meta(&name("a")).unwrap();
    directory.apply(&removed);
    assert_eq!(directory.meta(&name("a")), None);
    assert_eq!(directory.validate_remove_meta(&name("a")), Err(Refused::NotFound(name("a"))));
    let long = Bytes::from(vec![0; VALUE_LEN_MAX + 1]);
    assert_eq!(directory.validate_put_meta(&name("a"), &long), Err(Refused::TooLong(long.len())));
}

#[test]
fn metadata_has_capacity_for_so_many_keys_and_takes_none_from_names() {
    let key = |n: usize| name(&format!("k{n}"));
    let metadata = (0..crate::names::registry::meta::META_MAX)
        .map(|n| (key(n), Meta { number: FencingToken(n as u64), value: Bytes::new() }));
    let mut directory = Directory::from_parts([], metadata, FencingToken(1 << 20));
    let value = Bytes::from_static(b"v");
    assert_eq!(directory.validate_put_meta(&name("another"), &value), Err(Refused::MetaFull));
    assert!(directory.validate_put_meta(&key(7), &value).unwrap().is_some());
    assert_eq!(claim(&mut directory, "a", &holder(1, 1)).unwrap().len(), 1);
}
