//! Disaster recovery with the command: a consumer through both kinds of restore, and what an operator is told.

mod app;
#[allow(
    clippy::duplicate_mod,
    dead_code,
    reason = "it starts the application of the module that includes it"
)]
#[path = "../promises/backup/apps.rs"]
mod apps;
mod deploy;
mod guards;
mod nightly;
mod proxy;
mod undo;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value as Json;
use tumen_harness::{PATIENCE, check, wait_until};

use self::app::{IS_LATER, QUEUE};
use self::apps::{Apps, tumen};

/// More than the consumer handles while a backup begins.
const RECORDS: usize = 1500;

impl Apps {
    fn consuming(count: usize, partitions: u32, queue: &Path, settings: &[(&str, &str)]) -> Self {
        Self::start_with(count, partitions, |command, _| {
            command.env(QUEUE, queue).envs(settings.iter().copied());
        })
    }

    fn ask(&self, line: &str) -> String {
        self.nodes[0].ask(line)
    }

    /// Waits until the consumer has saved this offset, and returns the number of records that count.
    fn counted_at(&self, records: usize) -> String {
        wait_until("the records count", PATIENCE, || {
            let counted = self.ask("counted");
            check(counted.parse().is_ok_and(|counted: usize| counted >= records), || counted)
        });
        self.ask("counted")
    }

    /// Returns all that the command has printed.
    #[track_caller]
    fn run(&self, args: &[&str]) -> String {
        let (done, printed, errors) = self.tumen(args);
        assert!(done, "{args:?}: {printed}{errors}");
        printed + &errors
    }

    #[track_caller]
    fn refuse(&self, args: &[&str], says: &str) {
        let (done, printed, errors) = self.tumen(args);
        assert!(!done, "{args:?}: {printed}");
        assert!(errors.contains(says), "{args:?}: {errors}");
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
fn a_consumer_counts_each_record_once_through_both_kinds_of_restore() {
    let dir = tempfile::tempdir().unwrap();
    let queue = dir.path().join("queue");
    fs::write(&queue, [0; RECORDS]).unwrap();
    let original = Apps::consuming(3, 4, &queue, &[]);
    let backup = original.path("monday");

    original.counted_at(20);
    original.run(&["backup", &backup]);
    assert_eq!(apps::lines(&Path::new(&backup).join("children.jsonl.gz")).len(), 1);
    let later: usize = original.ask("counted").parse().unwrap();
    assert!(later < RECORDS, "the backup was not under load");
    assert_eq!(original.counted_at(RECORDS), RECORDS.to_string());
    assert_eq!(original.ask("deposit ann late"), "1");

    original.run(&["restore", &backup, "--replace", "--drop-messages", "--yes"]);
    assert_eq!(original.counted_at(RECORDS), RECORDS.to_string());
    assert_eq!(original.ask("deposit ann late"), "1");
    assert_eq!(original.ask("show ann"), "1 with 0 lines");

    let cluster = Apps::consuming(1, 7, &queue, &[("TUMEN_AWAIT_RESTORE", "true"), ("TUMEN_MODE", "async")]);
    assert_has(&cluster.run(&["status"]), "runs nothing until a backup is restored");
    assert_has(
        &cluster.run(&["restore", &backup, "--dry-run"]),
        "the mode async can lose more writes than sync",
    );
    for part in [["--entity", "account/ann"], ["--partition", "partition-1"]] {
        cluster.refuse(&[&["restore", &backup, "--yes"], &part[..]].concat(), "waits for a whole backup");
    }
    let printed = cluster.run(&["restore", &backup, "--weaker-mode"]);
    assert_has(&printed, "partitions is 7 here, and was 4 in the backup");
    assert_has(&printed, "schedules, timers, tasks and effects are held");
    assert_has(&cluster.run(&["status"]), "effects are held");
    assert!(cluster.ask("counted").parse::<usize>().unwrap() <= later);

    cluster.run(&["effects", "release"]);
    assert_eq!(cluster.counted_at(RECORDS), RECORDS.to_string());
}

#[test]
fn one_entity_comes_back_without_its_messages_and_no_other_changes() {
    let cluster = Apps::start_with(1, 1, |_, _| {});
    let backup = cluster.path("monday");
    for line in [
        "deposit ann early",
        "note ann 2",
        "promise ann bob",
        "note large 2500",
        "note large 2500",
        "order large",
    ] {
        cluster.ask(line);
    }
    cluster.run(&["backup", &backup]);
    for line in ["deposit ann late", "note ann 1", "deposit bob late", "note large 1", "promise ann carl"] {
        cluster.ask(line);
    }
    wait_until("the standing order is paid", PATIENCE, || {
        check(cluster.ask("show large").starts_with("1 "), String::new)
    });

    cluster.refuse(&["restore", &backup, "--entity", "account/bob", "--yes"], "has no entity");
    let printed = cluster.run(&["restore", &backup, "--entity", "account/ann", "--dry-run"]);
    assert_has(line_with(&printed, "account/carl"), "--drop-messages drops it");
    assert_has(line_with(&printed, "account/carl"), r#"{"amount":100}"#);
    assert_has(&printed, "can be restored with --drop-messages or --keep-messages");
    cluster.refuse(&["restore", &backup, "--entity", "account/ann", "--yes"], "--keep-messages");
    assert_eq!(cluster.ask("show ann"), "2 with 3 lines");
    let printed = cluster.run(&["restore", &backup, "--entity", "account/ann", "--yes", "--drop-messages"]);
    assert_has(line_with(&printed, "account/bob"), "delayed message");
    assert_has(line_with(&printed, "account/bob"), "stays");
    assert_has(line_with(&printed, "account/carl"), "dropped");

    assert_eq!(cluster.ask("deposit ann early"), "1");
    assert_eq!(cluster.ask("show ann"), "1 with 2 lines");
    assert_eq!(cluster.ask("deposit ann late"), "2");
    assert_eq!(cluster.ask("deposit bob late"), "1");
    assert_eq!(cluster.ask("show bob"), "1 with 0 lines");
    let backlog: Json = serde_json::from_str(&cluster.get("/cluster/messages")).unwrap();
    assert_eq!(backlog["delayed"], 1);

    let undecided = ["restore", &backup, "--entity", "account/large", "--yes", "--no-copy"];
    cluster.refuse(&undecided, "--skip-overdue");
    assert_eq!(cluster.ask("show large"), "1 with 5001 lines");
    let large = [&undecided[..], &["--skip-overdue"]].concat();
    assert_has(&interrupt_in_pause(&cluster, &large), "the application may be PAUSED");
    let (is_done, _, errors) = cluster.tumen(&["restore", &backup, "--entity", "account/ann", "--yes"]);
    assert_has(&errors, "another restore is unfinished");
    assert!(!is_done && !errors.contains("--overwrite"), "{errors}");
    assert_has(&cluster.run(&large), "the schedule rent is overdue, and WILL NOT RUN AGAIN");
    assert_eq!(cluster.ask("show large"), "0 with 5000 lines");

    interrupt_in_pause(&cluster, &large);
    cluster.run(&["restore", "--abandon"]);
    let (is_done, _, errors) = cluster.tumen(&[&undecided[..], &["--run-overdue"]].concat());
    assert!(is_done, "{errors}");
    assert_has(&errors, "run `tumen restore --accept`");
    wait_until("it is paid again", PATIENCE, || {
        check(cluster.ask("show large") == "1 with 5000 lines", String::new)
    });
}

#[track_caller]
fn line_with<'a>(text: &'a str, part: &str) -> &'a str {
    text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("no {part:?} in: {text}"))
}

