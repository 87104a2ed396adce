//! The nightly jobs and the Dockerfile in `deploy`. The commands of `tumen-backup.service` run with a real restic and a local
//! repository.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use tumen_harness::{PATIENCE, check, wait_until};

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
        let output = self.command(line).output().unwrap_or_else(|err| panic!("{line} can't start: {err}"));
        if !output.status.success() {
            return Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(())
    }

    /// Kills a restic that holds a lock, because it waits for its input.
    fn leave_lock(&self) {
        let mut restic =
            self.command("/usr/bin/restic backup --stdin").stdin(Stdio::piped()).spawn().unwrap();
        let is_lock = |entry: fs::DirEntry| entry.file_name().len() == 64;
        wait_until("restic has its lock", PATIENCE, || {
            check(
                fs::read_dir(self.dir.join("repository/locks")).unwrap().flatten().any(is_lock),
                String::new,
            )
        });
        restic.kill().unwrap();
        restic.wait().unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let line = line
            .replace("/var/cache/tumen-backup", &self.dir.join("cache").display().to_string())
            .replace("/usr/local/bin/tumen", env!("CARGO_BIN_EXE_tumen"));
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .env("TUMEN_HTTP", self.http)
            .env("RESTIC_REPOSITORY", self.dir.join("repository"))
            .env("RESTIC_CACHE_DIR", self.dir.join("restic"))
            .env("RESTIC_PASSWORD", "of a test");
        command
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

    assert_has(&host.run_job().unwrap_err(), "restic unlock");
    assert!(!original.run(&["status"]).contains("BACKUP"), "a failed upload counts as a backup");

    host.run("/usr/bin/restic init").unwrap();
    host.leave_lock();
    assert_has(&host.run("/usr/bin/restic prune").unwrap_err(), "already locked");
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

#[test]
fn both_nightly_jobs_retry_once() {
    for line in ["Restart=on-failure", "StartLimitBurst=2"] {
        assert!(UNIT.lines().any(|it| it == line), "the unit has no {line}");
    }
    assert_has(include_str!("../../../deploy/backup.yaml"), "backoffLimit: 1\n");
}

#[test]
fn both_nightly_jobs_have_a_time_limit() {
    assert_has(UNIT, "\nTimeoutStartSec=");
    assert_has(include_str!("../../../deploy/backup.yaml"), "activeDeadlineSeconds: ");
}

#[test]
fn the_dockerfile_builds_changed_code_whose_files_are_older_than_the_cache() {
    let dockerfile = include_str!("../../../deploy/Dockerfile");
    let before_cargo = dockerfile.lines().find_map(|line| line.strip_suffix("&& \\")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let package =
        "[package]\nname = 'shop'\nedition = '2021'\n[[bin]]\nname = 'shop'\npath = 'main.rs'\n[workspace]";
    fs::write(dir.path().join("Cargo.toml"), package).unwrap();

    for version in ["old", "new"] {
        let source = dir.path().join("main.rs");
        fs::write(&source, format!("fn main() {{ print!({version:?}) }}")).unwrap();
        fs::File::options().write(true).open(&source).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();

        let script = format!("{before_cargo} && {} run --quiet --offline --target-dir target", env!("CARGO"));
        let output = Command::new("sh").args(["-c", &script]).current_dir(dir.path()).output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            version,
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
