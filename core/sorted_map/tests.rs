//! Compares the map with `BTreeMap`.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn assert_same(map: &SortedMap<u16, u32>, model: &BTreeMap<u16, u32>) {
    assert!(map.iter().eq(model));
    assert!(map.keys().eq(model.keys()));
    assert!(map.values().eq(model.values()));
    assert!(map.clone().into_iter().eq(model.clone()));
    assert_eq!(map.iter().skip(1).len(), model.iter().skip(1).len());
    assert_eq!(format!("{map:?}"), format!("{model:?}"));
    assert_eq!(*map, model.clone().into_iter().rev().collect());
    assert!(map.chunks.iter().all(|chunk| (1..=CHUNK_LEN_MAX).contains(&chunk.len())));
}

#[test]
fn random_changes_have_the_results_of_a_b_tree() {
    let mut rng = SmallRng::seed_from_u64(7);
    let mut map = SortedMap::new();
    let mut model = BTreeMap::new();
    let mut chunks_max = 0;
    let mut times_emptied = 0;

    for step in 0..40_000 {
        // The map grows and shrinks in turns, so that chunks split and vanish.
        let is_growing = step % 4_000 < 2_000;
        let key = rng.random_range(0..2_000);
        match (rng.random_range(0..8), is_growing) {
            (0..4, true) => assert_eq!(map.insert(key, step), model.insert(key, step)),
            (4..6, true) => assert_eq!(map.entry(key).or_insert(step), model.entry(key).or_insert(step)),
            (0..6, false) => assert_eq!(map.pop_first(), model.pop_first()),
            (6, _) => assert_eq!(map.remove(&key), model.remove(&key)),
            _ => assert_eq!(map.get_mut(&key), model.get_mut(&key)),
        }

        assert_eq!(map.len(), model.len());
        assert_eq!(map.get(&key), model.get(&key));
        assert_eq!(map.get_key_value(&key), model.get_key_value(&key));
        assert_eq!(map.first_key_value(), model.first_key_value());
        assert_eq!(map.last_key_value(), model.last_key_value());
        if step % 500 == 499 {
            assert_same(&map, &model);
            chunks_max = chunks_max.max(map.chunks.len());
            times_emptied += usize::from(map.is_empty());
        }
    }
    assert!(chunks_max > 10 && times_emptied > 5, "{chunks_max} chunks, emptied {times_emptied} times");
}

#[test]
fn retain_visits_each_entry_once_in_its_order() {
    let choices: [fn(u16) -> bool; 5] =
        [|_| true, |_| false, |key| key % 2 == 0, |key| key % 200 < 3, |key| !(100..900).contains(&key)];
    for is_kept in choices {
        let mut model: BTreeMap<u16, u32> = (0..1_000).map(|key| (key, 0)).collect();
        let mut map: SortedMap<u16, u32> = model.clone().into_iter().collect();

        let mut visited = Vec::new();
        map.retain(|key, value| {
            visited.push(*key);
            *value += 1;
            is_kept(*key)
        });
        model.retain(|key, _| is_kept(*key));
        model.values_mut().for_each(|value| *value += 1);

        assert_eq!(visited, Vec::from_iter(0..1_000));
        assert_same(&map, &model);
    }
}

#[test]
fn a_map_that_loses_most_entries_frees_their_memory() {
    let mut map: SortedMap<u16, u32> = (0..10_000).map(|key| (key, 0)).collect();
    map.retain(|key, _| key % 32 == 0);

    let capacity: usize = map.chunks.iter().map(Vec::capacity).sum();
    assert!(capacity < 8 * map.len(), "room for {capacity} entries, of which {} are used", map.len());
}
