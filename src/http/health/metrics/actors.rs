//! Metrics of the application's actors on this node, by role and kind.

use tumen_actors::overload::limits::LimitReport;
use tumen_actors::overload::queue_budget::QueueBudget;
use tumen_actors::supervision::{ActorTracker, Count, KindCount, KindMailboxes};
use tumen_actors::usage::{Tally, UsageRow};
use tumen_core::SortedMap;
use tumen_core::cluster::health::outcomes::{Receiver, Verdict};
use tumen_core::supervision::{ActorName, Case, ProblemReport, Trouble};

use super::page::{Kind, Page, Seconds};
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let actor_tracker = node.runtime().lease_guard().actor_tracker();
    put_counts(page, &actor_tracker.counts());
    put_mailboxes(page, &actor_tracker.mailboxes());
    put_usage(page, actor_tracker);
    put_limits(page, actor_tracker);
    put_waiting_casts(page, node);
    put_queue_budget(page, actor_tracker.queue_budget());
    put_failing_calls(page, node);
    put_problems(page, &node.runtime().health().actor_reports().remove(node.name()).unwrap_or_default());
}

fn put_counts(page: &mut Page, counts: &[KindCount]) {
    let mut put = |name, help, count| {
        page.family(name, Kind::Counter, help);
        for it in counts.iter().filter(|it| it.count == count) {
            page.sample(&[("role", it.role.as_str()), ("kind", &it.kind)], it.total);
        }
    };
    put("tumen_actor_restarts_total", "Restarts of actors.", Count::Restart);
    put("tumen_actor_failed_starts_total", "Starts of actors that failed.", Count::FailedStart);
    put(
        "tumen_actor_give_ups_total",
        "Actors that exceeded their limit of restarts.",
        Count::PermanentFailure,
    );
    put("tumen_actor_panics_total", "Handlers and hooks that panicked.", Count::Panic);
    put("tumen_actor_timeouts_total", "Handlers and hooks that exceeded their time limit.", Count::Timeout);
    put(
        "tumen_actor_kills_total",
        "Handlers and hooks that were dropped because their actor had to end.",
        Count::Kill,
    );
    put(
        "tumen_actor_lease_drops_total",
        "Handlers, hooks, tasks and effects that were dropped because their node had no lease.",
        Count::LeaseDrop,
    );
    page.family("tumen_actor_dropped_casts_total", Kind::Counter, "Accepted casts that were not handled.");
    for KindCount { role, kind, count, total } in counts {
        if let Count::DroppedCast(reason) = count {
            page.sample(&[("role", role.as_str()), ("kind", kind), ("reason", reason)], total);
        }
    }
}

fn put_mailboxes(page: &mut Page, mailboxes: &[KindMailboxes]) {
    let mut put = |name, help, read: fn(&KindMailboxes) -> u64| {
        page.family(name, Kind::Gauge, help);
        mailboxes
            .iter()
            .for_each(|it| page.sample(&[("role", it.role.as_str()), ("kind", &it.kind)], read(it)));
    };
    put("tumen_actor_mailbox_messages", "Messages in all mailboxes of a kind.", |it| it.messages);
    put("tumen_actor_mailbox_longest", "Messages in the fullest mailbox of a kind.", |it| it.longest);
}

fn put_usage(page: &mut Page, actor_tracker: &ActorTracker) {
    let help =
        "Share of the threads or the CPU limit in use. From 1 to 2 while the node as a whole refuses work.";
    page.family("tumen_node_fullness_ratio", Kind::Gauge, help);
    page.sample(&[], format_args!("{:.3}", actor_tracker.usage().fullness()));

    // A method can have several ids.
    let mut methods: SortedMap<_, Tally> = SortedMap::new();
    for UsageRow { actor, method, figures, .. } in actor_tracker.usage().totals() {
        *methods.entry((actor.role, actor.kind, actor_tracker.method_name(method))).or_default() += figures;
    }

    let mut put = |name, help, read: fn(&Tally) -> f64| {
        page.family(name, Kind::Counter, help);
        for ((role, kind, method), tally) in &methods {
            page.sample(&[("role", role.as_str()), ("kind", kind), ("method", method)], read(tally));
        }
    };
    put("tumen_actor_messages_total", "Handled messages, estimated from samples.", |it| it.messages as f64);
    put("tumen_actor_busy_seconds_total", "Time in handlers, including what they await.", |it| {
        it.busy.as_secs_f64()
    });
    put("tumen_actor_waits_total", "Handled messages whose wait is known.", |it| it.waits as f64);
    put("tumen_actor_wait_seconds_total", "Time from the arrival of messages to their handlers.", |it| {
        it.waited.as_secs_f64()
    });
    put("tumen_actor_refused_total", "Messages that were refused, or expired before their turn.", |it| {
        it.rejected as f64
    });
}

