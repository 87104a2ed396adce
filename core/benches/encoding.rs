//! Cost of field names in the encoding: a small message and a state of about 10 MB, compared with bincode without
//! names.
//!
//! `cargo bench -p tumen-core --bench encoding`
#![allow(
    missing_docs,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints, and ends where it cannot go on"
)]

use std::collections::BTreeMap;
use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use serde::{Deserialize, Serialize};
use tumen_core::encoding::{decode, decode_positional, encode};

#[derive(Serialize, Deserialize)]
struct Add {
    user: String,
    item: u64,
    count: u32,
}

#[derive(Serialize, Deserialize)]
struct Cart {
    item: u64,
    count: u32,
    note: Option<String>,
    price: f64,
}

fn benches(criterion: &mut Criterion) {
    let add = Add { user: "ann-of-the-hills".into(), item: 1_234_567, count: 2 };
    compare(criterion, "message", &add);
    compare(criterion, "numbers", &[u64::MAX / 3; 8]);
    compare(criterion, "small numbers", &[1_234_567_u64; 8]);
    let cart =
        |at: u64| Cart { item: at, count: 2, note: at.is_multiple_of(4).then(|| "soon".into()), price: 0.5 };
    let state: BTreeMap<String, Vec<Cart>> =
        (0..50_000).map(|at| (format!("user-{at}"), (at..at + 6).map(cart).collect())).collect();
    compare(criterion, "state", &state);
}

fn compare<T: Serialize + for<'a> Deserialize<'a>>(criterion: &mut Criterion, name: &str, value: &T) {
    let named = encode(value).unwrap();
    let positional = bincode::serialize(value).unwrap();
    println!("{name}: {} bytes with names, {} without", named.len(), positional.len());
    let mut group = criterion.benchmark_group(name);
    group.sample_size(20).throughput(Throughput::Bytes(positional.len() as u64));
    group.bench_function("encode named", |b| b.iter(|| encode(black_box(value)).unwrap()));
    group.bench_function("encode bincode", |b| b.iter(|| bincode::serialize(black_box(value)).unwrap()));
    group.bench_function("decode named", |b| b.iter(|| decode::<T>(black_box(&named)).unwrap()));
    group.bench_function("decode positional", |b| {
        b.iter(|| decode_positional::<T>(black_box(&positional)).unwrap());
    });
    group.bench_function("decode bincode", |b| {
        b.iter(|| bincode::deserialize::<T>(black_box(&positional)).unwrap());
    });
    group.finish();
}

criterion_group!(all, benches);
criterion_main!(all);
