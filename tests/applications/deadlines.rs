//! Deadlines, callers that leave, and overload, for each kind of actor from its own node and from another.

mod application;

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout};
use tumen::prelude::*;

use self::application::{AChild, AnEntity, Area, Logged, MILLI, NOTES, Plain, start};
use crate::SECOND;
use crate::http_client::HttpClient;

/// Runs a block with each reference.
macro_rules! for_each_actor {
    (|$actor:ident| $body:block) => {
        let cluster = start(2).await;
        for node in [cluster.node(0), cluster.node(1)] {
            for_each_actor!(
                node, $actor, $body,
                node.entity::<AnEntity>("k"),
                node.worker::<Plain>("k"),
                node.worker::<Logged>("k"),
                node.child::<AChild>("k"),
                node.shard::<AChild>("set", "k")
            );
        }
    };
    (with casts |$actor:ident| $body:block) => {
        let cluster = start(2).await;
        for node in [cluster.node(0), cluster.node(1)] {
            for_each_actor!(
                node, $actor, $body,
                node.worker::<Plain>("k"),
                node.worker::<Logged>("k"),
                node.child::<AChild>("k"),
                node.shard::<AChild>("set", "k")
            );
        }
    };
    ($node:ident, $actor:ident, $body:block, $($reference:expr),*) => {$(
        let $actor = $reference;
        eprintln!("{:?} from {}", $actor, $node.name());
        NOTES.take();
        async { $body }.boxed_local().await;
    )*};
}

