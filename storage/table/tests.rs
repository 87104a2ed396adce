mod damage;
mod model;
mod real_files;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tumen_core::entities::Reminders;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::requests::Envelope;
use tumen_core::storage::MemoryBudget;
use tumen_core::table::values::ValueRow;
use tumen_core::table::{CollectionId, Row, collections};
use tumen_core::wire::StableHasher;
use tumen_core::{Epoch, UnixMillis};

use super::*;
use crate::store::DataDir;

/// Everything that a table shows, as plain maps.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    /// With the time of their reminder.
    entities: BTreeMap<String, u64>,
    items: BTreeMap<(u8, Vec<u8>), Vec<u8>>,
    values: BTreeMap<Vec<u8>, u64>,
    version: u64,
}

fn record(id: &str, due: u64) -> EntityRecord {
    let mut reminders = Reminders::default();
    reminders.set(UnixMillis(0), "r", Duration::from_millis(due), true).unwrap();
    let owned = CollectionId([id.bytes().fold(0, u8::wrapping_add) | 2; 16]);
    EntityRecord::owning(id, 7, b"state", &reminders, &[owned])
}

/// Makes a random change of the model, and returns it as a log entry has it.
fn change(model: &mut Model, random: &mut SmallRng) -> (Part, Vec<u8>) {
    let key = vec![b'a' + random.random_range(0..6)];
    let number = random.random_range(1..100);
    let id = format!("k{}/{}", key[0] % 2, key[0]);
    let collection = random.random_range(0..2);
    let items = |item: Row| {
        let mut change = Vec::new();
        collections::put_items(&mut change, CollectionId([collection; 16]), [&item]);
        (Part::Entities, change)
    };

    match random.random_range(0..12) {
        0..2 => {
            model.entities.insert(id.clone(), number);
            (Part::Entities, record(&id, number).as_bytes().into())
        }
        2 => {
            model.entities.remove(&id);
            (Part::Entities, EntityRecord::deletion(&id).as_bytes().into())
        }
        3..7 => {
            model.items.insert((collection, key.clone()), vec![number as u8]);
            items(Row::put(&key, &[&[number as u8]]))
        }
        7 => {
            model.items.remove(&(collection, key.clone()));
            items(Row::deletion(&key))
        }
        8 => {
            model.items.retain(|(owner, _), _| *owner != collection);
            (Part::Entities, collections::clear([CollectionId([collection; 16])]).unwrap())
        }
        9 => {
            model.values.remove(&key);
            (Part::Values, [&[1, 0, 0, 0][..], &1_u64.to_le_bytes(), &key].concat())
        }
        format => {
            model.version += 1;
            model.values.insert(key.clone(), model.version);
            let previous = [&[0; 4][..], &1_u64.to_le_bytes(), &key, &[0; 16]].concat();
            let row = ValueRow { version: model.version, ..ValueRow::default() }.to_row(&key);
            (Part::Values, if format == 10 { previous } else { row.as_bytes().into() })
        }
    }
}

fn all<R>(rows: impl Iterator<Item = Result<R, TableError>>) -> Vec<R> {
    rows.map(Result::unwrap).collect()
}

fn shown(table: &Table) -> Model {
    let mut model = Model { version: table.read().version(), ..Model::default() };
    let mut reminders: Vec<_> = table.read().reminders().cloned().collect();
    let in_files = all(table.stored_reminders(ReminderOrder::Due, UnixMillis(0), "").1);
    assert!(reminders.is_sorted() && in_files.is_sorted());
    if let Some((due, _)) = in_files.first() {
        assert!(table.read().stored_reminder_times().unwrap().0 <= *due);
    }
    reminders.extend(in_files);
    model.entities.extend(reminders.iter().map(|(due, record)| (record.id().to_owned(), due.0)));
    assert_eq!(reminders.len(), model.entities.len());
    let entities = all(table.entities("", ""));
    assert!(
        entities
            .iter()
            .filter(|it| it.reminders().first().is_some())
            .map(EntityRecord::id)
            .eq(model.entities.keys())
    );
    assert!(entities.iter().all(|it| table.entity(it.id()).unwrap().unwrap().as_bytes() == it.as_bytes()));
    let counts = table.entity_counts().unwrap();
    assert_eq!(counts.values().sum::<u64>(), entities.len() as u64);
    for (kind, count) in counts {
        assert_eq!(table.entities(&kind, "").count() as u64, count);
    }
    for collection in 0..2 {
        let items = |is_descending| {
            all(table.items(CollectionId([collection; 16]), (Unbounded, Unbounded), is_descending))
        };
        let up = items(false);
        assert!(up.is_sorted() && items(true).iter().rev().eq(&up));
        model.items.extend(up.iter().map(|item| ((collection, item.key().into()), item.value().into())));
    }
    let values = all(table.values(Unbounded));
    model.values.extend(values.iter().map(|row| (row.key().into(), ValueRow::of(row).unwrap().version)));
    model
}

