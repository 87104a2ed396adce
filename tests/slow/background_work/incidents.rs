//! Incidents from their beginning to their end: each sort of work fails briefly or for minutes, while it stays, moves or has
//! its node restarted, and then recovers. Health and the shipped alert rules must follow the present state of the work.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use tumen::testing::TestCluster;

use super::application::{Fault, Sort, Switch, start};
use super::reason;
use crate::SECOND;
use crate::http_client::HttpClient;

const SCRAPE_EVERY: Duration = Duration::from_secs(15);
/// The alerts that health's reason `work_failing` can cause.
const WORK_ALERTS: &str =
    r#"group by (severity) (ALERTS{alertstate="firing", alertname=~"TumenWork(Stopped|Failing)"})"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// Two outages of 2 s, with two minutes between them.
    Brief,
    Lasting,
    /// The work fails 31 s after each start.
    LastingSlowly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    None,
    Move,
    Restart,
}

/// One incident, with the samples that Prometheus would have.
struct Incident<'a> {
    cluster: &'a TestCluster,
    begun_at: Instant,
    /// For each series, its value by the number of the scrape.
    series: BTreeMap<String, BTreeMap<usize, String>>,
    scrapes: usize,
    /// The severity that is expected at a scrape, if any.
    verdicts: Vec<(usize, Option<&'static str>)>,
}

impl Incident<'_> {
    async fn run(
        &mut self,
        switch: &Switch,
        sort: Sort,
        outage: Outage,
        disturbance: Disturbance,
    ) -> Result<(), String> {
        if outage == Outage::Brief {
            for _ in 0..2 {
                switch.set(Fault::FailsQuickly, None);
                self.cluster.advance(2 * SECOND).await;
                switch.clear();
                self.disturb(disturbance, None).await;
                self.pass(120 * SECOND).await;
                self.expect(None)?;
            }
            return Ok(());
        }

        // A scheduled job is one key, which only warns.
        let severity = if sort == Sort::ScheduledJob { "warning" } else { "critical" };
        switch.set(if outage == Outage::Lasting { Fault::FailsQuickly } else { Fault::FailsSlowly }, None);
        self.pass(270 * SECOND).await;
        self.expect(Some(severity))?;

        // A job counts as started only after it has run for 3 s.
        let never_starts = sort == Sort::EndlessJob && outage == Outage::Lasting;
        self.disturb(disturbance, never_starts.then(|| sort.kind())).await;
        // Stored failures and the shared streaks of crashes outlive a move. Other work has to fail again.
        let outlives =
            matches!(sort, Sort::ChildSchedule | Sort::ScheduledJob | Sort::Task | Sort::EndlessJob);
        self.pass(if outlives { SCRAPE_EVERY } else { 180 * SECOND }).await;
        self.expect(Some(severity))?;

        switch.clear();
        self.pass(if outlives { 180 * SECOND } else { 400 * SECOND }).await;
        self.expect(None)
    }

    /// A drain waits until the node's children run elsewhere, so it times out if one of them `starts_nowhere`.
    async fn disturb(&self, disturbance: Disturbance, starts_nowhere: Option<&str>) {
        let cluster = self.cluster;
        let host = cluster
            .any_node()
            .which_children("report", 1)
            .unwrap_or_default()
            .pop()
            .and_then(|it| it.stage.node().cloned());
        let host = host.map_or(1, |boot| cluster.number_of(&boot.node));
        match disturbance {
            Disturbance::None => {}
            Disturbance::Move => {
                let node = cluster.node(host);
                let drained = node.admin().drain().await;
                if let Some(job) = starts_nowhere {
                    assert!(matches!(drained, Err(tumen::Error::NoAnswer)), "{drained:?}");
                    let progress = node.admin().drain_progress(node.name()).await.unwrap();
                    assert_eq!(progress.primaries, 0);
                    assert!(progress.waits_for.iter().any(|it| it.contains(job)), "{progress:?}");
                } else {
                    drained.unwrap();
                }
                cluster.advance(10 * SECOND).await;
                node.admin().undrain_node(node.name()).await.unwrap();
            }
            Disturbance::Restart => {
                cluster.stop(host).await;
                cluster.restart(host).await;
            }
        }
        cluster.settle().await;
    }

    /// Lets time pass, and scrapes all nodes in that time. A scrape that was due during a disturbance is made up after
    /// it.
    async fn pass(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            let next = self.begun_at + SCRAPE_EVERY * self.scrapes as u32;
            if next > Instant::now() {
                self.cluster.advance(next - Instant::now()).await;
            }
            self.scrape().await;
        }
    }

    async fn scrape(&mut self) {
        for number in self.cluster.numbers() {
            let (_, page) = HttpClient::at(self.cluster, number).send("GET /metrics", "").await;
            for line in
                page.lines().filter(|it| it.starts_with("tumen_work_") || it.starts_with("tumen_info"))
            {
                let (series, value) = line.rsplit_once(' ').unwrap();
                let series = series.replacen('{', &format!("{{job=\"shop\",instance=\"{number}\","), 1);
                self.series.entry(series).or_default().insert(self.scrapes, value.to_owned());
            }
        }
        self.scrapes += 1;
    }

    fn expect(&mut self, severity: Option<&'static str>) -> Result<(), String> {
        self.verdicts.push((self.scrapes - 1, severity));
        for node in self.cluster.ready_nodes() {
            let text = reason(&node, "work_failing");
            if text.is_empty() != severity.is_none() {
                return Err(format!("at check {}, {} reports {text:?}", self.verdicts.len(), node.name()));
            }
        }
        Ok(())
    }

    /// Returns the incident as a test for `promtool test rules`.
    fn into_rule_test(self) -> Value {
        let values = |samples: &BTreeMap<usize, String>| {
            let is_stale = |scrape: usize| scrape > 0 && samples.contains_key(&(scrape - 1));
            let gap = |scrape| if is_stale(scrape) { "stale" } else { "_" };
            let values: Vec<_> =
                (0..self.scrapes).map(|it| samples.get(&it).map_or(gap(it), String::as_str)).collect();
            values.join(" ")
        };
        let input = self
            .series
            .iter()
            .map(|(series, samples)| json!({ "series": series, "values": values(samples) }));

        let verdicts = self.verdicts.iter().map(|(scrape, severity)| {
            let firing = severity.map(|it| json!({ "labels": format!("{{severity=\"{it}\"}}"), "value": 1 }));
            let time = format!("{}s", SCRAPE_EVERY.as_secs() * *scrape as u64);
            json!({ "expr": WORK_ALERTS, "eval_time": time, "exp_samples": Vec::from_iter(firing) })
        });
        json!({ "interval": "15s", "input_series": Vec::from_iter(input), "promql_expr_test": Vec::from_iter(verdicts) })
    }
}