fn put_limits(page: &mut Page, actor_tracker: &ActorTracker) {
    let limits: Vec<_> =
        actor_tracker.limits().declared().iter().map(|it| (&it.name, it.permits.report())).collect();
    let mut put = |name, kind, help, read: fn(&LimitReport) -> f64| {
        page.family(name, kind, help);
        limits.iter().for_each(|(limit, report)| page.sample(&[("limit", limit)], read(report)));
    };
    put("tumen_limit_permits", Kind::Gauge, "Size of a declared limit.", |it| it.size.concurrent.into());
    put("tumen_limit_running", Kind::Gauge, "Permits that are held.", |it| it.running.into());
    put("tumen_limit_waiting", Kind::Gauge, "Handlers and effects that wait for a permit.", |it| {
        it.waiting.into()
    });
    put(
        "tumen_limit_utilisation_ratio",
        Kind::Gauge,
        "Share of the permits held in the last 5 to 10 s.",
        LimitReport::utilisation,
    );
    put("tumen_limit_granted_total", Kind::Counter, "Granted permits.", |it| it.totals.granted as f64);
    put("tumen_limit_wait_seconds_total", Kind::Counter, "Wait for those permits.", |it| {
        it.totals.waited.as_secs_f64()
    });
    put("tumen_limit_refused_total", Kind::Counter, "Calls that got no permit in time.", |it| {
        it.totals.rejected as f64
    });

    let help = "Methods that this node limits because their calls keep timing out.";
    page.gauge("tumen_last_resort_methods", help, actor_tracker.limits().imposed().len() as u64);
}

fn put_waiting_casts(page: &mut Page, node: &Node) {
    let mut by_kind: SortedMap<_, usize> = SortedMap::new();
    for (receiver, casts) in
        node.runtime().router().waiting_casts().into_iter().chain(node.names().waiting_casts())
    {
        *by_kind.entry((receiver.role, receiver.kind)).or_default() += casts;
    }

    page.family(
        "tumen_actor_waiting_casts",
        Kind::Gauge,
        "Casts that this node has accepted, and that are not handled yet.",
    );
    for ((role, kind), casts) in &by_kind {
        page.sample(&[("role", role.as_str()), ("kind", kind)], casts);
    }
}

fn put_queue_budget(page: &mut Page, budget: &QueueBudget) {
    page.gauge(
        "tumen_queued_bytes",
        "Memory of the calls and casts that wait on this node.",
        budget.used() as u64,
    );
    page.gauge(
        "tumen_queue_budget_bytes",
        "Budget for the calls and casts that wait on this node.",
        budget.limit() as u64,
    );
}

fn put_failing_calls(page: &mut Page, node: &Node) {
    let help = "Share of this node's recent calls to a kind on a node that failed, while such failures last.";
    page.family("tumen_calls_failing_ratio", Kind::Gauge, help);
    let outcomes = node.runtime().router().outcomes();
    let Verdict { mut receivers, failures } = outcomes.verdict();
    receivers.retain(|it| failures.is_some() && it.failed > 0);
    for it in &receivers {
        page.sample(&labels_of(&it.receiver), it.failed as f64 / it.calls as f64);
    }

    let help = "Entities, up to 3, to which these calls have failed in the last minute.";
    page.family("tumen_calls_failing_keys", Kind::Gauge, help);
    for it in &receivers {
        let Some(keys) = outcomes.failing_keys(&it.receiver) else { continue };
        page.sample(&labels_of(&it.receiver), keys.count);
    }
}

fn labels_of(receiver: &Receiver) -> [(&str, &str); 3] {
    let peer = receiver.node.as_ref().map_or("", |node| node.as_str());
    [("peer", peer), ("role", receiver.role), ("kind", &receiver.kind)]
}

fn put_problems(page: &mut Page, report: &ProblemReport) {
    page.family("tumen_actors_troubled", Kind::Gauge, "Actors that hang, fail or do not run.");
    for it in report.kinds.iter().filter(|it| it.trouble != Trouble::DelaysMove) {
        let ActorName { role, kind, .. } = &it.oldest.actor;
        page.sample(&[("role", role.as_str()), ("kind", kind), ("trouble", it.trouble.as_str())], it.actors);
    }
    // Only one actor of each kind is named, which bounds the number of series.
    page.family(
        "tumen_actor_stuck_seconds",
        Kind::Gauge,
        "Age of the oldest handler of a kind that is stuck or blocks.",
    );
    for it in report.kinds.iter().filter(|it| matches!(it.trouble, Trouble::Stuck | Trouble::Blocking)) {
        let Case { actor: ActorName { role, kind, name }, detail, age } = &it.oldest;
        page.sample(
            &[
                ("role", role.as_str()),
                ("kind", kind),
                ("trouble", it.trouble.as_str()),
                ("name", name),
                ("running", detail),
            ],
            Seconds(age.as_micros() as u64),
        );
    }
}
