//! What an engineer on call sees on real processes: the metrics that alerts read, the doctor, and the logs.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::json;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::doctor::findings;
use crate::example_applications::{FEW_PARTITIONS, start, wait_until_whole};
use crate::example_bank::tumen;

/// Failures count once they span 30 s.
const SHOWS_WITHIN: Duration = Duration::from_secs(120);

/// Returns the samples of a metric on one node.
fn samples(cluster: &Cluster, number: usize, metric: &str) -> Vec<String> {
    let page = cluster.http.get(&cluster.node(number).http, "/metrics").unwrap().text();
    page.lines().filter(|line| line.starts_with(&format!("{metric}{{"))).map(str::to_owned).collect()
}

#[test]
fn charges_that_a_provider_answers_with_401_are_reported() {
    let provider = tokio::runtime::Runtime::new().unwrap();
    let listener = provider.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let routes = axum::Router::new().fallback(async |_: String| StatusCode::UNAUTHORIZED);
    provider.spawn(axum::serve(listener, routes).into_future());

    let envs = [FEW_PARTITIONS, &[("PROVIDER_URL", &*url), ("NO_PROXY", "127.0.0.1")]].concat();
    let (cluster, client) = start("checkout", 3, true, &envs);
    client.send("/entities/stock/tea/supply", &json!({ "count": 10_000 }));

    let failing = r#"tumen_work_failing_keys{work="effect",kind="order",method="charge"} 3"#;
    let mut order = 0;
    wait_until("the charges are reported", SHOWS_WITHIN, || {
        order += 1;
        client.send(&format!("/entities/order/{order}/place"), &json!({ "item": "tea", "cents": 100 }));
        std::thread::sleep(Duration::from_millis(500));

        let samples = samples(&cluster, 0, "tumen_work_failing_keys");
        check(samples.iter().any(|it| it == failing), || format!("{samples:?}"))
    });
    wait_until("the doctor names the cause", PATIENCE, || {
        let printed = findings(&cluster, 1, "");
        let line = printed.lines().find(|line| line.contains("effect order.charge")).unwrap_or_default();
        check(line.contains("401"), || printed.clone())
    });
}

#[test]
fn a_node_that_has_left_reports_only_that() {
    let cluster = Cluster::start(4, Options::default().small());
    tumen(&cluster, &["drain", "node-4", "--leave"]);

    let left = [r#"tumen_health_reasons{code="node_left",status="degraded",node=""} 1"#];
    wait_until("the node knows that it has left", PATIENCE, || {
        let reasons = samples(&cluster, 3, "tumen_health_reasons");
        check(reasons == left, || format!("{reasons:?}"))
    });

    let printed = findings(&cluster, 3, "");
    assert!(printed.contains("stop its process"), "{printed}");
    assert!(!printed.contains("recover"), "{printed}");
}

#[test]
fn a_rolling_restart_logs_no_warning() {
    // On a busy machine, the default deadline can abort a handover.
    let flags = ["--partitions", "12", "--stop-deadline", "60s"];
    let mut cluster = Cluster::start(3, Options::default().flags(&flags).disks().long_lease());
    wait_until_whole(&cluster);
    cluster.put(0, "key", "value");

    let mut problems = Vec::new();
    let mut read: Vec<usize> = (0..3).map(|number| cluster.node(number).log().len()).collect();
    for restarted in 0..3 {
        cluster.terminate(restarted);
        problems.extend(problems_in(&cluster.node(restarted).log()[read[restarted]..]));
        read[restarted] = 0;

        // The others report an address without a node after a second.
        wait_until("the node is missed", PATIENCE, || {
            let log = cluster.node((restarted + 1) % 3).log();
            let address = &cluster.node(restarted).advertise;
            let mut lines = log[read[(restarted + 1) % 3]..].lines();
            check(lines.any(|it| it.contains("no node reached") && it.contains(address)), String::new)
        });
        cluster.launch(restarted);
        wait_until_whole(&cluster);
    }

    for (number, from) in read.into_iter().enumerate() {
        problems.extend(problems_in(&cluster.node(number).log()[from..]));
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// Returns the warnings and errors, except those that the restart doesn't cause.
fn problems_in(log: &str) -> Vec<String> {
    // The harness sets no cookie, and enables the logs of dependencies, which `tumen node` doesn't.
    let of_harness = ["no cookie is set", "\"openraft::", "\"ractor_cluster::"];
    let of_busy_machine = ["for a durable write", "disk lags", "after a long pause"];

    let problems = log.lines().filter(|line| line.contains("\"WARN\"") || line.contains("\"ERROR\""));
    let own = problems.filter(|line| !of_harness.iter().chain(&of_busy_machine).any(|it| line.contains(it)));
    own.map(str::to_owned).collect()
}
