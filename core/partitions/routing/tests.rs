use super::*;
use crate::cluster::membership::member::Status;
use crate::partitions::test_snapshots::{boot, test_snapshot};

/// The last three user partitions have no primary: the first replica's node is lost or away, or there are no replicas.
fn snapshot() -> Snapshot {
    let members = [
        (boot("a", 7), Status::Up),
        (boot("b", 1), Status::Leaving),
        (boot("c", 4), Status::Lost),
        (boot("d", 2), Status::Away),
    ];
    let users = vec![
        (vec![0, 1], 5),
        (vec![1, 0, 2], 1),
        (vec![0, 2], 9),
        (vec![2, 0], 3),
        (vec![3, 1], 2),
        (vec![], 0),
    ];
    let names = vec![(vec![1], 8), (vec![2], 4)];
    test_snapshot(12, &members, &[(GroupId::Users, users), (GroupId::Names, names)])
}

#[test]
fn the_table_has_the_primary_and_the_epoch_of_every_partition() {
    let snapshot = snapshot();
    let table = RoutingTable::new(&snapshot);
    assert_eq!(table.version(), snapshot.version);
    let members: Vec<_> = snapshot.members.iter().map(|member| member.id().clone()).collect();
    assert_eq!(table.nodes(), members);
    for group in &snapshot.groups {
        assert_eq!(table.partitions(group.id), Some(group.spec.partitions));
    }
    for (partition, _) in snapshot.partitions() {
        let route = table.primary_of(partition);
        let expected = snapshot.primary_of(partition).map(|(primary, epoch)| ResolvedRoute {
            partition,
            epoch,
            primary,
        });
        assert_eq!(route, expected.ok_or(RouteError::NoPrimary(partition)));
        let fence = Fence { generation: snapshot.generation, epoch: Epoch::ZERO, partition };
        let expected = expected.map(|route| Fence { epoch: route.epoch, ..fence });
        assert_eq!(table.fence_of(partition), expected.ok_or(RouteError::NoPrimary(partition)));
    }
    let unserved = snapshot.partitions().filter(|(id, _)| table.primary_of(*id).is_err());
    let unserved: Vec<_> = unserved.map(|(id, _)| id.to_string()).collect();
    assert_eq!(unserved, ["partition-3", "partition-4", "partition-5", "names-1"]);
}

#[test]
fn a_key_is_located_where_its_partition_is_served() {
    let snapshot = snapshot();
    let table = RoutingTable::new(&snapshot);
    let mut met = [false; 6];
    for number in 0..100 {
        let key = format!("user:{number}");
        let index = Partitioner::Hash.partition_of(key.as_bytes(), 6).unwrap();
        met[index as usize] = true;
        assert_eq!(table.partition_of(GroupId::Users, key.as_bytes()), Ok(PartitionId::user(index)));
        assert_eq!(table.locate(key.as_bytes()), table.primary_of(PartitionId::user(index)));
    }
    assert_eq!(met, [true; 6]);
}

#[test]
fn keys_and_partitions_without_a_snapshot_or_a_primary_have_no_route() {
    let empty = RoutingTable::default();
    let table = RoutingTable::new(&snapshot());
    assert_eq!(
        (empty.version(), empty.nodes(), empty.partitions(GroupId::Users)),
        (Version::ZERO, &[][..], None)
    );
    assert_eq!(empty.locate(b"user:1"), Err(RouteError::NoPlan));
    let beyond = PartitionId::user(6);
    assert_eq!(empty.primary_of(beyond), Err(RouteError::NoPlan));
    assert_eq!(table.primary_of(beyond), Err(RouteError::NoPrimary(beyond)));
    let longest = vec![b'k'; KEY_LEN_MAX + 1];
    assert!(table.partition_of(GroupId::Users, &longest[1..]).is_ok());
    assert_eq!(table.locate(&longest), Err(RouteError::KeyTooLong(KEY_LEN_MAX + 1)));
}
