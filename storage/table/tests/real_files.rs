//! The real format of files: many blocks, long keys, and damage.

use std::fs;

use super::*;

const ID: CollectionId = CollectionId([1; 16]);

type Map = BTreeMap<Vec<u8>, Row>;

fn real_dir() -> (tempfile::TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::Real(temp.path().into());
    (temp, dir)
}

/// Writes an item and a value. Version 0 deletes them.
fn write(table: &Table, map: &mut Map, key: &[u8], version: u64) {
    let row = match version {
        0 => Row::deletion(key),
        _ => ValueRow { version, bytes: &[7; 20], ..ValueRow::default() }.to_row(key),
    };
    map.remove(key);
    map.extend((version > 0).then(|| (key.to_vec(), row.clone())));
    table.write(Write::Item(ID, row.clone()));
    table.write(Write::Value(row));
}

fn same<'a>(found: impl IntoIterator<Item = Row>, expected: impl IntoIterator<Item = &'a Row>) -> bool {
    found.into_iter().map(|row| row.as_bytes().to_vec()).eq(expected.into_iter().map(Row::as_bytes))
}

/// Looks up `low`, and compares the first rows of scans between the keys.
fn compare(table: &Table, map: &Map, [low, high]: [&[u8]; 2], random: &mut SmallRng) {
    assert!(
        same(table.value(low).unwrap(), map.get(low)) && same(table.item(ID, low).unwrap(), map.get(low))
    );
    let bounds = (bound(low, random), bound(high, random));
    let within = || {
        (!is_empty(bounds)).then(|| map.range::<[u8], _>(bounds)).into_iter().flatten().map(|(_, row)| row)
    };
    assert!(same(all(table.items(ID, bounds, false).take(70)), within().take(70)));
    assert!(same(all(table.items(ID, bounds, true).take(70)), within().rev().take(70)));
    let from = map.range::<[u8], _>((bounds.0, Unbounded)).map(|(_, row)| row);
    assert!(same(all(table.values(bounds.0).take(5)), from.take(5)));
}

#[test]
fn a_large_table_is_read_from_any_key_in_both_directions() {
    let (_temp, dir) = real_dir();
    let mut random = SmallRng::seed_from_u64(1);
    let table = Table::default();
    let files = files_in(&dir);
    let mut map = Map::new();
    let key = |number: u64| format!("key-{number:08}").into_bytes();
    (1..=30_000).for_each(|number| write(&table, &mut map, &key(2 * number), number));
    checkpoint(&table, &files, 1);
    for _ in 0..500 {
        write(&table, &mut map, &key(random.random_range(0..60_000)), random.random_range(0..2));
    }
    let table = open(&files_in(&dir), checkpoint(&table, &files, 2).manifest()).unwrap();
    for low in (0..300_u64).map(|nth| nth * 201).chain([1, 2, 59_999, 60_000, 60_001]) {
        let high = (low + random.random_range(0..150)).saturating_sub(5);
        compare(&table, &map, [&key(low), &key(high)], &mut random);
    }
    // Some of these lie between two blocks.
    for key in (20_000..32_000).map(key) {
        assert!(same(table.value(&key).unwrap(), map.get(&key)));
    }
    assert!(same(all(table.items(ID, (Unbounded, Unbounded), true)), map.values().rev()));
    assert!(same(all(table.values(Unbounded)), map.values()));
}

#[test]
fn a_read_from_the_caches_never_reaches_the_disk_and_removed_files_leave_them() {
    let (_temp, dir) = real_dir();
    let table = Table::default();
    let mut map = Map::new();
    let files = files_in(&dir);
    let key = |number: u64| number.to_be_bytes();
    (1..=30_000).for_each(|number| write(&table, &mut map, &key(number), number));
    checkpoint(&table, &files, 1);
    let cached = |number| from_caches(|| table.item(ID, &key(number)).ok().flatten());
    assert!(cached(7).is_none());
    table.item(ID, &key(7)).unwrap();
    assert!(same(cached(8).unwrap(), map.get(&key(8)[..])));
    assert!(cached(20_000).is_none() && table.damage().is_none());

    (2..=30_000).for_each(|number| write(&table, &mut map, &key(number), 0));
    checkpoint(&table, &files, 2);
    table.begin_merge(true, u64::MAX).unwrap().run().unwrap();
    assert!(files.stats().cached_len > 1 << 20);
    files.remove_unused();
    assert_eq!(files.stats().cached_len, 0);
    assert!(same(table.item(ID, &key(1)).unwrap(), map.values()) && same(cached(1).unwrap(), map.values()));
}

