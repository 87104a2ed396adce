//! Metrics of this node's entities and effects.

use std::sync::atomic::Ordering::Relaxed;

use tumen_entities::{EffectKind, EntityCounters};

use super::page::{Kind, Page};
use super::to_u64;
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let kinds = &node.entity_client().entity_kinds().all;
    if kinds.is_empty() {
        return;
    }
    let mut put = |name, metric_kind, help, read: fn(&EntityCounters) -> u64| {
        page.family(name, metric_kind, help);
        kinds.iter().for_each(|kind| page.sample(&[("kind", kind.name)], read(&kind.counters)));
    };

    let help = "Stored entities in the partitions that this node leads.";
    put("tumen_entities", Kind::Gauge, help, |of| of.stored.load(Relaxed).unsigned_abs());
    let help = "Stored entities in these partitions that this program can't read.";
    put("tumen_entities_unreadable", Kind::Gauge, help, |of| of.unreadable.load(Relaxed));
    let help = "Entities that are objects in this node's memory.";
    put("tumen_entities_active", Kind::Gauge, help, |of| of.active.load(Relaxed).unsigned_abs());
    let help = "Entities that this node has loaded or created.";
    put("tumen_entity_activations_total", Kind::Counter, help, |of| of.activations.load(Relaxed));

    let help = "Calls that handlers of entities have received, without queries.";
    put("tumen_entity_calls_total", Kind::Counter, help, |of| of.calls.load(Relaxed));
    let help = "Reminders that have fired, including retries.";
    put("tumen_entity_reminders_total", Kind::Counter, help, |of| of.reminders.load(Relaxed));
    let help = "Handlers of entities that returned an error, panicked or were cancelled.";
    put("tumen_entity_failures_total", Kind::Counter, help, |of| of.failures.load(Relaxed));

    let help = "Sent messages that entities of this kind have taken or rejected.";
    put("tumen_messages_delivered_total", Kind::Counter, help, |of| of.delivered.load(Relaxed));
    let help = "Sent messages that entities of this kind have rejected.";
    put("tumen_messages_rejected_total", Kind::Counter, help, |of| of.rejected.load(Relaxed));
    let help = "Events that entities have emitted.";
    put("tumen_entity_events_total", Kind::Counter, help, |of| of.events.load(Relaxed));

    put_effects(
        page,
        &kinds.iter().flat_map(|kind| &kind.effects).map(|effect| &**effect).collect::<Vec<_>>(),
    );
}

fn put_effects(page: &mut Page, effects: &[&EffectKind]) {
    if effects.is_empty() {
        return;
    }
    let mut put = |name, metric_kind, help, read: fn(&EffectKind) -> u64| {
        page.family(name, metric_kind, help);
        effects.iter().for_each(|effect| page.sample(&[("effect", effect.name)], read(effect)));
    };
    put("tumen_effects_running", Kind::Gauge, "Effects that this node runs.", |of| to_u64(of.running()));
    let help = "Attempts of effects that this node has begun.";
    put("tumen_effect_attempts_total", Kind::Counter, help, |of| of.attempts.load(Relaxed));
    let help = "Effects that have ended with a rejection or a final failure.";
    put("tumen_effect_failures_total", Kind::Counter, help, |of| of.failures.load(Relaxed));
}