/// Presses Ctrl-C when the command has paused the application and sends its first records. Returns what it has printed.
fn interrupt_in_pause(cluster: &Apps, args: &[&str]) -> String {
    let (proxy, requests) = proxy::start(&cluster.nodes[0].http, "POST /backup/kinds/tumen.entities?restore");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    let command = command.args(args).args(["--http", &proxy]).stderr(Stdio::piped()).spawn().unwrap();

    let _held = requests.recv_timeout(PATIENCE).unwrap();
    assert!(Command::new("kill").args(["-INT", &command.id().to_string()]).status().unwrap().success());
    String::from_utf8(command.wait_with_output().unwrap().stderr).unwrap()
}

#[test]
fn a_backup_of_a_later_program_is_rejected_before_anything_is_deleted() {
    let later = Apps::start_with(1, 2, |command, _| {
        command.env(IS_LATER, "1");
    });
    let backup = later.path("monday");
    later.ask("open ann");
    later.ask("issue spring");
    later.run(&["backup", &backup]);
    assert_has(&later.run(&["restore", &backup, "--replace", "--dry-run"]), "the backup of the cluster shop");

    let cluster = Apps::start_with(1, 2, |_, _| {});
    cluster.ask("deposit ann early");
    let id = later.cluster_id();
    let replace = |options: &[&'static str]| {
        [&["restore", &backup, "--replace", "--from-cluster", &id], options].concat()
    };
    cluster.refuse(&replace(&["--dry-run"]), "cannot read the entity \"account/ann\"");
    cluster.refuse(&replace(&["--yes"]), "--unreadable");
    let printed = cluster.run(&replace(&["--dry-run", "--unreadable"]));
    assert_has(&printed, "the program doesn't have the entity coupon");
    assert_eq!(cluster.ask("show ann"), "1 with 0 lines");
    cluster.run(&replace(&["--yes", "--unreadable"]));
}

#[test]
fn idle_data_gives_the_same_bytes_and_only_a_complete_backup_is_noted() {
    let cluster = Apps::start_with(1, 8, |_, _| {});
    for number in 0..40 {
        cluster.ask(&format!("note user-{number} 3"));
    }
    let [first, second] = ["first", "second"].map(|name| cluster.path(name));
    cluster.refuse(&["backup", "s3://bucket/nightly"], "this is a URL");
    cluster.refuse(&["backup", "s3:bucket/nightly"], "this is a URL");
    assert!(!Path::new("s3:").exists());

    cluster.run(&["backup", &first, "--record-later"]);
    assert!(!cluster.run(&["status"]).contains("BACKUP"));
    cluster.run(&["backup", &first, "--record"]);
    assert_has(&cluster.run(&["status"]), "the last complete one is");

    cluster.run(&["backup", &second]);
    let entities = |dir: &str| Path::new(dir).join("tumen.entities.kind.jsonl.gz");
    assert_eq!(fs::read(entities(&first)).unwrap(), fs::read(entities(&second)).unwrap());

    drop(cluster.nodes);
    assert_has(&tumen(&["backup", &first, "--check"]).1, "all files are whole");
    let manifest = Path::new(&first).join("backup.json");
    fs::write(
        &manifest,
        fs::read_to_string(&manifest).unwrap().replace(r#""partitions": 8"#, r#""partitions": 9"#),
    )
    .unwrap();
    assert_has(&tumen(&["backup", &first, "--check"]).2, "backup.json: this file is damaged");
    fs::write(entities(&second), "damaged").unwrap();
    assert_has(&tumen(&["backup", &second, "--check"]).2, "the file is damaged");
}
