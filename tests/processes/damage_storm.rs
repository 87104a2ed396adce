//! A seeded storm of flipped bits, truncated files, missing files and transient errors, after which the test does what
//! `tumen doctor` advises. A row that is intact on some replica is served again, no wrong value is served, and whatever
//! is lost is reported.
//!
//! A seed decides the size of the cluster, the writes and the faults. The bytes that a fault meets also depend on timing.
//! `TUMEN_SEEDS` sets the number of seeds, and `TUMEN_FIRST_SEED` the first one.

mod faults;
mod operator;
mod scenarios;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, Options, PATIENCE, check, quick_or_long, wait_until};

use self::operator::Operator;
use crate::damaged_start::{files, run};
use crate::failing_disk::FailingDisk;
use crate::table_files::value;

const ROWS: usize = 120;
const VALUE_LEN: usize = 10_000;
/// Time without a write after which the manifest names all records, and the states all table files.
const QUIET_FOR: Duration = Duration::from_millis(1500);

/// The model of one key.
struct Row {
    key: usize,
    partition: String,
    /// All acknowledged values, the newest last.
    values: Vec<Vec<u8>>,
}

struct Storm {
    chance: SeededRng,
    cluster: Cluster,
    disks: Vec<FailingDisk>,
    rows: Vec<Row>,
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn the_advice_of_doctor_saves_each_intact_row_and_names_each_lost_one() {
    for seed in tumen_harness::storm_seeds(2, 30) {
        let mut storm = Storm::new(seed);
        for round in 0..quick_or_long(1, 3) {
            eprintln!("seed {seed}, round {round}, {} nodes", storm.cluster.len());
            storm.run_round(round);
        }
    }
}

impl Storm {
    fn new(seed: u64) -> Self {
        let nodes = 1 + seed as usize % 3;
        let mode = if seed % 4 == 3 { "sync" } else { "strong" };
        let flags = [
            "--mode",
            mode,
            "--partitions",
            "2",
            "--replication",
            &nodes.to_string(),
            "--memory-budget",
            "1MB",
        ];
        let mut cluster = Cluster::prepare(nodes, Options::default().disks().flags(&flags));
        let disks = (0..nodes).map(|node| FailingDisk::attach(cluster.node_mut(node))).collect();
        cluster.start_all();
        cluster.wait_until_settled();
        let row = |key| {
            let partition =
                cluster.get(0, &format!("/partitions/key?key={key}"))["id"].as_str().unwrap().to_owned();
            Row { key, partition, values: Vec::new() }
        };
        let rows = (0..ROWS).map(row).collect();
        let mut storm = Self { chance: SeededRng(seed), cluster, disks, rows };
        (0..ROWS).for_each(|key| storm.write(key));
        storm
    }

    fn run_round(&mut self, round: usize) {
        for _ in 0..ROWS / 4 {
            let key = self.chance.index(ROWS);
            self.write(key);
        }
        let mut destroyed = self.strike(round);
        self.start_with_read_errors();
        let mut operator = Operator::default();
        wait_until("doctor finds no problem", PATIENCE, || {
            // Until a loss is named, a key has its newest value or fails.
            let row = &self.rows[self.chance.index(ROWS)];
            if let Ok(found) = self.read(0, row, "") {
                assert!(
                    found.as_ref() == row.values.last() || operator.was_told_of(&row.partition),
                    "key {}",
                    row.key
                );
            }
            operator.step(&mut self.cluster)
        });
        // Clients continue before the operator has finished, and no restore may take their writes back.
        for key in (0..ROWS).step_by(ROWS / 4) {
            self.write(key);
            destroyed.remove(&key);
        }
        operator.restore(&self.cluster);
        let lost = Vec::from_iter(self.rows.iter().filter(|row| self.is_lost(row)).map(|row| row.key));
        eprintln!("  {} rows had no intact replica, {} are lost", destroyed.len(), lost.len());
        let intact = Vec::from_iter(lost.iter().filter(|key| !destroyed.contains(key)));
        assert!(intact.is_empty(), "keys {intact:?} are lost, although a replica had them");
        for key in lost {
            assert!(operator.was_told_of(&self.rows[key].partition), "the loss of key {key} was not named");
            self.write(key);
        }
        run(&self.cluster, 0, "set-aside remove --all --yes").unwrap();
        for log in self.cluster.logs() {
            assert!(!std::fs::read_to_string(&log).unwrap().contains("panicked at"), "{}", log.display());
        }
    }

