//! The actors and steps that the quick and the slow tests of singletons share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use tumen::Builder;
use tumen::names::SavedState;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// What a system outside the cluster sees of one job. A job is the last part of a name, so a rename keeps it.
#[derive(Default)]
pub(crate) struct Job {
    pub(crate) instances: usize,
    pub(crate) starts: usize,
    pub(crate) runs: usize,
    pub(crate) fence: u64,
    /// The handle of the newest instance.
    pub(crate) state: Option<SavedState>,
    pub(crate) faults: Vec<String>,
}

thread_local! {
    pub(crate) static JOBS: RefCell<BTreeMap<String, Job>> = RefCell::default();
}

pub(crate) fn job<T>(name: &str, act: impl FnOnce(&mut Job) -> T) -> T {
    let id = name.rsplit('/').next().unwrap();
    JOBS.with_borrow_mut(|jobs| act(jobs.entry(id.to_owned()).or_default()))
}

pub(crate) struct Tickets {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) last: u64,
}

#[tumen::child("tickets")]
impl Tickets {
    fn start(url: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.schedule("hourly", HOUR).run()?;
        let last = cx.saved()?.unwrap_or(0);

        let name = cx.name().to_string();
        let fence = cx.fence().0;
        job(&name, |job| {
            if job.instances > 0 || fence <= job.fence || fence >= 1 << 53 {
                job.faults.push(format!(
                    "{name} starts beside {} others, with {fence} after {}",
                    job.instances, job.fence
                ));
            }
            job.instances += 1;
            job.starts += 1;
            job.fence = fence;
            job.state.replace(cx.saved_state())
        });
        Ok(Self { name, url, last })
    }

    pub(crate) async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        self.last += 1;
        cx.save(&self.last).await?;
        Ok(self.last)
    }

    pub(crate) fn url(&self) -> String {
        self.url.clone()
    }

    pub(crate) fn run(&mut self) {
        job(&self.name, |job| job.runs += 1);
    }

    pub(crate) fn fail(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("as ordered");
    }

    pub(crate) async fn own(&mut self, cx: &mut ChildContext<Self>, name: String, url: String) -> Result<()> {
        cx.start_child::<Self>(name, url).await.map(drop)
    }

    /// It is slow, and its save must not undo a restore.
    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        sleep(SECOND / 4).await;
        drop(cx.save(&self.last).await);
    }
}

impl Drop for Tickets {
    fn drop(&mut self) {
        job(&self.name, |job| job.instances -= 1);
    }
}

pub(crate) fn setup(node: Builder) -> Builder {
    node.partitions(1).register::<Tickets>()
}

/// A version of the program. Singletons under `new/` were renamed from `old/`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Version {
    pub(crate) prefix: &'static str,
    pub(crate) url: &'static str,
    pub(crate) singletons: usize,
}

impl Version {
    pub(crate) const FIRST: Self = Self { prefix: "old", url: "first", singletons: 1 };

    pub(crate) fn names(self) -> Vec<String> {
        (0..self.singletons).map(|number| format!("{}/{number}", self.prefix)).collect()
    }

    pub(crate) fn setup(self) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
        move |node| {
            self.names().iter().fold(setup(node), |node, name| {
                let node = node.singleton::<Tickets>(name, self.url.into());
                if self.prefix == "new" {
                    node.renamed_singleton(name.replace("new", "old"), name)
                } else {
                    node
                }
            })
        }
    }

    pub(crate) async fn deploy(self, cluster: &TestCluster) {
        cluster.deploy(self.setup());
        cluster.rolling_restart().await;
        sleep(2 * SECOND).await;
    }
}

pub(crate) async fn draw(cluster: &TestCluster, name: &str) -> u64 {
    cluster.any_node().child::<Tickets>(name).draw().await.unwrap_or_else(|err| panic!("{name}: {err}"))
}

pub(crate) async fn url(cluster: &TestCluster, name: &str) -> String {
    cluster.any_node().child::<Tickets>(name).url().await.unwrap()
}

#[track_caller]
pub(crate) fn assert_once(cluster: &TestCluster, names: &[String]) {
    for name in names {
        assert_eq!(job(name, |job| job.faults.clone()), Vec::<String>::new());
        assert_eq!(job(name, |job| job.instances), 1, "{name}");
        assert_eq!(
            cluster.any_node().lookup(name).ok().flatten().map(|found| found.fence.0),
            Some(job(name, |job| job.fence)),
            "{name}"
        );
    }
    cluster.assert_invariants();
}

pub(crate) async fn request(cluster: &TestCluster, request: &str, body: &str) -> String {
    let node = cluster.number_of(cluster.any_node().name());
    let (status, text) = http(cluster, node, request, &[], body).await;
    assert!(status < 300, "{request}: {status} {text}");
    text
}

pub(crate) async fn request_json(cluster: &TestCluster, line: &str, body: &str) -> Value {
    serde_json::from_str(&request(cluster, line, body).await).unwrap()
}

pub(crate) struct Backup {
    pub(crate) meta: String,
    pub(crate) children: String,
}

impl Backup {
    pub(crate) async fn take(cluster: &TestCluster) -> Self {
        sleep(SECOND / 4).await;
        let records = |text: String| {
            text.lines().filter(|line| !line.starts_with(r#"{"end""#)).collect::<Vec<_>>().join("\n")
        };
        let meta = records(request(cluster, "GET /backup/meta", "").await);
        Self { meta, children: records(request(cluster, "GET /backup/children", "").await) }
    }

    pub(crate) async fn restore(&self, cluster: &TestCluster) {
        let id = request_json(cluster, "POST /restore", r#"{"backup": "b", "overwrite": true}"#).await["id"]
            .take();
        request(cluster, &format!("POST /backup/meta?restore={id}&existing=replace"), &self.meta).await;
        let id =
            request_json(cluster, &format!("POST /restore/children?restore={id}"), "").await["id"].take();
        request(cluster, &format!("POST /backup/children?restore={id}&existing=replace"), &self.children)
            .await;
        request(cluster, &format!("DELETE /restore?restore={id}"), "").await;
        sleep(SECOND).await;
    }
}
