//! Patches and texts under seeded changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{ClusterId, Generation, LogPosition};
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::names::arbiter::kept::Contents;
use tumen_core::names::{FencingToken, Meta, Name, directories};
use tumen_core::time::UnixMillis;

use super::patch::Patch;
use super::text::{Draft, Header, decode};
use crate::codec;

fn noise(random: &mut StdRng, len: usize) -> Vec<u8> {
    (0..len).map(|_| random.random()).collect()
}

/// Replaces a range with new bytes, with zeros, or with another range.
fn edit(random: &mut StdRng, bytes: &mut Vec<u8>, len_max: usize) {
    let len = random.random_range(0..len_max);
    let fresh = match random.random_range(0..4) {
        0 => vec![0; len],
        1 => bytes[..len.min(bytes.len())].to_vec(),
        _ => noise(random, len),
    };
    let from = random.random_range(0..=bytes.len());
    let to = bytes.len().min(from + random.random_range(0..len_max));
    bytes.splice(from..to, fresh);
}

fn copy_with(value: &[u8]) -> ClusterCopy {
    let meta = Meta { value: Bytes::copy_from_slice(value), number: FencingToken(1) };
    let contents = Contents::of(&BTreeMap::new(), BTreeMap::from([(Name::new("key").unwrap(), meta)]));
    let position = LogPosition { sequence: 1, ..LogPosition::ZERO };

    let mut copy = ClusterCopy::new(Lineage { cluster: ClusterId(1), generation: Generation::ZERO });
    assert!(copy.update_directory(directories().next().unwrap(), position, Arc::new(contents)));
    copy
}

#[test]
fn a_patch_gives_the_new_bytes() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut new = Vec::new();
        for _ in 0..10 {
            let old = new.clone();
            for _ in 0..random.random_range(0..4) {
                edit(&mut random, &mut new, 200);
            }
            let patch = Patch::between(&old, &Bytes::copy_from_slice(&new));
            assert_eq!(patch.apply(&old, new.len()).as_ref(), Some(&new), "seed {seed}");
        }
    }
}

#[test]
fn a_patch_among_similar_children_is_short() {
    let args = noise(&mut StdRng::seed_from_u64(0), 200);
    let old: Vec<u8> = (0..2000).flat_map(|nth| [format!("job-{nth}").as_bytes(), &args].concat()).collect();
    let mut new = old.clone();
    new.insert(100_000, 7);

    let patch = Patch::between(&old, &new.into());
    assert!(codec::packed_len(&patch) < 100, "{}", codec::packed_len(&patch));
    assert_eq!(patch.apply(&old[1..], usize::MAX), None);
    assert_eq!(patch.apply(&old, old.len()), None);
}

#[test]
fn head_and_parts_give_each_copy_back() {
    let mut random = StdRng::seed_from_u64(0);
    let mut value = noise(&mut random, 20_000);
    let mut places: BTreeMap<usize, Arc<str>> = BTreeMap::new();
    let mut header = Header::default();
    let mut stages = Vec::new();
    let mut depths = BTreeSet::new();
    for id in 0..20 {
        edit(&mut random, &mut value, 1000);
        let copy = copy_with(&value);
        let writes =
            Draft::new(&copy, id, UnixMillis(id)).unwrap().in_parts(0, &header.parts, &stages, &[]).unwrap();
        if let Some((place, part)) = writes.part {
            assert!(header.parts.iter().all(|link| link.place != place));
            places.insert(place, part.into());
        }

        header = Header::parse(&writes.head).unwrap();
        assert_eq!(header.time, Some(UnixMillis(id)));
        depths.insert(header.parts.len());
        let mut texts: Vec<_> = header.parts.iter().map(|link| Arc::clone(&places[&link.place])).collect();
        texts.push(writes.head.into());
        let (read, next_stages) = decode(&texts).unwrap();
        assert!(read == copy, "step {id}");
        stages = next_stages;
    }
    assert_eq!(depths, BTreeSet::from([1, 2, 3]));
}

#[test]
fn a_damaged_head_gives_no_other_copy() {
    let copy = copy_with(&noise(&mut StdRng::seed_from_u64(0), 100));
    let writes = Draft::new(&copy, 1, UnixMillis(1)).unwrap().in_parts(0, &[], &[], &[]).unwrap();
    let part = Arc::from(writes.part.unwrap().1);
    let head = writes.head;

    for at in 0..head.len() {
        let changed =
            ["", "9", "ü", " ", ","].map(|letter| format!("{}{letter}{}", &head[..at], &head[at + 1..]));
        for damaged in changed.iter().map(String::as_str).chain([&head[..at]]) {
            let read = Header::parse(damaged).and_then(|_| decode(&[Arc::clone(&part), damaged.into()]));
            assert!(read.is_none_or(|(read, _)| read == copy), "{damaged}");
        }
    }
}