    /// Kills all nodes, and damages a file of one or more. Returns the keys whose newest values no node has intact.
    fn strike(&mut self, round: usize) -> BTreeSet<usize> {
        self.wait_until_quiet();
        let nodes = self.cluster.len();
        (0..nodes).for_each(|node| self.cluster.kill9(node));
        // One intact node ends most doubts, so only the first round spares any.
        let spared = if round == 0 { self.chance.index(2) * self.chance.index(nodes) } else { 0 };
        let first = self.chance.index(nodes);
        let mut destroyed = if spared > 0 { BTreeSet::new() } else { BTreeSet::from_iter(0..ROWS) };
        for node in (spared..nodes).map(|nth| (first + nth) % nodes) {
            let kind = faults::KINDS[self.chance.index(faults::KINDS.len())];
            let dir = self.cluster.node(node).data_dir();
            destroyed = &destroyed & &faults::strike(&dir, kind, &self.rows, &mut self.chance);
        }
        destroyed
    }

    /// Starts all nodes. One cannot read a kind of file until it has exited or responds.
    fn start_with_read_errors(&mut self) {
        let node = self.chance.index(self.cluster.len());
        let kind = faults::KINDS[self.chance.index(faults::KINDS.len())];
        eprintln!("  reads of {} fail on node-{}", kind.text(), node + 1);
        let _failure = self.disks[node].fail("reads", kind.text());
        self.cluster.start_all();
        wait_until("the node has met the errors", PATIENCE, || {
            match self.cluster.node(node).ended_by_itself() {
                Some(_) => Ok(()),
                None => self.cluster.try_get(node, "/health").map(drop),
            }
        });
    }

    fn wait_until_quiet(&self) {
        wait_until("all replicas are equal", PATIENCE, || run(&self.cluster, 0, "partitions --verify"));
        let mut last = Vec::new();
        let mut since = Instant::now();
        wait_until("the files stay the same", PATIENCE, || {
            let dirs = (0..self.cluster.len()).map(|node| self.cluster.node(node).data_dir());
            let all = dirs.flat_map(|dir| ["/copies.", "/tables/"].map(|text| files(&dir, text))).flatten();
            let now = Vec::from_iter(all.map(|file| file.metadata().and_then(|it| it.modified()).ok()));
            if now != last {
                last = now;
                since = Instant::now();
            }
            check(since.elapsed() > QUIET_FOR, || "they change".to_owned())
        });
    }

    fn write(&mut self, key: usize) {
        let values = &mut self.rows[key].values;
        let value = value(key + ROWS * values.len(), VALUE_LEN);
        wait_until("a value is written", PATIENCE, || {
            let put = self.cluster.http.put(&self.cluster.node(0).http, &format!("/kv/{key}"), &value)?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
        values.push(value);
    }

    /// Returns whether a key is missing its newest value. All replicas must agree.
    fn is_lost(&self, row: &Row) -> bool {
        let read = |node, query| wait_until("a value is read", PATIENCE, || self.read(node, row, query));
        let found = read(0, "");
        for node in 0..self.cluster.len() {
            assert!(
                read(node, "?read=replica&max_age_ms=60000") == found,
                "key {} differs on node {node}",
                row.key
            );
        }
        found.as_ref() != row.values.last()
    }

    fn read(&self, node: usize, row: &Row, query: &str) -> Result<Option<Vec<u8>>, String> {
        let path = format!("/kv/{}{query}", row.key);
        let read =
            self.cluster.http.get_within(Duration::from_secs(1), &self.cluster.node(node).http, &path)?;
        match read.status {
            200 if row.values.contains(&read.body) => Ok(Some(read.body)),
            404 => Ok(None),
            500.. => Err(read.text()),
            status => panic!("{path} has a wrong answer, with status {status}: {:.200}", read.text()),
        }
    }
}
