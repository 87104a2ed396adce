//! The example `bank` as real processes with data directories. Its clients never retry, and its total stays exact.

use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value as Json, json};
use tumen_core::random::SeededRng;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, quick_or_long, wait_until};

use crate::example_applications::{FEW_PARTITIONS, eventually, start, start_with};
use crate::history::Stops;
use crate::history::nemesis::strike;

const ACCOUNTS: u64 = 10;
const OPENING: u64 = 100_000;
const TOTAL: u64 = ACCOUNTS * OPENING;

fn open_bank(count: usize, options: Options) -> Cluster {
    let (cluster, client) = start_with("bank", count, options, FEW_PARTITIONS);
    for account in 0..ACCOUNTS {
        client.send(&format!("/entities/account/{account}/open"), &json!({ "balance": OPENING }));
    }
    cluster
}

/// Calls a method of an account until it has answered. On a loaded machine it may run more than once.
fn call(cluster: &Cluster, account: u64, method: &str, body: &Json) -> Json {
    wait_until(method, PATIENCE, || {
        let path = format!("/entities/account/{account}/{method}");
        let answer = cluster.http.post(&cluster.node(0).http, &path, body)?;
        check(answer.status == 200, || answer.text()).map(|()| answer.json())
    })
}

/// Transfers from two clients at each node until `work` has finished. One transfer in eleven goes to an account that
/// doesn't exist. Returns the numbers of those that were acknowledged and of the others.
fn transfer_during(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) -> (u64, u64) {
    let nodes: Vec<String> = (0..cluster.len()).map(|number| cluster.node(number).http.clone()).collect();
    let is_done = AtomicBool::new(false);
    let client = |number: usize| {
        let http = Http::new();
        let mut chance = SeededRng(number as u64);
        let mut counts = (0, 0);
        while !is_done.load(Ordering::Relaxed) {
            let path = format!("/entities/account/{}/transfer", chance.below(ACCOUNTS));
            let body =
                json!({ "to": chance.below(ACCOUNTS + 1).to_string(), "amount": chance.below(99) + 1 });
            match http.post(&nodes[number % nodes.len()], &path, &body) {
                Ok(answer) if answer.status == 200 => counts.0 += 1,
                _ => counts.1 += 1,
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        counts
    };
    std::thread::scope(|scope| {
        let stops = Stops(&is_done);
        let clients: Vec<_> =
            (0..2 * nodes.len()).map(|number| scope.spawn(move || client(number))).collect();
        work(cluster);
        drop(stops);
        let counts = clients.into_iter().map(|client| client.join().unwrap());
        counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    })
}

/// Waits until the total is this one in two readings in a row, without any deposit in flight.
fn assert_total(cluster: &Cluster, total: u64) {
    let exact = json!({ "total": total, "deposits_under_way": 0 });
    eventually("the total is exact", &json!([exact, exact]), || {
        json!([cluster.get(0, "/total"), cluster.get(0, "/total")])
    });
}

fn block(cluster: &Cluster, account: u64, is_blocked: bool) {
    call(cluster, account, "block", &json!({ "is_blocked": is_blocked }));
}

pub(crate) fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = bare();
    command.args(args).args(["--http", &format!("http://{}", cluster.node(0).http)]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub(crate) fn tumen(cluster: &Cluster, args: &[&str]) -> String {
    let output = command(cluster, args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_refused(cluster: &Cluster, args: &[&str], text: &str) {
    let Output { status, stderr, .. } = command(cluster, args).output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert!(!status.success() && stderr.contains(text), "{args:?}: {status}, {stderr}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn the_total_is_exact_after_kills_freezes_cuts_and_restarts() {
    let mut cluster = open_bank(3, Options::default().disks().proxies());
    let (paid, failed) = transfer_during(&mut cluster, |cluster| {
        let mut chance = SeededRng(37);
        for nth in 0..quick_or_long(6, 100) {
            if nth % 6 == 3 {
                let victim = chance.below(3) as usize;
                cluster.terminate(victim);
                cluster.launch(victim);
                cluster.wait_until_settled();
                eprintln!("{nth}: Stop of {victim}");
            } else {
                eprintln!("{nth}: {}", strike(cluster, &mut chance));
            }
        }
        cluster.wait_until_settled();
        wait_until("the application's own metric counts refunds", PATIENCE, || {
            let page = |number| cluster.http.get(&cluster.node(number).http, "/metrics");
            let has_it = (0..3).flat_map(page).any(|page| page.text().contains("\nbank_refunds_total "));
            check(has_it, || "no node has it".into())
        });
    });
    eprintln!("{paid} transfers were acknowledged, {failed} were not");
    assert!(paid > 100 && failed > 0);
    assert_total(&cluster, TOTAL);
}

#[test]
#[ignore = "also shown on the simulated cluster: .ci/full runs it"]
fn backups_under_load_restore_the_exact_total_in_place_and_into_other_partitions() {
    let mut cluster = open_bank(3, Options::default().disks());
    let folder = |name: &str| cluster.dir().join(name).to_str().unwrap().to_owned();
    let calm = folder("calm");
    let blocked = folder("blocked");
    let during_kills: Vec<String> =
        (0..quick_or_long(2, 10)).map(|nth| folder(&format!("kill-{nth}"))).collect();
    transfer_during(&mut cluster, |cluster| {
        // These deposits are certainly in flight in the backup. The first one of each sender fails.
        block(cluster, 0, true);
        wait_until("deposits wait", PATIENCE, || {
            let backlog = cluster.try_get(0, "/cluster/messages")?;
            check(backlog["failing"] == ACCOUNTS && backlog["waiting"].as_u64() > Some(ACCOUNTS), || {
                backlog.to_string()
            })
        });
        tumen(cluster, &["backup", &blocked]);
        block(cluster, 0, false);
        let begun = std::time::Instant::now();
        tumen(cluster, &["backup", &calm]);
        let took = begun.elapsed();
        for (nth, folder) in (0..).zip(&during_kills) {
            let backup = command(cluster, &["backup", folder]).spawn().unwrap();
            std::thread::sleep(took * (nth + 1) / (during_kills.len() as u32 + 2));
            let victim = 1 + nth as usize % 2;
            cluster.kill9(victim);
            let output = backup.wait_with_output().unwrap();
            assert!(output.status.success(), "{output:?}");
            cluster.launch(victim);
            cluster.wait_until_settled();
        }
        assert_refused(cluster, &["restore", &blocked, "--overwrite"], "--drop-messages");
        tumen(cluster, &["restore", &blocked, "--overwrite", "--drop-messages", "--yes"]);
        assert_eq!(cluster.get(0, "/entities/account/0")["is_blocked"], true);
        block(cluster, 0, false);
    });
    assert_total(&cluster, TOTAL);
    for (folder, partitions) in
        [&blocked, &calm].into_iter().chain(&during_kills).zip(["5", "19", "1"].iter().cycle())
    {
        let (other, _) = start("bank", 1, false, &[("TUMEN_PARTITIONS", partitions)]);
        tumen(&other, &["restore", folder]);
        if *folder == blocked {
            assert!(other.get(0, "/total")["total"].as_u64() < Some(TOTAL));
            block(&other, 0, false);
        }
        assert_total(&other, TOTAL);
    }
}

#[test]
fn an_operator_lists_skips_retries_and_drops_deposits() {
    let cluster = open_bank(1, Options::default().disks());
    let messages = |args: &[&str]| tumen(&cluster, &[&["messages"], args].concat());
    let listed = |list: &str| -> Vec<Json> {
        messages(&[list, "--json"]).lines().map(|line| line.parse().unwrap()).collect()
    };
    let failing = |amount: u64| {
        wait_until("the deposit fails", PATIENCE, || {
            let found = listed("failing").into_iter().find(|it| it["message"]["amount"] == amount);
            found.map(|it| it["id"].as_str().unwrap().to_owned()).ok_or("not yet")
        })
    };
    assert_eq!(messages(&["dead"]), "no message is dead\n");
    block(&cluster, 1, true);
    for amount in [1, 20, 300, 4000] {
        call(&cluster, 0, "transfer", &json!({ "to": "1", "amount": amount }));
    }
    let first = failing(1);
    let table = messages(&["failing"]);
    for text in [&*first, "account/1", "account/0", "account.deposit", "the account is blocked"] {
        assert!(table.contains(text), "{table}");
    }
    eventually("all four wait", &json!([4, 1, 0]), || {
        let status: Json = messages(&["status", "--json"]).parse().unwrap();
        json!([status["waiting"], status["failing"], status["dead"]])
    });
    assert!(messages(&["status"]).contains("WAITING"));
    assert_refused(&cluster, &["messages", "drop", &first, "--yes"], "nothing was changed");
    assert_refused(&cluster, &["messages", "retry", "no/such id"], "nothing was changed");
    assert_refused(&cluster, &["messages", "drop"], "ID");

    assert_eq!(messages(&["retry", &first]), "1 retried\n");
    assert_eq!(messages(&["skip", &failing(1)]), "1 skipped\n");
    failing(20);
    assert_eq!(messages(&["skip", "--all", "--json"]), "{\"skipped\":1}\n");
    messages(&["skip", &failing(300)]);
    failing(4000);
    let dead = listed("dead");
    assert_eq!(dead.iter().map(|it| &it["message"]["amount"]).collect::<Vec<_>>(), [1, 20, 300]);
    assert!(messages(&["dead", "--limit", "2"]).ends_with("raise --limit\n"));
    assert_eq!(cluster.get(0, "/total"), json!({ "total": TOTAL - 4321, "deposits_under_way": 4 }));

    block(&cluster, 1, false);
    assert_eq!(messages(&["drop", dead[1]["id"].as_str().unwrap(), "--yes"]), "1 dropped\n");
    assert_eq!(messages(&["retry", "--all"]), "2 retried\n");
    assert_total(&cluster, TOTAL - 20);
    assert_eq!(call(&cluster, 1, "balance", &json!({})), OPENING + 4301);
    assert_eq!(messages(&["drop", "--all", "--yes"]), "0 dropped\n");
}

#[test]
fn a_recovery_prints_the_messages_that_lost_their_cause() {
    let envs = [FEW_PARTITIONS, &[("TUMEN_REPLICATION", "1")]].concat();
    let (mut cluster, client) = start_with("bank", 3, Options::default().disks(), &envs);
    cluster.wait_until_balanced();
    let accounts = [cluster.key_of(0), cluster.key_of(1)];
    for account in &accounts {
        client.send(&format!("/entities/account/{account}/open"), &json!({ "balance": OPENING }));
    }
    let [kept, lost] = accounts;
    for _ in 0..3 {
        client.send(&format!("/entities/account/{lost}/transfer"), &json!({ "to": kept, "amount": 100 }));
    }
    assert_total(&cluster, 2 * OPENING);
    assert!(tumen(&cluster, &["messages", "check"]).contains("agree in the 1 pairs"));
    cluster.kill9(1);
    cluster.kill9(2);
    cluster.get(0, "/cluster/recovery");
    let stopped = format!("{},{}", cluster.node(1).name, cluster.node(2).name);
    let printed = tumen(&cluster, &["cluster", "recover", "--stopped", &stopped, "--timeout", "40s"]);
    assert!(printed.contains("3 messages arrived without their cause, and 0 went missing"), "{printed}");
    let check = command(&cluster, &["messages", "check", "--json"]).output().unwrap();
    assert_eq!(check.status.code(), Some(1));
    assert_eq!(serde_json::from_slice::<Json>(&check.stdout).unwrap()["gaps"][0]["without_cause"], 3);
}
