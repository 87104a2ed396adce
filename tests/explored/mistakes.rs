//! Common mistakes in small applications, each next to its correct version. A test has the kit's defaults, and checks
//! only what a user of its application would see.
//!
//! By default each mistake runs with one seed that finds it, and its twin with the same one. With `TUMEN_LONG`, mistakes run with
//! 30 seeds and twins with 200, and the share of seeds that find each is printed.

mod clients;
mod correct;
mod effects;
mod memory;
mod outside;
mod retries;
mod singletons;
mod unnoticed;

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::{Exploration, ExploredCluster};
use tumen_harness::quick_or_long;

use self::outside::Outside;
use crate::{SECOND, failure_of};

/// Which of the twins runs. The applications read it as a resource.
#[derive(Clone, Copy, PartialEq)]
enum Twin {
    Mistaken,
    Correct,
}

/// Each line has an application, a seed that finds its mistake, and a part of the report.
macro_rules! catalogue {
    ($($module:ident::$name:ident, $seed:literal, $symptom:literal;)*) => {$(
        mod $name {
            #[tokio::test]
            async fn is_found() {
                super::assert_found(stringify!($name), super::$module::$name, $seed, $symptom).await;
            }

            #[tokio::test]
            async fn its_twin_passes() {
                super::assert_twin_passes(super::$module::$name, $seed).await;
            }
        }
    )*};
}

catalogue! {
    singletons::write_without_fencing_token, 0, "the meter went back";
    singletons::scheduled_run_without_id, 0, "an invoice was sent twice";
    singletons::cursor_saved_before_work, 1, "each record counts once";
    singletons::record_without_key, 3, "each record counts once";
    effects::effect_without_id, 0, "each order is charged once";
    effects::ordered_effect_without_sequence, 2, "the table has the last name";
    effects::projection_without_position, 0, "the table has the total";
    effects::failed_charge_taken_for_none, 5, "only paid orders are charged";
    effects::mail_from_handler, 2, "each user gets one mail";
    clients::retry_without_key, 0, "each deposit counts once";
    clients::new_key_for_each_attempt, 0, "each deposit counts once";
    clients::mode_too_weak, 2, "each deposit counts once";
    clients::timeout_taken_for_failure, 0, "each deposit counts once";
    clients::read_then_write, 0, "each deposit counts once";
    clients::transfer_by_call, 0, "the money is all there";
    retries::undo_without_declaration, 1, "charged";
    retries::call_from_changing_state, 0, "counter.add to \"charged\" with other content";
    memory::timer_for_schedule, 0, "each hold ends";
    memory::state_only_handed_over, 0, "a ticket was given out twice";
    memory::changed_before_save, 11, "each guest is on the list";
    memory::cast_taken_for_delivered, 0, "each job is done";
    unnoticed::timer_panics, 0, "divide by zero";
    unnoticed::sent_message_panics, 0, "divide by zero";
    unnoticed::blocking_job_panics, 0, "divide by zero";
    unnoticed::dead_letter, 0, "is a dead letter";
    unnoticed::endless_wait, 0, "has not ended after";
}

async fn assert_found(name: &str, application: fn(Twin) -> Exploration, known_seed: u64, symptom: &str) {
    let seeds = quick_or_long(known_seed..known_seed + 1, 0..30);
    let mut finding = Vec::new();
    for seed in seeds.clone() {
        if let Some(report) = failure_of(application(Twin::Mistaken), seed).await {
            assert!(report.contains(symptom), "{report}");
            finding.push(seed);
        }
    }

    eprintln!("{name}: {} of {} seeds find it: {finding:?}", finding.len(), seeds.count());
    assert!(
        finding.contains(&known_seed),
        "seed {known_seed} no longer finds it: choose another with TUMEN_LONG=1"
    );
}

async fn assert_twin_passes(application: fn(Twin) -> Exploration, known_seed: u64) {
    for seed in quick_or_long(known_seed..known_seed + 1, 0..200) {
        if let Some(report) = failure_of(application(Twin::Correct), seed).await {
            panic!("{report}");
        }
    }
}

/// Prepares the test of an application that has the mode `sync`, unless it sets another.
fn explore(
    twin: Twin,
    application: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    test: impl AsyncFn(&ExploredCluster) + Send + Sync + 'static,
) -> Exploration {
    let exploration = tumen::testing::explore(move |node| application(node.mode(Mode::Sync)), test);
    exploration.provide(move || twin).provide(Outside::default)
}

/// Retries a call until it succeeds, as a patient client does.
async fn retry<T>(mut call: impl AsyncFnMut() -> Result<T>) -> T {
    loop {
        if let Ok(reply) = call().await {
            return reply;
        }
        sleep(SECOND / 10).await;
    }
}