#[test]
fn long_keys_that_share_their_beginning_stay_apart_and_in_order() {
    let (_temp, dir) = real_dir();
    let mut random = SmallRng::seed_from_u64(1);
    let table = Table::default();
    let files = files_in(&dir);
    let mut map = Map::new();
    // In a file, 18 bytes precede the key of an item and one that of a value.
    let lens = [1, 2029, 2030, 2031, 2046, 2047, 2048, 2049, 2056, 65_536];
    let with_ends = |len: usize| [0, b'm', u8::MAX].map(|last| [vec![b'm'; len - 1], vec![last]].concat());
    let keys: Vec<_> = lens.into_iter().flat_map(with_ends).collect();
    for sequence in 1..=5 {
        for key in &keys {
            if random.random() {
                write(&table, &mut map, key, random.random_range(0..4));
            }
        }
        checkpoint(&table, &files, sequence);
        if sequence == 4 {
            table.begin_merge(true, u64::MAX).unwrap().run().unwrap();
        }
        for low in &keys {
            compare(&table, &map, [low, &keys[random.random_range(0..keys.len())]], &mut random);
        }
    }
}

#[test]
fn a_damaged_file_gives_an_error_or_the_right_rows() {
    let (temp, dir) = real_dir();
    let mut random = SmallRng::seed_from_u64(1);
    let table = Table::default();
    let mut map = Map::new();
    (1..=10).for_each(|number| write(&table, &mut map, &[number], number.into()));
    let manifest = checkpoint(&table, &files_in(&dir), 1).manifest();
    let path = fs::read_dir(temp.path().join(engine::DIR_NAME)).unwrap().next().unwrap().unwrap().path();
    let intact = fs::read(&path).unwrap();
    let expected_hash = hash(&table.committed()).unwrap();

    let read = || {
        let table = open(&files_in(&dir), manifest.clone())?;
        let scan = |is_descending| {
            table.items(ID, (Unbounded, Unbounded), is_descending).collect::<Result<Vec<_>, _>>()
        };
        let mut results = vec![
            hash(&table.committed()).map(|hash| hash == expected_hash),
            scan(false).map(|rows| same(rows, map.values())),
            scan(true).map(|rows| same(rows, map.values().rev())),
        ];
        results.extend((0..12).map(|key| table.value(&[key]).map(|row| same(row, map.get(&[key][..])))));
        assert_eq!(table.damage().is_some(), results.iter().any(Result::is_err));
        Ok(results)
    };
    let is_rejected = |what: &str| {
        let results = read().unwrap_or_else(|error| vec![Err(error)]);
        assert!(
            results.iter().all(|it| matches!(it, Ok(true) | Err(TableError::Damaged(_)))),
            "{what}: {results:?}"
        );
        results.iter().any(Result::is_err)
    };

    assert!(!is_rejected("intact"));
    let mut rejected = 0;
    for place in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[place] ^= random.random_range(1..=u8::MAX);
        fs::write(&path, bytes).unwrap();
        rejected += usize::from(is_rejected(&format!("byte {place} of {}", intact.len())));
    }
    assert!(rejected > intact.len() / 2, "{rejected}");

    for len in (0..intact.len()).step_by(100) {
        fs::write(&path, &intact[..len]).unwrap();
        assert!(is_rejected("truncated"));
    }

    fs::remove_file(&path).unwrap();
    assert!(is_rejected("removed"));
}
