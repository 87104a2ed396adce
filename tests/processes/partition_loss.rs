//! Lost partitions are marked on every node, and their requests are rejected with this reason. They continue only after an
//! operator accepts the loss, with the remaining data or empty. A node that returns with discarded data sets it aside, and
//! copies the state of the others.

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};

use serde_json::{Value as Json, json};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// Starts five nodes. With two of them down the voters keep a majority, so only replicas are missing. They are not rebuilt
/// elsewhere during the test.
fn start(copies: &str, disks: bool) -> Cluster {
    let flags = ["--mode", "sync", "--partitions", "8", "--replication", copies, "--rebuild-after", "10m"];
    Cluster::start(5, Options { disks, ..Options::default() }.flags(&flags))
}

/// One key per partition.
fn keys(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    for number in 0..10_000 {
        let key = format!("key-{number}");
        let shown = cluster.get(0, &format!("/partitions/key?key={key}"));
        keys.entry(shown["id"].as_str().unwrap().to_owned()).or_insert(key);
        if keys.len() == 8 {
            break;
        }
    }
    keys
}

/// The nodes with valid replicas of a partition.
fn copies(cluster: &Cluster, asked: usize, id: &str) -> Vec<usize> {
    let shown = cluster.get(asked, &format!("/partitions/{id}"));
    let nodes = shown["copies"].as_array().unwrap().iter();
    nodes.map(|copy| cluster.number_of(copy["node"].as_str().unwrap())).collect()
}

fn lost(cluster: &Cluster, asked: usize) -> Vec<String> {
    ids_in(&cluster.get(asked, "/partitions?lost=true"))
}

fn ids_in(shown: &Json) -> Vec<String> {
    let ids = shown["partitions"].as_array().unwrap().iter();
    ids.map(|partition| partition["id"].as_str().unwrap().to_owned()).collect()
}

fn wait_until_lost(cluster: &Cluster, asked: usize, id: &str) {
    wait_until(&format!("{id} is lost"), PATIENCE, || {
        let shown = cluster.try_get(asked, &format!("/partitions/{id}"))?;
        check(shown["state"] == "lost" && shown["lost"] == true, || shown.to_string())?;
        let lost = lost(cluster, asked);
        check(lost.contains(&id.to_owned()), || format!("it is not among {lost:?}"))
    });
}

fn accept(cluster: &Cluster, asked: usize, id: &str) -> Json {
    let node = &cluster.node(asked).http;
    let answer = cluster.http.post(node, &format!("/partitions/{id}/accept-loss"), &json!({})).unwrap();
    assert_eq!(answer.status, 200, "{id}: {}", answer.text());
    answer.json()
}