/// Makes calls at this interval, whether or not replies come. Returns the numbers of the answered ones, and how long
/// each rejection took. No call may have any other outcome.
async fn offer<'a>(
    count: u32,
    gap: Duration,
    call: &dyn Fn(u32) -> LocalBoxFuture<'a, Result<()>>,
) -> (Vec<u32>, Vec<Duration>) {
    let calls = (0..count).map(async |number| {
        sleep(gap * number).await;
        let begun = Instant::now();
        (number, call(number).await, begun.elapsed())
    });

    let mut answered = Vec::new();
    let mut rejections = Vec::new();
    for (number, result, took) in join_all(calls).await {
        match result {
            Ok(()) => answered.push(number),
            Err(Error::Call(CallError::Overloaded)) => rejections.push(took),
            Err(err) => panic!("call {number}: {err}"),
        }
    }
    (answered, rejections)
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_overloaded_actor_keeps_its_rate_and_rejects_the_rest_at_once() {
    for_each_actor!(|actor| {
        let actor = actor.within(SECOND);
        let work = |number| actor.work(number).boxed_local();
        offer(2, 200 * MILLI, &work).await;
        NOTES.take();

        let begun = Instant::now();
        let quick = |_| actor.seconds_left().map(|left| left.map(drop)).boxed_local();
        let ((answered, rejections), (_, quick_refusals)) =
            tokio::join!(offer(200, 10 * MILLI, &work), offer(20, 100 * MILLI, &quick));

        let rate = answered.len() as f64 / begun.elapsed().as_secs_f64();
        assert!(rate > 9.5, "{rate}");
        assert_eq!(NOTES.take(), answered, "only the answered calls ran, in order");
        // The 90 calls that came before the overload showed have waited for their turn.
        let later = &rejections[90..];
        assert!(later.iter().all(|took| *took <= 10 * MILLI), "{:?}", later.iter().max());
        assert_eq!(quick_refusals, []);
    });
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn slow_calls_of_the_past_get_no_call_rejected() {
    for_each_actor!(|actor| {
        actor.pause(1000).await.unwrap();
        actor.pause(1000).await.unwrap();
        sleep(5 * SECOND).await;

        let (answered, _) = offer(60, Duration::ZERO, &|_| actor.pause(20).boxed_local()).await;
        assert_eq!(answered.len(), 60);
    });
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_hasty_lookup_gets_no_patient_job_rejected() {
    for_each_actor!(|actor| {
        let patient = actor.within(60 * SECOND);
        let work = |_| patient.pause(100).boxed_local();
        let lookup = async {
            sleep(8 * SECOND).await;
            actor.seconds_left().await.unwrap_err().code()
        };

        let ((answered, _), code) = tokio::join!(offer(300, 50 * MILLI, &work), lookup);
        assert_eq!(answered.len(), 300);
        assert_eq!(code, "timeout");
    });
}

#[tokio::test]
async fn the_switch_turns_shedding_off_for_a_kind_or_for_all() {
    let cluster = start(2).await;
    let node = cluster.node(0);
    let rejections = async || {
        sleep(2 * SECOND).await;
        let entity = node.entity::<AnEntity>("k").within(SECOND);
        let child = node.child::<AChild>("k").within(SECOND);
        let entity = join_all((0..20).map(|number| entity.work(number)));
        let child = join_all((0..20).map(|number| child.work(number)));
        let is_rejected = |result: &Result<()>| result.as_ref().is_err_and(|err| err.code() == "overloaded");
        <[_; 2]>::from(tokio::join!(entity, child)).map(|results| results.iter().any(is_rejected))
    };
    assert_eq!(rejections().await, [true, true]);

    let other = cluster.node(1);
    other.admin().set_shedding(Some("entity"), false).await.unwrap();
    assert_eq!(rejections().await, [false, true]);
    other.admin().set_shedding(None, false).await.unwrap();
    assert_eq!(rejections().await, [false, false]);

    other.admin().set_shedding(Some("entity"), true).await.unwrap();
    other.admin().set_shedding(None, true).await.unwrap();
    assert_eq!(rejections().await, [true, true]);
}

#[tokio::test]
async fn a_burst_is_served_as_far_as_it_fits() {
    for_each_actor!(|actor| {
        let actor = actor.within(SECOND);
        let (answered, _) = offer(20, MILLI, &|number| actor.work(number).boxed_local()).await;
        assert_eq!(answered, Vec::from_iter(0..9));
        assert_eq!(NOTES.take(), answered);
    });
}

#[tokio::test]
async fn calls_behind_too_many_slow_casts_are_rejected_once_one_has_expired() {
    for_each_actor!(with casts |actor| {
        (0..40).for_each(|number| actor.cast().work(number).unwrap());
        sleep(1250 * MILLI).await;
        assert_eq!(actor.within(SECOND / 2).work(98).await.unwrap_err().code(), "timeout");

        let (_, rejections) = offer(1, MILLI, &|_| async { actor.within(SECOND / 2).work(99).await }.boxed_local()).await;
        assert_eq!(rejections.len(), 1);
        assert!(rejections[0] <= 10 * MILLI, "{rejections:?}");

        actor.within(4 * SECOND).work(40).await.unwrap();
        assert_eq!(NOTES.take(), Vec::from_iter(0..=40), "a call that fits is served, behind the casts");
    });
}

#[tokio::test]
async fn quick_casts_among_slow_ones_get_no_call_rejected() {
    for_each_actor!(with casts |actor| {
        (0..16).for_each(|number| actor.cast().work(number).unwrap());
        (0..100).for_each(|_| actor.cast().seconds_left().unwrap());
        sleep(1250 * MILLI).await;

        actor.within(SECOND).work(16).await.unwrap();
        assert_eq!(NOTES.take(), Vec::from_iter(0..=16));
    });
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn casts_that_have_turned_quick_get_no_call_rejected() {
    for_each_actor!(with casts |actor| {
        (0..10).for_each(|_| actor.cast().long(1).unwrap());
        (0..100).for_each(|_| actor.cast().long(0).unwrap());
        actor.within(600 * SECOND).seconds_left().await.unwrap();

        actor.within(SECOND).seconds_left().await.unwrap();
    });
}

#[tokio::test]
async fn more_rejections_than_a_session_has_numbers_block_no_call() {
    let cluster = start(1).await;
    let actor = cluster.node(0).entity::<AnEntity>("k");
    let work = |number| actor.work(number).boxed_local();
    offer(60, MILLI, &work).await;

    let (_, rejections) = offer(5000, MILLI / 10, &work).await;
    assert!(rejections.len() > 4900);
    assert!(rejections.iter().all(|took| *took <= 10 * MILLI));
}

#[tokio::test]
async fn a_nested_call_may_use_its_callers_time() {
    for_each_actor!(|actor| {
        assert_eq!(actor.seconds_left().await.unwrap(), Some(5));
        assert_eq!(actor.within(30 * SECOND).nested().await.unwrap(), [30, 5]);
        assert_eq!(actor.within(2 * SECOND).nested().await.unwrap(), [5, 5]);
        assert_eq!(actor.within(30 * SECOND).nested_optional().await.unwrap(), [30, 5]);
        assert_eq!(actor.within(2 * SECOND).nested_optional().await.unwrap(), [2, 2]);
        actor.within(Duration::MAX).nested().await.unwrap();
    });
}

#[tokio::test]
async fn a_method_has_its_deadline_unless_the_reference_has_one() {
    for_each_actor!(|actor| {
        assert_eq!(actor.long(0).await.unwrap(), Some(10));
        assert_eq!(actor.within(5 * SECOND).long(0).await.unwrap(), Some(5));
    });
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn only_a_method_that_ends_with_its_caller_is_skipped() {
    for_each_actor!(|actor| {
        timeout(250 * MILLI, join_all((0..20).map(|number| actor.optional(number)))).await.unwrap_err();
        actor.seconds_left().await.unwrap();
        assert_eq!(NOTES.take(), [0, 1, 2]);

        timeout(250 * MILLI, join_all((0..20).map(|number| actor.work(number)))).await.unwrap_err();
        actor.seconds_left().await.unwrap();
        assert_eq!(NOTES.take().len(), 20);
    });
}

#[tokio::test]
async fn a_handler_learns_that_its_caller_has_gone() {
    for_each_actor!(|actor| {
        timeout(250 * MILLI, actor.outlast()).await.unwrap_err();
        timeout(250 * MILLI, actor.outlast_optional()).await.unwrap_err();
        sleep(100 * MILLI).await;
        assert_eq!(NOTES.take(), [1, 0]);
    });
}

#[tokio::test]
async fn a_call_behind_casts_is_skipped_too() {
    let cluster = start(2).await;
    for node in [cluster.node(0), cluster.node(1)] {
        let child = node.child::<AChild>("k");
        child.cast().optional(1).unwrap();
        timeout(50 * MILLI, child.optional(2)).await.unwrap_err();
        child.optional(3).await.unwrap();
        assert_eq!(NOTES.take(), [1, 3]);
    }
}

#[tokio::test]
async fn the_callers_of_a_lost_node_have_gone() {
    let cluster = start(3).await;
    let other = (cluster.owner_of("set", "k") + 1) % 3;
    let shard = cluster.node(other).shard::<AChild>("set", "k").within(600 * SECOND);
    let mut call = Box::pin(shard.outlast_optional());
    timeout(SECOND, &mut call).await.unwrap_err();

    cluster.kill(other).await;
    sleep(15 * SECOND).await;
    assert_eq!(NOTES.take(), [0]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_handler_that_did_not_wait_sees_the_loss_until_the_node_returns() {
    for is_killed in [true, false] {
        let cluster = start(3).await;
        let other = (cluster.owner_of("set", "k") + 1) % 3;
        let shard = cluster.node(other).shard::<AChild>("set", "k").within(600 * SECOND);
        let mut call = Box::pin(shard.look_late());
        timeout(SECOND, &mut call).await.unwrap_err();

        if is_killed {
            cluster.kill(other).await;
        } else {
            cluster.split(&[other]);
        }
        sleep(15 * SECOND).await;
        assert_eq!(NOTES.take(), [1, 0]);

        if !is_killed {
            cluster.heal();
            cluster.settle().await;
            shard.look_late().await.unwrap();
            assert_eq!(NOTES.take(), [0, 1]);
        }
    }
}

#[tokio::test]
async fn a_kind_can_end_with_its_callers_and_keeps_its_own_within() {
    let cluster = start(1).await;
    let area = cluster.node(0).worker::<Area>("k");
    timeout(250 * MILLI, join_all([area.within(1), area.within(2)])).await.unwrap_err();
    area.within(3).await.unwrap();
    assert_eq!(NOTES.take(), [1, 3]);
}

#[tokio::test]
async fn http_has_the_methods_deadline_and_names_an_overload() {
    let cluster = start(1).await;
    let http = HttpClient::of(&cluster);
    let answered = ["entities/entity/k", "workers/plain/k", "children/child/k"].map(async |actor| {
        assert_eq!(http.send(&format!("POST /{actor}/long"), r#"{"seconds":7}"#).await, (200, "3".into()));

        let work = format!("POST /{actor}/work");
        let responses = join_all((0..60).map(|_| http.open(&work, &[], r#"{"number":0}"#))).await;
        let last = responses.last().unwrap();
        assert_eq!(last.status(), 503);
        assert_eq!(last.headers()["retry-after"], "1");
        responses.iter().filter(|it| it.status() == 200).count()
    });
    assert_eq!(join_all(answered).await.into_iter().sum::<usize>(), NOTES.take().len());
}