fn check_rules(test: &Value) -> Result<(), String> {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/alerts.yml");
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = json!({ "rule_files": [rules], "evaluation_interval": "15s", "tests": [test] });
    std::fs::write(file.path(), text.to_string()).unwrap();

    let output =
        Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().expect("promtool");
    let printed = [output.stdout, output.stderr].concat();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&printed).into_owned()) }
}

async fn check_matrix(sorts: &[Sort], disturbances: &[Disturbance], has_promtool: bool) {
    let mut cells = 0;
    let mut failures = Vec::new();
    for &sort in sorts {
        let is_endless = matches!(sort, Sort::Task | Sort::EndlessJob);
        let outages =
            [Outage::Brief, Outage::Lasting].into_iter().chain(is_endless.then_some(Outage::LastingSlowly));
        for (outage, &disturbance) in
            outages.flat_map(|outage| disturbances.iter().map(move |it| (outage, it)))
        {
            let (cluster, switch) = start(&[sort]).await;
            let mut incident = Incident {
                cluster: &cluster,
                begun_at: Instant::now(),
                series: BTreeMap::new(),
                scrapes: 0,
                verdicts: Vec::new(),
            };
            incident.pass(30 * SECOND).await;

            let mut result = incident.run(&switch, sort, outage, disturbance).await;
            if result.is_ok() && has_promtool {
                result = check_rules(&incident.into_rule_test());
            }
            cells += 1;
            failures.extend(
                result.err().map(|problem| format!("{sort:?}, {outage:?}, {disturbance:?}: {problem}")),
            );
        }
    }
    assert!(failures.is_empty(), "{} of {cells} cells failed:\n{}", failures.len(), failures.join("\n"));
}

#[tokio::test]
async fn health_follows_tasks_and_schedules_through_a_restart() {
    let sorts = [Sort::EndlessJob, Sort::Task, Sort::ScheduledJob, Sort::ChildSchedule];
    check_matrix(&sorts, &[Disturbance::Restart], false).await;
}

#[tokio::test]
#[ignore = "needs promtool: .ci/deploy runs it"]
async fn health_and_the_alert_rules_follow_each_incident() {
    check_matrix(&Sort::ALL, &[Disturbance::None, Disturbance::Move, Disturbance::Restart], true).await;
}
