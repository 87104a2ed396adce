//! `tumen restore --entity` neither destroys a transfer nor forgets a deposit, and warns of a backup with older ids.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value as Json;
use tumen_harness::{PATIENCE, check, wait_until};

use super::apps::Apps;
use super::{assert_has, proxy};

impl Apps {
    /// Waits until `tumen messages LIST` shows one message, and returns its id.
    fn only_message(&self, list: &str) -> String {
        wait_until("a message is listed", PATIENCE, || {
            let (_, printed, _) = self.tumen(&["messages", list, "--json"]);
            let listed: Json = serde_json::from_str(&printed).unwrap_or_default();
            listed["id"].as_str().map(str::to_owned).ok_or(printed)
        })
    }
}

#[test]
fn a_transfer_in_the_backup_is_kept_after_its_time_as_a_dead_letter() {
    let cluster = Apps::start_with(1, 4, |_, _| {});
    let backup = cluster.path("monday");
    for line in ["pay-in ann 1000", "bank closed", "transfer ann bob 100"] {
        cluster.ask(line);
    }
    let failing = cluster.only_message("failing");
    cluster.run(&["backup", &backup]);

    // A skip is rejected while the handler has the message.
    wait_until("the message is skipped", PATIENCE, || {
        let (is_done, _, errors) = cluster.tumen(&["messages", "skip", &failing]);
        check(is_done, || errors)
    });
    cluster.run(&["messages", "retry", &cluster.only_message("dead")]);
    cluster.ask("transfer ann bob 30");
    wait_until("both transfers are in the inbox", PATIENCE, || {
        let printed = cluster.run(&["restore", &backup, "--entity", "account/ann", "--dry-run"]);
        check(!printed.contains("in flight"), || printed)
    });

    let restore = ["restore", &backup, "--entity", "account/ann", "--drop-messages", "--yes", "--json"];
    let (is_done, printed, errors) = cluster.tumen(&restore);
    assert!(is_done, "{errors}");
    let report: Json = serde_json::from_str(&printed).unwrap();
    let waiting = report["waiting"].as_array().unwrap().iter();
    let mut fates: Vec<String> =
        waiting.map(|it| format!("{} {}", it["message"]["amount"], it["fate"])).collect();
    fates.sort();
    assert_eq!(fates, [r#"100 "kept""#, r#"30 "dropped""#]);

    cluster.ask("bank open");
    wait_until("all messages are handled", PATIENCE, || {
        let backlog: Json = serde_json::from_str(&cluster.get("/cluster/messages")).unwrap();
        check(backlog["waiting"] == 0, || backlog.to_string())
    });
    assert_eq!(cluster.ask("show ann"), "900 with 0 lines");
    assert_eq!(cluster.ask("show bob"), "100 with 0 lines");
}

#[test]
fn a_deposit_that_runs_when_a_large_restore_begins_can_be_retried() {
    let cluster = Apps::start_with(1, 1, |_, _| {});
    let backup = cluster.path("monday");
    for line in ["note large 2500", "note large 2500", "bank closed"] {
        cluster.ask(line);
    }
    cluster.run(&["backup", &backup]);

    let (proxy, requests) = proxy::start(&cluster.nodes[0].http, "POST /restore ");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args(["restore", &backup, "--entity", "account/large", "--yes", "--no-copy", "--http", &proxy]);
    let mut command = command.spawn().unwrap();

    let held = requests.recv_timeout(PATIENCE).unwrap();
    assert_eq!(cluster.ask("begin-slow large tip"), "begun");
    drop(held);
    wait_until("the application pauses", PATIENCE, || {
        let status: Json = serde_json::from_str(&cluster.get("/restore")).unwrap();
        check(!status["unfinished"].is_null(), String::new)
    });
    // Nothing shows that the command waits for the handler. If it comes later, the test still passes.
    std::thread::sleep(Duration::from_secs(2));
    cluster.ask("bank open");
    assert!(command.wait().unwrap().success());

    assert_eq!(cluster.ask("show large"), "0 with 5000 lines");
    assert_eq!(cluster.ask("slow large tip"), "1");
    assert_eq!(cluster.ask("show large"), "1 with 5000 lines");
}

#[test]
fn an_edited_backup_of_0_1_12_is_restored_with_a_warning() {
    let cluster = Apps::start_with(1, 1, |_, _| {});
    let backup = cluster.path("monday");
    cluster.ask("pay-in ann 5");
    cluster.run(&["backup", &backup]);
    assert!(!cluster.run(&["restore", &backup, "--replace", "--dry-run"]).contains("warning"));

    let path = Path::new(&backup).join("backup.json");
    let mut manifest: Json = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    manifest.as_object_mut().unwrap().remove("checksum");
    manifest["tumen"] = "0.1.12".into();
    manifest["uploaded_by"] = "the nightly job".into();
    fs::write(&path, manifest.to_string()).unwrap();

    for options in [["--replace", "--dry-run"], ["--replace", "--yes"], ["--entity=account/ann", "--yes"]] {
        assert_has(&cluster.run(&[&["restore", &backup], &options[..]].concat()), "again under a NEW id");
    }
}