fn at(sequence: u64) -> LogPosition {
    LogPosition::new(Epoch(1), sequence)
}

fn files_in(dir: &DataDir) -> Arc<TableFiles> {
    Arc::new(TableFiles::new(dir.clone(), MemoryBudget(16 << 20)))
}

fn checkpoint(table: &Table, files: &Arc<TableFiles>, sequence: u64) -> Arc<Stored> {
    table.write_frozen().unwrap();
    table.freeze(files, at(sequence)).unwrap();
    table.write_frozen().unwrap().unwrap()
}

fn open(files: &Arc<TableFiles>, mut manifest: bytes::Bytes) -> Result<Table, TableError> {
    Ok(Table::of(Rows::of(Stored::open(files, &mut manifest)?.unwrap())))
}

fn hash(rows: &Rows) -> Result<u64, TableError> {
    let mut hasher = StableHasher::new();
    rows.hash(&mut hasher).map(|()| hasher.finish())
}

fn bound<'a>(key: &'a [u8], random: &mut SmallRng) -> Bound<&'a [u8]> {
    [Unbounded, Included(key), Included(key), Excluded(key), Excluded(key)][random.random_range(0..5)]
}

#[test]
#[ignore = "slow: .ci/run simulated runs it"]
fn primary_and_replica_agree_with_a_model_while_entries_are_logged_committed_and_lost() {
    let primary = Table::default();
    let replica = Table::default();
    let mut random = SmallRng::seed_from_u64(1);
    let mut writer = primary.begin_overlay();
    let mut committed = Model::default();
    let mut logged = Model::default();
    let mut entries = VecDeque::new();

    for sequence in 1..10_000 {
        match random.random_range(0..100) {
            0 => {
                let previous = writer.table().clone();
                drop(writer);
                assert!(previous.read().is_fenced());
                (writer, logged) = (primary.begin_overlay(), committed.clone());
                entries.clear();
            }
            1..50 => {
                let changes: Vec<_> =
                    (0..random.random_range(1..4)).map(|_| change(&mut logged, &mut random)).collect();
                let position = LogPosition::new(Epoch(1), sequence);
                writer.log(position, changes.iter().map(|(part, bytes)| (*part, &**bytes)));
                entries.push_back((position, changes, logged.clone()));
            }
            _ => {
                let Some((position, changes, model)) = entries.pop_front() else { continue };
                for table in [&primary, &replica] {
                    table
                        .apply(Some(position), changes.iter().map(|(part, bytes)| (*part, &**bytes)))
                        .unwrap();
                }
                committed = model;
            }
        }

        assert_eq!((shown(writer.table()), shown(&primary)), (logged.clone(), committed.clone()));
        let snapshot = replica.committed().encode_entities().unwrap();
        let restored = Table::default();
        assert_eq!(snapshot, primary.committed().encode_entities().unwrap());
        assert_eq!(snapshot.len(), replica.read().stored_len(Part::Entities));
        restored.load(Part::Entities, &snapshot).unwrap();
        assert_eq!(
            Model { values: committed.values.clone(), version: committed.version, ..shown(&restored) },
            committed
        );
    }
}

#[test]
fn damaged_bytes_are_rejected_or_usable() {
    let table = Table::default();
    let mut random = SmallRng::seed_from_u64(1);
    let mut model = Model::default();
    let changes: Vec<_> = (0..40).map(|_| change(&mut model, &mut random)).collect();
    table.apply(None, changes.iter().map(|(part, bytes)| (*part, &**bytes))).unwrap();
    let snapshot = table.committed().encode_entities().unwrap();
    let mut rejected = 0;
    for _ in 0..20_000 {
        let mut bytes = snapshot.clone();
        let (part, mut change) = changes[random.random_range(0..40)].clone();
        let at = random.random_range(0..bytes.len());
        let in_change = random.random_range(0..change.len());
        (bytes[at], change[in_change]) = random.random();
        assert!(Envelope::decode(&bytes[at..]).is_none_or(|envelope| !envelope.key.is_empty()));
        assert!(ExportPart::decode(&bytes[at..]).is_none_or(|part| !part.id().is_empty()));
        let read = Table::default();
        match read
            .load(Part::Entities, &bytes)
            .and_then(|()| read.apply(None, [(part, &*change)].into_iter()))
        {
            Ok(()) => {
                assert!(
                    all(read.entities("", "")).iter().all(|one| one.collections().all(|id| one.owns(id)))
                );
            }
            Err(_) => rejected += 1,
        }
    }
    assert!(rejected > 5000, "{rejected}");
}
