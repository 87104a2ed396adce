//! A table with files shows the same as one in memory, whatever happens to its files.

use super::*;
use crate::store::SimulatedDisk;

fn bytes<'a>(rows: impl IntoIterator<Item = &'a Row>) -> Vec<&'a [u8]> {
    rows.into_iter().map(Row::as_bytes).collect()
}

/// Compares lookups, and scans with random bounds.
fn compare(table: &Table, expected: &Table, random: &mut SmallRng) {
    let [low, high] = [(); 2].map(|()| [b'a' + random.random_range(0..6)]);
    let id = format!("k{}/{}", low[0] % 2, low[0]);
    let collection = CollectionId([random.random_range(0..2); 16]);
    let bounds = (bound(&low, random), bound(&high, random));
    let is_descending = random.random();
    let read = |table: &Table| {
        let entities = table.entity(&id)?.map(Ok).into_iter().chain(table.entities(&id[..3], &id));
        let entities: Result<Vec<_>, TableError> = entities.map(|it| Ok(it?.as_bytes().to_vec())).collect();
        let rows = [
            Vec::from_iter(table.value(&low)?),
            Vec::from_iter(table.item(collection, &high)?),
            table.items(collection, bounds, is_descending).collect::<Result<_, _>>()?,
            table.values(bounds.0).collect::<Result<_, _>>()?,
        ];
        Ok::<_, TableError>((entities?, rows.map(|rows| bytes(&rows).concat())))
    };
    let expected = read(expected);
    // A read from the caches fails, or is right.
    assert!(from_caches(|| read(table)).is_none_or(|found| found == expected));
    assert_eq!(read(table), expected);
    assert!(expected.is_ok());
}

/// Sends the rows one cell at a time, and sometimes begins again after the last key.
fn stream(rows: &Rows, since: Option<LogPosition>, arriving: &mut Arriving, random: &mut SmallRng) {
    'resume: while let Some(block) = rows.blocks(since, arriving.last_key()).next_block().unwrap() {
        let mut rest = &*block;
        while !rest.is_empty() {
            let before = rest;
            cell::Cell::take(&mut rest).unwrap();
            arriving.add(&before[..before.len() - rest.len()]).unwrap();
            if random.random_ratio(1, 4) {
                continue 'resume;
            }
        }
    }
}

/// Takes random steps with a primary, and repeats its writes in a table without files.
fn run(dir: &DataDir, seed: u64, steps: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut files = files_in(dir);
    let mut table = Table::default();
    let memory = Table::default();
    let mut writer = table.begin_overlay();
    let mut memory_writer = memory.begin_overlay();
    let mut committed = Model::default();
    let mut logged = Model::default();
    let mut entries = VecDeque::new();
    let mut applied = 0;
    let mut merge = None::<Merge>;
    let mut behind = None::<(Rows, u64)>;
    let mut merges = 0;
    let mut deltas = 0;

    for step in 0..steps {
        let mut next = None;
        match random.random_range(0..100) {
            0..36 => {
                let changes: Vec<_> =
                    (0..random.random_range(1..4)).map(|_| change(&mut logged, &mut random)).collect();
                let position = at(applied + entries.len() as u64 + 1);
                for writer in [&writer, &memory_writer] {
                    writer.log(position, changes.iter().map(|(part, bytes)| (*part, &**bytes)));
                }
                entries.push_back((changes, logged.clone()));
            }
            36..76 => {
                let Some((changes, model)) = entries.pop_front() else { continue };
                (applied, committed) = (applied + 1, model);
                for table in [&table, &memory] {
                    table
                        .apply(Some(at(applied)), changes.iter().map(|(part, bytes)| (*part, &**bytes)))
                        .unwrap();
                }
            }
            76..82 => drop(table.freeze(&files, at(applied))),
            82..88 => drop(table.write_frozen().unwrap()),
            88..93 => match merge.take() {
                Some(merge) => {
                    merge.run().unwrap();
                    merges += 1;
                }
                None => merge = table.begin_merge(random.random_ratio(1, 3), u64::MAX),
            },
            93 => files.remove_unused(),
            94 => {
                let manifest = checkpoint(&table, &files, applied).manifest();
                assert_eq!(table.lens(), memory.lens(), "seed {seed}, step {step}");
                if random.random() {
                    files.close();
                    (files, behind) = (files_in(dir), None);
                    next = Some(open(&files, manifest).unwrap());
                    files.remove_unopened().unwrap();
                }
            }
            _ => {
                let rows = table.committed();
                let Some((previous, sequence)) = behind.take() else {
                    behind = Some((rows, applied));
                    continue;
                };
                let since = Some(at(sequence)).filter(|since| rows.has_changes_since(*since, at(applied)));
                deltas += u32::from(since.is_some());
                let disk = random.random_ratio(3, 4).then(|| Destination {
                    files: Arc::clone(&files),
                    buffer_len: random.random_range(500..4000),
                });
                let mut arriving =
                    Arriving::new(since.map_or_else(Rows::default, |_| previous), at(applied), disk);
                stream(&rows, since, &mut arriving, &mut random);
                let copy = Table::of(arriving.finish(rows.version()).unwrap());
                assert_eq!(shown(&copy), committed, "seed {seed}, step {step}, since {since:?}");
                assert_eq!(hash(&copy.committed()), hash(&rows), "seed {seed}, step {step}");
                next = random.random_ratio(1, 4).then_some(copy);
            }
        }

        if let Some(next) = next {
            (table, merge, logged) = (next, None, committed.clone());
            (writer, memory_writer) = (table.begin_overlay(), memory.begin_overlay());
            entries.clear();
        }

        compare(&table, &memory, &mut random);
        compare(writer.table(), memory_writer.table(), &mut random);
        if step % 3 == 0 {
            assert_eq!(
                (&shown(writer.table()), &shown(&table)),
                (&logged, &committed),
                "seed {seed}, step {step}"
            );
            assert_eq!(hash(&table.committed()), hash(&memory.committed()), "seed {seed}, step {step}");
        }
    }

    assert!(merges > 0 && deltas > 0, "{merges} merges, {deltas} streams of changes");
}

#[test]
#[ignore = "slow: .ci/run simulated runs it"]
fn a_table_on_a_simulated_disk_agrees_with_one_in_memory() {
    (0..4).for_each(|seed| run(&DataDir::Simulated(SimulatedDisk::default()), seed, 1500));
}

#[test]
fn a_table_on_a_real_disk_agrees_with_one_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    run(&DataDir::Real(dir.path().into()), 10, 1500);
}
