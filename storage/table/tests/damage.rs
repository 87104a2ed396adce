//! Tables with the same log and different files are damaged, and fill their gaps from each other.

use std::fs;

use tumen_core::table::KeyRange;

use super::*;

const KEYS: u8 = 40;

/// The values by the keys of their cells.
type Cells = BTreeMap<Vec<u8>, Vec<u8>>;

struct Replica {
    temp: tempfile::TempDir,
    files: Arc<TableFiles>,
    table: Table,
}

impl Replica {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let files = files_in(&DataDir::Real(temp.path().into()));
        Self { temp, files, table: Table::default() }
    }

    fn restart_with_damage(&mut self, sequence: u64, random: &mut SmallRng) {
        let stored = checkpoint(&self.table, &self.files, sequence);
        let ids: Vec<_> = stored.all_files().map(|file| file.id).collect();
        let name = engine::file_name(ids[random.random_range(0..ids.len())]);
        let path = self.temp.path().join(engine::DIR_NAME).join(name);
        let mut bytes = fs::read(&path).unwrap();
        match random.random_range(0..5) {
            0 => fs::remove_file(path).unwrap(),
            1 => fs::write(path, &bytes[..random.random_range(0..bytes.len())]).unwrap(),
            flips => {
                for _ in 1..flips {
                    let place = random.random_range(0..bytes.len());
                    bytes[place] ^= 4;
                }
                fs::write(path, bytes).unwrap();
            }
        }
        self.files = files_in(&DataDir::Real(self.temp.path().into()));
        self.table = open(&self.files, stored.manifest()).unwrap();
        self.table.check_files().unwrap();
    }

    /// The rows that scans show. Each is right, lookups agree, and each other one is named as missing.
    fn readable(&self, expected: &Cells) -> Cells {
        let ReadableTable { table, missing } = self.table.readable().unwrap();
        let mut writes: Vec<_> = all(table.values(Unbounded)).into_iter().map(Write::Value).collect();
        writes.extend(all(table.entities("", "")).into_iter().map(Write::Entity));
        for id in (1..4).map(|id| CollectionId([id; 16])) {
            writes.extend(all(table.all_items(id)).into_iter().map(|item| Write::Item(id, item)));
        }
        let mut found = Cells::new();
        writes.iter().for_each(|write| apply(&mut found, write));
        for (key, value) in &found {
            assert!(expected.get(key) == Some(value), "{key:?} is outdated or deleted");
        }
        for key in expected.keys().filter(|key| !found.contains_key(*key)) {
            assert!(missing.iter().any(|range| range.contains(key)), "{key:?} is not in {missing:?}");
        }
        for key in 0..KEYS {
            let cell_key = [cell::VALUE, key];
            match self.table.value(&[key]) {
                Ok(row) => {
                    let value = row.map(|row| row.value().to_vec());
                    assert!(
                        value.as_ref() == expected.get(&cell_key[..])
                            && value.as_ref() == found.get(&cell_key[..]),
                        "{key}"
                    );
                }
                Err(error) => {
                    assert!(error.is_damage() && !found.contains_key(&cell_key[..]), "{key}: {error}");
                }
            }
        }
        found
    }

    fn missing(&self) -> Vec<KeyRange> {
        self.table.gaps().unwrap().missing
    }

    fn mend(&self, other: &Rows, sequence: u64, applied: u64) {
        for range in self.missing() {
            assert!(self.table.mend(&other.read_page(&range).unwrap(), at(sequence), at(applied)).unwrap());
        }
    }
}

fn apply(cells: &mut Cells, write: &Write) {
    let cell = buffer::cell_of(write).unwrap();
    if let Some(id) = cell.cleared() {
        cells.retain(|key, _| cell::collection_of(key) != Some(id));
    }
    cells.remove(&*cell.key);
    cells.extend(cell.value.map(|value| (cell.key.to_vec(), value.to_vec())));
}

fn write_some(replicas: &[Replica], expected: &mut Cells, count: usize, random: &mut SmallRng) {
    for _ in 0..count {
        let key = random.random_range(0..KEYS);
        let id = CollectionId([random.random_range(1..4); 16]);
        let version = random.random_range(1..1_000_000);
        let row = match random.random_range(0..4) {
            0 => Row::deletion(&[key]),
            _ => ValueRow { version, bytes: &[7; 1500], ..ValueRow::default() }.to_row(&[key]),
        };
        let write = match random.random_range(0..60) {
            0 => Write::Clear(id),
            1..10 => Write::Entity(record(&format!("a/{key}"), version)),
            10..40 => Write::Item(id, row),
            _ => Write::Value(row),
        };
        apply(expected, &write);
        replicas.iter().for_each(|replica| replica.table.write(write.clone()));
    }
}

