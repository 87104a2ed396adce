use tumen_core::ids::{Boot, Epoch};
use tumen_core::names::Owner;

use super::*;

fn node(n: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("n{n}")).unwrap(), Boot(n))
}

fn claim(number: u64, node: NodeBoot) -> Claim {
    let holder = ActorAddress { node, actor: number };
    Claim {
        number: FencingToken(number),
        value: Bytes::from_static(b"v"),
        owner: Owner::Actor(holder),
        since: tumen_core::UnixMillis(0),
    }
}

fn step(sequence: u64, claims: Vec<(Name, Option<Claim>)>) -> Step {
    Step { position: at(sequence), changes: Vec::new(), claims, meta: Vec::new(), events: Vec::new() }
}

fn at(sequence: u64) -> LogPosition {
    LogPosition::new(Epoch(1), sequence)
}

fn table_of(members: &[NodeBoot]) -> NameTable {
    let table = NameTable::default();
    let mut peers = table.shared.peers.lock();
    peers.members = members.iter().map(|id| (id.node.clone(), id.clone())).collect();
    drop(peers);
    table
}

#[test]
fn steps_apply_in_order_and_a_directory_replaces_only_older_contents() {
    let table = table_of(&[node(1)]);
    let name = Name::new("a").unwrap();
    let directory = directory_of(&name);
    let put = |number| vec![(name.clone(), Some(claim(number, node(1))))];
    assert!(table.apply_step(directory, LogPosition::ZERO, FencingToken(1), step(1, put(1))));
    assert_eq!(table.lookup(&name).unwrap().number, FencingToken(1));
    assert!(!table.apply_step(directory, at(2), FencingToken(3), step(3, put(3))), "the second is missing");
    assert!(
        table.apply_step(directory, LogPosition::ZERO, FencingToken(1), step(1, vec![(name.clone(), None)])),
        "old news"
    );
    assert_eq!(table.lookup(&name).unwrap().number, FencingToken(1));
    let contents = Directory::from_parts([(name.clone(), claim(3, node(1)))], [], FencingToken(3));
    let mut events = table.events();
    table.replace_directory(directory, at(3), &contents);
    assert_eq!(table.lookup(&name).unwrap().number, FencingToken(3));
    assert!(matches!(
        &*events.try_recv().unwrap(),
        DirectoryEvent::Unregistered { claim_number: FencingToken(1), .. }
    ));
    assert!(matches!(
        &*events.try_recv().unwrap(),
        DirectoryEvent::Registered { claim_number: FencingToken(3), .. }
    ));
    table.replace_directory(directory, at(2), &Directory::default());
    assert_eq!(table.position(directory), at(3));
    let (followed, position) = table.follow(directory, Box::new(|_| ControlFlow::Continue(()))).unwrap();
    assert_eq!((followed, position), (contents, at(3)));
}

#[test]
fn lookup_finds_no_holder_on_a_boot_that_is_no_member() {
    let table = table_of(&[node(1)]);
    let here = Name::new("here").unwrap();
    let gone = Name::new("gone").unwrap();
    for (name, holder) in [(&here, node(1)), (&gone, node(2))] {
        let claims = vec![(name.clone(), Some(claim(1, holder)))];
        assert!(table.apply_step(directory_of(name), LogPosition::ZERO, FencingToken(1), step(1, claims)));
    }
    assert!(table.lookup(&here).is_some() && table.lookup(&gone).is_none());
    let shown: Vec<Name> = table.select(b"", 10, |_, _| true).into_iter().map(|(name, _)| name).collect();
    assert_eq!(shown, [here]);
    assert_eq!(table.count(b"", |_, _| true), 1);
}

#[test]
fn a_selection_has_the_first_names_in_order() {
    let table = table_of(&[node(1)]);
    for at in 0..100 {
        let name = Name::new(format!("user/{at:03}")).unwrap();
        let directory = directory_of(&name);
        let position = table.position(directory);
        let next = LogPosition::new(Epoch(1), position.sequence + 1);
        let put = Step { position: next, ..step(0, vec![(name, Some(claim(1, node(1))))]) };
        assert!(table.apply_step(directory, position, FencingToken(1), put));
    }
    let found = table.select(b"user/", 3, |name, _| name.as_bytes() > b"user/009".as_slice());
    let names: Vec<String> = found.iter().map(|(name, _)| name.to_string()).collect();
    assert_eq!(names, ["user/010", "user/011", "user/012"]);
    assert_eq!(table.count(b"user/09", |_, _| true), 10);
    assert!(table.select(b"other", 10, |_, _| true).is_empty());
}

