//! A set of shards in a cluster with a member that doesn't know sets.

use std::sync::Arc;

use bytes::Bytes;
use tumen_core::Kind;
use tumen_core::names::children::shards::{Record, Step, name_of, next_steps};
use tumen_core::names::children::tree;
use tumen_core::names::registry::directory::Change;
use tumen_core::names::{Directory, Name, Specification};
use tumen_core::supervision::Restart;

/// Returns a directory whose only shard waits, and owns children.
fn with_owner(name: &Name, spec: &Arc<Specification>) -> Directory {
    let mut directory = Directory::default();
    directory.apply(&Change::ChildAdded { name: name.clone(), spec: Arc::clone(spec), value: Bytes::new() });
    let value = tree::Record::new(name.clone(), 1, None).encode();
    directory.apply(&Change::MetaPut { key: tree::key_of(name), value });
    directory
}

#[test]
fn a_shard_that_owns_children_keeps_its_name() {
    let spec = Arc::new(Specification::new(Kind::new("consumer").unwrap(), Bytes::new(), Restart::Permanent));
    let name = Name::new("orders").unwrap();
    let shard = name_of(&name, 0);
    let mut set = Record {
        name,
        spec,
        declared: 1,
        wanted: 1,
        count: 0,
        awaits_upgrade: true,
        paused_from: None,
        mapping: tumen_core::names::children::shards::Mapping::Ranges,
    };

    let steps = next_steps(&with_owner(&shard, &set.spec), &set);
    let [Step::Replace(_, parked)] = &steps[..] else { panic!("{steps:?}") };
    assert_ne!(parked.kind, set.spec.kind);
    let directory = with_owner(&shard, parked);
    assert_eq!(next_steps(&directory, &set), []);

    set.awaits_upgrade = false;
    assert_eq!(next_steps(&directory, &set)[1..], [Step::Replace(shard, set.spec)]);
}