/// Returns whether rows were abandoned.
fn damage_and_repair(random: &mut SmallRng) -> bool {
    let mut replicas = [Replica::new(), Replica::new()];
    let mut expected = Cells::new();
    for sequence in 1..=4 {
        write_some(&replicas, &mut expected, 60, random);
        for replica in replicas.iter().filter(|_| random.random()) {
            checkpoint(&replica.table, &replica.files, sequence);
        }
    }
    replicas.iter_mut().for_each(|replica| replica.restart_with_damage(4, random));
    let [one, other] = &replicas;
    // The rows that arrive are older than a run and than the buffer.
    let earlier = other.table.committed();
    write_some(&replicas, &mut expected, 15, random);
    checkpoint(&one.table, &one.files, 5);
    write_some(&replicas, &mut expected, 15, random);
    let mut intact = one.readable(&expected);
    intact.extend(other.readable(&expected));
    one.mend(&earlier, 4, 6);
    assert!(one.readable(&expected) == intact, "an intact row was not fetched");

    let lost = one.missing();
    assert_eq!(Rewrite::begin(&one.table, 1 << 20).is_ok(), lost.is_empty());
    lost.iter().for_each(|range| assert_eq!(one.table.abandon(range).unwrap(), range.end));
    other.mend(&one.table.committed(), 6, 6);
    let rewrites = replicas.each_ref().map(|replica| Rewrite::begin(&replica.table, 1 << 20).unwrap());
    write_some(&replicas, &mut intact, 15, random);
    for (replica, rewrite) in replicas.iter().zip(rewrites) {
        checkpoint(&replica.table, &replica.files, 7);
        assert!(rewrite.finish().unwrap().is_none() && !replica.table.needs_repair());
        assert!(replica.readable(&intact) == intact);
        let entities = intact.keys().filter(|key| key[0] == cell::ENTITY).count();
        assert_eq!(replica.table.entity_counts().unwrap().values().sum::<u64>(), entities as u64);
        assert_eq!(
            all(replica.table.stored_reminders(ReminderOrder::Due, UnixMillis(0), "").1).len(),
            entities
        );
    }
    assert_eq!(hash(&one.table.committed()).unwrap(), hash(&other.table.committed()).unwrap());
    !lost.is_empty()
}

#[test]
fn each_row_that_is_intact_somewhere_is_kept_and_no_outdated_one_returns() {
    let seeds = if std::env::var_os("TUMEN_LONG").is_some() { 500 } else { 16 };
    let has_loss = |seed: &usize| {
        eprintln!("seed {seed}");
        damage_and_repair(&mut SmallRng::seed_from_u64(*seed as u64))
    };
    let with_loss = (0..seeds).filter(has_loss).count();
    assert!(0 < with_loss && with_loss < seeds, "{with_loss}");
}

#[test]
fn rows_from_before_the_damaged_run_or_from_another_log_are_rejected() {
    let Replica { temp, files, table } = Replica::new();
    let put = |version| table.write(Write::Value(ValueRow { version, ..ValueRow::default() }.to_row(b"key")));
    put(1);
    checkpoint(&table, &files, 1);
    let outdated = table.committed().read_page(&KeyRange::of_all_rows()).unwrap();
    put(2);
    let stored = checkpoint(&table, &files, 2);
    let path = temp.path().join(engine::DIR_NAME).join(engine::file_name(stored.runs[0].files[0].id));
    fs::rename(&path, path.with_extension("away")).unwrap();
    let table = open(&files_in(&DataDir::Real(temp.path().into())), stored.manifest()).unwrap();
    for position in [at(1), at(3), LogPosition::new(Epoch(99), 2)] {
        assert!(!table.mend(&outdated, position, at(2)).unwrap(), "{position}");
    }
    assert!(table.value(b"key").unwrap_err().is_damage());
    fs::rename(path.with_extension("away"), &path).unwrap();
    table.check_faults().unwrap();
    assert!(!table.needs_repair());
    assert_eq!(ValueRow::of(&table.value(b"key").unwrap().unwrap()).unwrap().version, 2);
}