pub(crate) fn tumen(cluster: &Cluster, asked: usize, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args(args).args(["--http", &cluster.node(asked).http, "--timeout", "30s"]);
    command.env_clear().stdin(Stdio::null()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Waits until there are `count` valid replicas and each of them returns this value for a key.
fn wait_until_all_have(cluster: &Cluster, asked: usize, id: &str, key: &str, count: usize, value: &str) {
    wait_until(&format!("{count} copies of {id} have {value:?}"), PATIENCE, || {
        let shown = cluster.try_get(asked, &format!("/partitions/{id}"))?;
        let all = shown["copies"].as_array().unwrap();
        let here = all.iter().all(|copy| copy["state"] == "here");
        check(all.len() == count && here && shown["state"] == "serving", || shown.to_string())?;
        for copy in copies(cluster, asked, id) {
            let path = format!("/kv/{key}?read=replica");
            let read = cluster.http.get(&cluster.node(copy).http, &path)?;
            check(read.status == 200 && read.text() == value, || format!("{copy}: {}", read.text()))?;
        }
        Ok::<_, String>(())
    });
}

#[test]
fn a_lost_partition_continues_only_after_the_loss_is_accepted() {
    let mut cluster = start("3", false);
    let keys = keys(&cluster);
    for key in keys.values() {
        cluster.put(0, key, "1");
    }
    // Two replicas of the first partition fail, including its primary, together with all other replicas on these nodes.
    let (id, key) = keys.iter().next().unwrap();
    let all = copies(&cluster, 0, id);
    let first = cluster.get(0, &format!("/partitions/{id}"));
    assert_eq!(
        (&first["state"], &first["write_quorum"], &first["seal_quorum"]),
        (&json!("serving"), &json!(2), &json!(2))
    );
    assert_eq!(all.len(), 3, "{first}");
    wait_until_all_have(&cluster, 0, id, key, 3, "1");
    let primary = cluster.number_of(first["primary_node"].as_str().unwrap());
    let survivor = *all.iter().find(|copy| **copy != primary).unwrap();
    let gone: Vec<usize> = all.into_iter().filter(|copy| *copy != survivor).collect();
    let asked = (0..5).find(|number| !gone.contains(number) && *number != survivor).unwrap();

    // The loss of a partition can be accepted only if it is lost.
    let path = format!("/partitions/{id}/accept-loss");
    let refused = cluster.http.post(&cluster.node(asked).http, &path, &json!({})).unwrap();
    assert_eq!((refused.status, &*refused.code()), (409, "not_lost"), "{}", refused.text());
    assert_eq!(refused.json()["error"]["changed"], false);
    let nothing = "/partitions/partition-99/accept-loss";
    assert_eq!(cluster.http.post(&cluster.node(asked).http, nothing, &json!({})).unwrap().status, 404);
    assert_eq!(cluster.get(asked, "/partitions?lost=true")["count"], 0);
    cluster.put(asked, key, "1");

    let events_file = cluster.dir().join("told.json");
    let mut watching = Command::new(env!("CARGO_BIN_EXE_tumen"))
        .args(["watch", "--json", "--http", &cluster.node(asked).http])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .stdout(std::fs::File::create(&events_file).unwrap())
        .spawn()
        .unwrap();
    wait_until("events are followed", PATIENCE, || {
        let events = std::fs::read_to_string(&events_file).unwrap_or_default();
        check(events.contains("snapshot"), || events)
    });

    gone.iter().for_each(|number| cluster.freeze(*number));
    gone.iter().for_each(|number| cluster.kill9(*number));
    wait_until_lost(&cluster, asked, id);
    let shown = cluster.get(asked, &format!("/partitions/{id}"));
    assert_eq!(shown["waits_for"].as_array().unwrap().len(), 2, "{shown}");
    for number in cluster.awake() {
        wait_until("every node knows of it", PATIENCE, || {
            let shown = cluster.try_get(number, "/partitions")?;
            let rows = shown["partitions"].as_array().unwrap();
            let row = rows.iter().find(|row| row["id"] == **id).unwrap();
            check(row["lost"] == true, || row.to_string())
        });
    }
    wait_until("lost partitions do not count as served", PATIENCE, || {
        let stats = cluster.try_get(asked, "/partitions/stats")?;
        let lost = lost(&cluster, asked).len() as u64;
        let served: u64 = stats["partitions_per_node"]
            .as_object()
            .unwrap()
            .values()
            .map(|count| count.as_u64().unwrap())
            .sum();
        check(served == stats["total_partitions"].as_u64().unwrap() - lost, || {
            format!("{lost} lost: {stats}")
        })
    });
    // Writes fail immediately with this reason, and the data of the remaining replica is still readable.
    let put = cluster.http.put(&cluster.node(asked).http, &format!("/kv/{key}"), "vain").unwrap();
    assert_eq!((put.status, &*put.code()), (503, "lost"), "{}", put.text());
    assert_eq!(put.json()["error"]["changed"], false);
    let read = cluster.http.get(&cluster.node(survivor).http, &format!("/kv/{key}?read=replica")).unwrap();
    assert_eq!((read.status, &*read.text()), (200, "1"));
    assert!(read.own.contains_key("x-tumen-age-ms"));
    // The command line reports it as well.
    let table = text(&tumen(&cluster, asked, &["partitions", "--lost"]).stdout);
    assert!(table.contains(&**id) && table.contains("LOST"), "{table}");
    let status = text(&tumen(&cluster, asked, &["status"]).stdout);
    assert!(status.contains("LOST: "), "{status}");
    let doctor = tumen(&cluster, asked, &["doctor"]);
    assert!(!doctor.status.success() && text(&doctor.stdout).starts_with("Lost: "), "{doctor:?}");
    let show = text(&tumen(&cluster, asked, &["partition", "show", id]).stdout);
    assert!(show.contains("is lost, waits for"), "{show}");
    let unsure = tumen(&cluster, asked, &["partition", "accept-loss", id]);
    assert!(!unsure.status.success() && text(&unsure.stderr).contains("--yes"), "{unsure:?}");
    wait_until_lost(&cluster, asked, id);

    let done = tumen(&cluster, asked, &["partition", "accept-loss", id, "--yes", "--json"]);
    assert!(done.status.success(), "{done:?}");
    let done: Json = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!(done["survivors"].as_array().unwrap().len(), 1, "{done}");
    assert_eq!(done["survivors"][0]["node"], *cluster.node(survivor).name, "{done}");
    assert_eq!(done["given_up"].as_array().unwrap().len(), 2, "{done}");
    assert!(done["epoch"].as_u64() > first["epoch"].as_u64() && done["empty"] == false, "{done}");
    wait_until("it goes on with what is left", PATIENCE, || {
        let read = cluster.http.get(&cluster.node(asked).http, &format!("/kv/{key}"))?;
        check(read.status == 200 && read.text() == "1", || read.text())
    });
    cluster.put(asked, key, "2");
    wait_until("it is told that it is found", PATIENCE, || {
        let events = std::fs::read_to_string(&events_file).unwrap_or_default();
        let lost = format!(r#""event":"partition_lost","partition":"{id}""#);
        let found = format!(r#""event":"partition_found","partition":"{id}""#);
        check(events.contains(&lost) && events.contains(&found), || events)
    });
    watching.kill().unwrap();
    watching.wait().unwrap();

    // The returning nodes have no state and copy the replicas. The test now accepts the loss of all other lost partitions.
    gone.iter().for_each(|number| cluster.launch(*number));
    wait_until("nothing is lost any more", PATIENCE, || {
        let directories = ids_in(&cluster.get(asked, "/partitions?lost=true&group=names"));
        for other in lost(&cluster, asked).into_iter().chain(directories) {
            let path = format!("/partitions/{other}/accept-loss");
            let answer = cluster.http.post(&cluster.node(asked).http, &path, &json!({}))?;
            eprintln!("{other}: {} {}", answer.status, answer.text());
        }
        let lost = lost(&cluster, asked);
        check(lost.is_empty(), || format!("{lost:?}"))?;
        cluster.try_get(asked, "/ready")
    });
    wait_until_all_have(&cluster, asked, id, key, 3, "2");
    for key in keys.values() {
        cluster.put(asked, key, "3");
    }
}

#[test]
fn a_partition_without_replicas_starts_empty_and_reports_it() {
    let mut cluster = start("1", false);
    let keys = keys(&cluster);
    let (id, key) = keys.iter().next().unwrap();
    cluster.put(0, key, "1");
    let only = copies(&cluster, 0, id);
    assert_eq!(only.len(), 1);
    let asked = (only[0] + 1) % 5;
    cluster.kill9(only[0]);
    wait_until_lost(&cluster, asked, id);
    // The return of the node without its memory does not help.
    cluster.launch(only[0]);
    wait_until("its copy is gone", PATIENCE, || {
        let shown = cluster.try_get(asked, &format!("/partitions/{id}"))?;
        check(shown["state"] == "lost" && shown["copies"][0]["state"] == "gone", || shown.to_string())
    });
    let done = accept(&cluster, asked, id);
    assert_eq!((&done["empty"], &done["survivors"]), (&json!(true), &json!([])), "{done}");
    wait_until("there is nothing", PATIENCE, || {
        let read = cluster.http.get(&cluster.node(asked).http, &format!("/kv/{key}"))?;
        check(read.status == 404, || format!("{} {}", read.status, read.text()))
    });
    cluster.put(asked, key, "2");
}

#[test]
fn a_replica_that_returns_after_an_accepted_loss_is_set_aside() {
    let mut cluster = start("2", true);
    let keys = keys(&cluster);
    for key in keys.values() {
        cluster.put(0, key, "1");
    }
    // The lagging replicas become invalid. Then the nodes with the valid ones are killed, but keep their disks.
    let (id, _) = keys.iter().next().unwrap();
    let pair = copies(&cluster, 0, id);
    let primary = cluster.get(0, &format!("/partitions/{id}"))["primary_node"].as_str().unwrap().to_owned();
    let primary = cluster.number_of(&primary);
    let lagging = *pair.iter().find(|copy| **copy != primary).unwrap();
    let asked = (0..5).find(|number| *number != primary && *number != lagging).unwrap();
    cluster.kill9(lagging);
    for key in keys.values() {
        cluster.put(asked, key, "2");
    }
    wait_until("it counts no more", PATIENCE, || {
        let copies = copies(&cluster, asked, id);
        check(copies == [primary], || format!("{copies:?}"))
    });
    cluster.freeze(primary);
    cluster.kill9(primary);
    cluster.launch(lagging);
    wait_until("the one that lags is back", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        let up = tumen_harness::up(&shown);
        check(up.len() == 4 && up.contains(&&*cluster.node(lagging).name), || shown.to_string())
    });
    wait_until_lost(&cluster, asked, id);
    // On a loaded machine the command can coincide with an election, and then asks for a retry.
    let dry = wait_until("a leader answers", PATIENCE, || {
        let dry = tumen(&cluster, asked, &["partition", "accept-loss", id, "--dry-run"]);
        check(!text(&dry.stderr).contains("no_leader"), || format!("{dry:?}")).map(|()| dry)
    });
    let from = format!("would continue from {} (", cluster.node(lagging).name);
    assert!(text(&dry.stdout).contains(&from) && text(&dry.stdout).contains("not counted"), "{dry:?}");
    let mut given_up = Vec::new();
    wait_until("nothing is lost any more", PATIENCE, || {
        let done = tumen(&cluster, asked, &["partition", "accept-loss", "--all", "--yes", "--json"]);
        let shown: Json = serde_json::from_slice(&done.stdout).map_err(|_| format!("{done:?}"))?;
        let ids = shown["partitions"].as_array().unwrap().iter().map(|it| it["partition"].as_str().unwrap());
        given_up.extend(ids.filter(|id| keys.contains_key(*id)).map(str::to_owned));
        check(done.status.success(), || format!("{done:?}"))
    });
    assert!(given_up.contains(id), "{given_up:?}");
    for id in &given_up {
        let key = &keys[id];
        let read = wait_until("it continues from the replica that did not count", PATIENCE, || {
            let read = cluster.http.get(&cluster.node(asked).http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read.text())
        });
        assert_eq!(read, "1", "{key} of {id}");
        cluster.put(asked, key, "3");
    }
    cluster.launch(primary);
    wait_until("all are members again", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 5, || shown.to_string())
    });
    for id in &given_up {
        wait_until_all_have(&cluster, asked, id, &keys[id], 2, "3");
    }
    wait_until("the better replica is set aside", PATIENCE, || {
        let entries =
            std::fs::read_dir(cluster.node(primary).data_dir().join("set-aside")).into_iter().flatten();
        let mut reasons =
            entries.flatten().flat_map(|entry| std::fs::read_to_string(entry.path().join("why.txt")));
        check(reasons.any(|reason| reason.contains("given up")), || "it is not".to_owned())
    });
    let none = tumen(&cluster, asked, &["partition", "acknowledge"]);
    assert!(text(&none.stdout).contains("no possible loss of writes is recorded"), "{none:?}");
}

#[test]
fn a_loss_that_is_rejected_without_a_majority_leaves_a_damaged_replica_as_it_is() {
    let flags = ["--mode", "strong", "--partitions", "1", "--replication", "1", "--memory-budget", "2MB"];
    let mut cluster = Cluster::start(3, Options::default().disks().flags(&flags));
    let holder = copies(&cluster, 0, "partition-0")[0];
    let address = cluster.node(holder).http.clone();
    let value = |key| crate::table_files::value(key, 100_000);
    for key in 0..40 {
        wait_until("a value is written", PATIENCE, || {
            let put = cluster.http.put(&address, &format!("/kv/{key}"), value(key))?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }
    crate::table_files::wait_for_quiet_files(&cluster);
    cluster.kill9(holder);
    let (_, file) = crate::table_files::files(&cluster, holder).pop_last().unwrap();
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
    cluster.launch(holder);
    wait_until("the damage is known", PATIENCE, || {
        let health = cluster.try_get(holder, "/health/cluster")?;
        check(health.to_string().contains("rows_lost"), || health.to_string())
    });
    let dry = tumen(&cluster, holder, &["partition", "accept-loss", "--all", "--dry-run"]);
    assert!(text(&dry.stdout).contains("rows that would be lost"), "{dry:?}");

    (0..3).filter(|number| *number != holder).for_each(|number| cluster.kill9(number));
    wait_until("the majority is missed", PATIENCE, || {
        let health = cluster.try_get(holder, "/health/cluster")?;
        check(health.to_string().contains("no_lease"), || health.to_string())
    });
    let refused = tumen(&cluster, holder, &["partition", "accept-loss", "partition-0", "--yes"]);
    assert!(!refused.status.success() && text(&refused.stderr).contains("nothing"), "{refused:?}");
    cluster.kill9(holder);
    std::fs::write(&file, bytes).unwrap();
    cluster.start_all();
    cluster.wait_until_settled();
    for key in 0..40 {
        let read = cluster.http.get(&address, &format!("/kv/{key}")).unwrap();
        assert!(read.body == value(key), "{key}: status {}", read.status);
    }
}

#[test]
fn the_command_lists_lost_name_directories() {
    let mut cluster = Cluster::prepare(5, Options::default().small().flags(&["--rebuild-after", "10m"]));
    // With two witnesses the voters outlast the directories.
    for witness in [3, 4] {
        cluster.node_mut(witness).flag(&["--weight", "0"]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    cluster.wait_for_voters(5);
    let started = tumen(&cluster, 0, &["children", "start", "known"]);
    assert!(started.status.success(), "{started:?}");

    [1, 2].into_iter().for_each(|number| cluster.freeze(number));
    [1, 2].into_iter().for_each(|number| cluster.kill9(number));
    wait_until("a directory is listed", PATIENCE, || {
        let table = text(&tumen(&cluster, 0, &["partitions", "--lost"]).stdout);
        check(table.lines().any(|line| line.contains("names-") && line.contains("LOST")), || table.clone())
    });
    wait_until("the list of children has a warning", PATIENCE, || {
        let listed = tumen(&cluster, 0, &["children"]);
        check(text(&listed.stderr).contains("name directories are lost"), || format!("{listed:?}"))
    });

    // An empty list would claim that there are no such children.
    let none = tumen(&cluster, 0, &["children", "--prefix", "other"]);
    assert!(!none.status.success() && text(&none.stderr).contains("is lost"), "{none:?}");
}