#[test]
fn metadata_is_separate_from_names_and_arrives_with_steps_and_directories() {
    let table = table_of(&[node(1)]);
    let key = Name::new("a").unwrap();
    let directory = directory_of(&key);
    let entry = |number, value| Meta { number: FencingToken(number), value: Bytes::from_static(value) };
    let put = |meta| vec![(key.clone(), meta)];
    let first = Step { meta: put(Some(entry(1, b"one"))), ..step(1, Vec::new()) };
    assert!(table.apply_step(directory, LogPosition::ZERO, FencingToken(1), first));
    assert_eq!(table.meta(&key), Some(entry(1, b"one")));
    assert_eq!((table.lookup(&key), table.claim(&key)), (None, None));
    assert!(table.select(b"", 10, |_, _| true).is_empty() && table.is_empty());
    assert_eq!(table.select_meta(b"a", 10), [(key.clone(), entry(1, b"one"))]);
    assert!(table.select_meta(b"b", 10).is_empty() && table.select_meta(b"", 0).is_empty());
    let contents = Directory::from_parts([], [(key.clone(), entry(2, b"two"))], FencingToken(2));
    table.replace_directory(directory, at(2), &contents);
    assert_eq!(table.meta(&key), Some(entry(2, b"two")));
    let gone = Step { meta: put(None), ..step(3, Vec::new()) };
    assert!(table.apply_step(directory, at(2), FencingToken(2), gone));
    assert_eq!(table.meta(&key), None);
}

#[test]
fn replacing_a_directory_removes_names_that_it_no_longer_has() {
    let table = table_of(&[node(1)]);
    let all = (0..).map(|n| Name::new(format!("n/{n}")).unwrap());
    let directory = directory_of(&Name::new("n/0").unwrap());
    let names: Vec<Name> = all.filter(|name| directory_of(name) == directory).take(20).collect();
    let some = |range: std::ops::Range<usize>| {
        Directory::from_parts(
            range.map(|n| (names[n].clone(), claim(n as u64 + 1, node(1)))),
            [],
            FencingToken(20),
        )
    };
    table.replace_directory(directory, at(1), &some(0..15));
    let mut events = table.events();
    table.replace_directory(directory, at(2), &some(5..20));
    let known: Vec<Name> = table.select(b"", 100, |_, _| true).into_iter().map(|(name, _)| name).collect();
    let mut expected = names[5..].to_vec();
    expected.sort();
    assert_eq!(known, expected);
    let mut gone = 0;
    let mut came = 0;
    while let Ok(piece) = events.try_recv() {
        match &*piece {
            DirectoryEvent::Unregistered { .. } => gone += 1,
            DirectoryEvent::Registered { .. } => came += 1,
            DirectoryEvent::Updated { .. } => panic!("{piece:?}"),
        }
    }
    assert_eq!((gone, came), (5, 5));
}

#[test]
fn steps_are_never_sent_across_a_time_in_which_none_were_kept() {
    let table = table_of(&[node(1)]);
    let directory = directory_of(&Name::new("a").unwrap());
    for (sequence, keeps_steps) in [(1, true), (2, true), (3, false), (4, true), (5, true)] {
        table.shared.keeps_steps.store(keeps_steps, Ordering::Relaxed);
        let previous = table.position(directory);
        assert!(table.apply_step(directory, previous, FencingToken(0), step(sequence, Vec::new())));
    }
    let sequences_after = |have| {
        let steps = table.steps_after(directory, have)?;
        Some(steps.iter().map(|(_, step)| step.position.sequence).collect::<Vec<_>>())
    };
    for before_gap in [LogPosition::ZERO, at(1), at(2)] {
        assert_eq!(sequences_after(before_gap), None, "the whole directory is needed after {before_gap:?}");
    }
    assert_eq!(sequences_after(at(3)), Some(vec![4, 5]));
}
