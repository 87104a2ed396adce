//! The commands of `deploy/tumen-backup.service` with a real restic and a local repository.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::apps::Apps;
use super::assert_has;

const UNIT: &str = include_str!("../../../deploy/tumen-backup.service");
const ACCOUNTS: usize = 100_000;

/// The host on which the job runs. Its files are below one directory.
struct Host<'a> {
    dir: &'a Path,
    http: &'a str,
}

impl Host<'_> {
    /// Runs one command line as the unit would, and returns its errors if it fails.
    fn run(&self, line: &str) -> Result<(), String> {
        let line = line
            .replace("/var/cache/tumen-backup", &self.dir.join("cache").display().to_string())
            .replace("/usr/local/bin/tumen", env!("CARGO_BIN_EXE_tumen"));
        let words: Vec<&str> = line.split_whitespace().collect();
        let output = Command::new(words[0])
            .args(&words[1..])
            .env("TUMEN_HTTP", self.http)
            .env("RESTIC_REPOSITORY", self.dir.join("repository"))
            .env("RESTIC_CACHE_DIR", self.dir.join("restic"))
            .env("RESTIC_PASSWORD", "of a test")
            .output()
            .unwrap_or_else(|why| panic!("{line} can't start: {why}"));
        if !output.status.success() {
            return Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(())
    }

    fn run_job(&self) -> Result<(), String> {
        let mut lines = UNIT.lines().filter_map(|line| line.strip_prefix("ExecStart="));
        lines.try_for_each(|line| self.run(line))
    }

    fn stored_bytes(&self) -> u64 {
        bytes_below(&self.dir.join("repository/data"))
    }
}

fn bytes_below(path: &Path) -> u64 {
    if path.is_file() {
        return path.metadata().unwrap().len();
    }
    fs::read_dir(path).unwrap().map(|entry| bytes_below(&entry.unwrap().path())).sum()
}

#[test]
#[ignore = "needs restic: .ci/full restic runs it"]
fn the_nightly_job_stores_a_backup_that_restores() {
    let original = Apps::start_with(1, 16, |_, _| {});
    let host = Host { dir: original.dir.path(), http: &original.nodes[0].http };
    fs::create_dir(host.dir.join("cache")).unwrap();
    assert_eq!(original.ask(&format!("fill {ACCOUNTS} 1")), "filled");

    assert_has(&host.run_job().unwrap_err(), "restic backup");
    assert!(!original.run(&["status"]).contains("BACKUP"), "a failed upload counts as a backup");

    host.run("/usr/bin/restic init").unwrap();
    host.run_job().unwrap();
    assert_has(&original.run(&["status"]), "the last complete one is");
    let first = host.stored_bytes();

    // The job's `forget` would drop the earlier snapshot of the same day, and so hide what a night adds.
    host.run("/usr/bin/restic tag --set kept").unwrap();
    host.run_job().unwrap();
    let idle = host.stored_bytes();
    assert!(idle - first < first / 100, "idle data added {} bytes to {first}", idle - first);

    assert_eq!(original.ask(&format!("fill {ACCOUNTS} 100")), "filled");
    host.run("/usr/bin/restic tag --set kept").unwrap();
    host.run_job().unwrap();
    let changed = host.stored_bytes();
    eprintln!("first backup {first} bytes, idle +{}, after 1 % changed +{}", idle - first, changed - idle);

    let fetched = original.path("fetched");
    host.run(&format!("/usr/bin/restic restore latest --tag tumen --target {fetched}")).unwrap();
    let backup = format!("{fetched}{}", original.path("cache/nightly"));
    let cluster = Apps::start_with(1, 5, |_, _| {});
    // Each account has a record, and the items of its list.
    assert_has(&cluster.run(&["restore", &backup]), "restored 200,000 of tumen.entities");
    assert_eq!(cluster.ask("show user-99900"), "2 with 2 lines");
    assert_eq!(cluster.ask("show user-99999"), "1 with 1 lines");
}
