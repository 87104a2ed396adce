//! Metrics of the background work on this node, and of the work that an operator has paused.

use tumen_actors::supervision::WorkTotals;
use tumen_core::cluster::membership::member::Status;
use tumen_core::names::children::declared::pause::{self, Paused};

use super::page::{Kind, Page};
use crate::node::Node;
use crate::tasks::Job;

pub(super) fn put(page: &mut Page, node: &Node, jobs: &[Job]) {
    put_totals(page, &node.runtime().lease_guard().actor_tracker().work().totals());
    put_pauses(page, node, jobs);

    let help = "Keys, up to 3, for which background work keeps failing anywhere in the cluster.";
    page.family("tumen_work_failing_keys", Kind::Gauge, help);
    for it in node.runtime().health().failing_work() {
        page.sample(&[("work", &it.work), ("kind", &it.kind), ("method", &it.method)], it.failing_keys());
    }
}

fn put_totals(page: &mut Page, totals: &[WorkTotals]) {
    let mut put = |name, kind, help, read: fn(&WorkTotals) -> Option<u64>| {
        page.family(name, kind, help);
        for it in totals {
            let Some(value) = read(it) else { continue };
            page.sample(&[("work", it.work.as_str()), ("kind", &it.kind), ("method", &it.method)], value);
        }
    };

    let help = "Runs of background work that succeeded.";
    put("tumen_work_successes_total", Kind::Counter, help, |it| Some(it.successes));
    let help = "Runs of background work that failed, including retries.";
    put("tumen_work_failures_total", Kind::Counter, help, |it| Some(it.failures));
    let help = "Runs of background work that the application rejected.";
    put("tumen_work_rejections_total", Kind::Counter, help, |it| Some(it.rejections));
    let help = "Rejections since the last success, while nothing but rejections occur.";
    put("tumen_work_rejections_in_a_row", Kind::Gauge, help, |it| Some(it.rejected.as_ref()?.count));
    let help = "Time of the last success on this node.";
    put("tumen_work_last_success_timestamp_seconds", Kind::Gauge, help, |it| Some(it.succeeded_at?.0 / 1000));
}

fn put_pauses(page: &mut Page, node: &Node, jobs: &[Job]) {
    page.family("tumen_paused", Kind::Gauge, "1 for each thing that an operator has paused in the cluster.");
    // A node without the cluster's configuration holds its work as a precaution.
    let Some(snapshot) = node.cluster().snapshot() else { return };
    let mut put = |what, name: &str| page.sample(&[("what", what), ("name", name)], 1);

    let pause = node.runtime().lease_guard().restore_pause();
    if pause.effects_hold().is_some() {
        put(if pause.holds_work() { "all work" } else { "effects" }, "");
    }
    let mut sets = node.admin().shard_sets();
    sets.retain(|set| set.resumes_with.is_some() && jobs.iter().all(|job| job.name != set.name));
    sets.iter().for_each(|set| put("shards", &set.name));
    jobs.iter().filter(|job| job.is_paused).for_each(|job| put("job", &job.name));
    for (_, meta) in node.names().table().select_meta(pause::KEY_PREFIX.as_bytes(), usize::MAX) {
        Paused::decode(&meta.value).iter().for_each(|paused| put("singleton", &paused.name.to_string()));
    }
    for member in snapshot.members.iter().filter(|member| member.status == Status::Leaving) {
        put("node", member.name().as_str());
    }
}
