//! The order in which a concurrency limit grants its permits, and when the last resort is applied and lifted.

use std::time::Duration;

use tumen_core::overload::{LastResort, Limit, Request, Size, Sort, Tenant, Work};

use super::at;

const SECOND: Duration = Duration::from_secs(1);

fn of(tenant: &str) -> Request {
    Request { tenant: Tenant::Named(tenant.into()), depth: 0, work: Work::New, sort: Sort::Handler }
}

fn limit(concurrent: u32, per_tenant: Option<u32>) -> Limit<&'static str> {
    Limit::new(Size { concurrent, per_tenant })
}

fn push_all(limit: &mut Limit<&'static str>, tenants: &[&'static str]) {
    for tenant in tenants {
        limit.push(at(0), &of(tenant), tenant);
    }
}

fn granted(limit: &mut Limit<&'static str>) -> Vec<&'static str> {
    std::iter::from_fn(|| limit.grant_next(at(0))).collect()
}

/// A method with a handler every 100 ms, from 0 until this time, that has finished 5 s after its deadline.
fn failing_until(end: u64) -> LastResort {
    let mut resort = LastResort::default();
    (0..=end).step_by(100).for_each(|now| resort.handle_ended(at(now), 10 * SECOND, 5 * SECOND, false));
    resort
}

#[test]
fn tenants_take_turns() {
    let mut limit = limit(1, None);
    push_all(&mut limit, &["a", "a", "a", "b", "b", "c"]);

    let mut order = Vec::new();
    while let Some(tenant) = limit.grant_next(at(0)) {
        order.push(tenant);
        limit.release(at(0), &of(tenant), SECOND);
    }
    assert_eq!(order, ["a", "b", "c", "a", "b", "a"]);
    assert_eq!(limit.tenants().count(), 0);
}

#[test]
fn effects_leave_permits_to_calls_and_rebuilds_to_both() {
    let mut limit = limit(4, None);
    limit.expect_calls();
    let mut grant = |sort, name| {
        (0..4).for_each(|_| _ = limit.push(at(0), &Request { sort, ..of("a") }, name));
        granted(&mut limit)
    };
    assert_eq!(grant(Sort::Rebuild, "rebuild"), ["rebuild"; 2]);
    assert_eq!(grant(Sort::Effect, "effect"), ["effect"]);
    assert_eq!(grant(Sort::Handler, "call"), ["call"]);
}

#[test]
fn a_tenants_calls_cost_its_effects_no_turn() {
    let effect_of = |tenant| Request { sort: Sort::Effect, ..of(tenant) };
    let mut limit = limit(2, None);
    limit.expect_calls();
    limit.push(at(0), &effect_of("b"), "b");
    assert_eq!(granted(&mut limit), ["b"]);

    limit.push(at(0), &effect_of("b"), "b");
    limit.push(at(0), &effect_of("a"), "a");
    limit.release(at(0), &effect_of("b"), SECOND);
    limit.push(at(0), &effect_of("b"), "b");
    assert_eq!(granted(&mut limit), ["b"]);
    limit.push(at(0), &of("a"), "call");
    assert_eq!(granted(&mut limit), ["call"]);

    limit.release(at(0), &effect_of("b"), SECOND);
    assert_eq!(granted(&mut limit), ["a"]);
}

#[test]
fn a_free_permit_goes_to_the_tenant_with_the_fewest() {
    let mut limit = limit(3, None);
    push_all(&mut limit, &["slow", "slow", "slow", "slow", "quick", "quick"]);
    assert_eq!(granted(&mut limit), ["slow", "quick", "slow"]);

    limit.release(at(0), &of("quick"), Duration::ZERO);
    assert_eq!(granted(&mut limit), ["quick"]);
}

#[test]
fn a_tenant_gets_no_more_than_its_part_until_a_resize() {
    let mut limit = limit(4, Some(2));
    push_all(&mut limit, &["a", "a", "a", "a", "b"]);
    assert_eq!(granted(&mut limit), ["a", "b", "a"]);

    limit.resize(at(0), Size { concurrent: 4, per_tenant: Some(4) });
    assert_eq!(granted(&mut limit), ["a"]);
    assert_eq!(limit.waiting(), 1);
}

#[test]
fn begun_work_comes_first() {
    let mut limit = limit(1, None);
    push_all(&mut limit, &["a", "b"]);
    limit.push(at(0), &Request { work: Work::Begun, ..of("b") }, "begun");
    assert_eq!(granted(&mut limit), ["begun"]);
}

#[test]
fn each_depth_of_nested_calls_has_one_permit_beyond_the_size() {
    let mut limit = limit(1, Some(1));
    push_all(&mut limit, &["a", "a"]);
    assert_eq!(granted(&mut limit), ["a"]);

    let nested = |depth| Request { depth, ..of("a") };
    limit.push(at(0), &nested(1), "first");
    limit.push(at(0), &nested(1), "second");
    assert_eq!(granted(&mut limit), ["first"]);
    limit.push(at(0), &nested(2), "deeper");
    assert_eq!(granted(&mut limit), ["deeper"]);

    limit.release(at(0), &nested(2), SECOND);
    limit.release(at(0), &nested(1), SECOND);
    assert_eq!(granted(&mut limit), ["second"]);
}

#[test]
fn only_the_long_queue_has_a_long_wait() {
    let mut limit = limit(2, None);
    push_all(&mut limit, &["busy"; 104]);
    for _ in 0..2 {
        for tenant in granted(&mut limit) {
            limit.release(at(0), &of(tenant), SECOND);
        }
    }

    let busy = limit.push(at(0), &of("busy"), "busy");
    assert_eq!(limit.expected_wait(&of("busy").tenant, busy), 49 * SECOND);
    let quiet = limit.push(at(0), &of("quiet"), "quiet");
    assert_eq!(limit.expected_wait(&of("quiet").tenant, quiet), Duration::ZERO);

    limit.withdraw(&of("quiet").tenant, quiet);
    assert_eq!(limit.tenants().count(), 1);
}

#[test]
fn the_last_resort_needs_ten_seconds_without_a_success() {
    assert_eq!(failing_until(9900).size(), None);
    assert_eq!(failing_until(10_000).size(), Some(Size { concurrent: 16, per_tenant: Some(8) }));

    let mut resort = failing_until(9900);
    resort.handle_ended(at(9950), SECOND, Duration::ZERO, false);
    assert!(resort.is_over(at(9950)));
}

#[test]
fn long_polls_that_end_at_their_deadlines_get_no_limit() {
    let mut resort = LastResort::default();
    for now in (0..60_000).step_by(10) {
        resort.handle_ended(at(now), 30 * SECOND, Duration::from_millis(5), false);
    }
    assert_eq!(resort.size(), None);
}

#[test]
fn a_last_resort_that_does_not_help_ends_after_a_minute() {
    let mut resort = failing_until(10_000);
    for now in (10_000..70_000).step_by(100) {
        assert!(!resort.is_over(at(now)));
        resort.handle_ended(at(now), 10 * SECOND, 5 * SECOND, true);
        resort.handle_ended(at(now), SECOND, Duration::ZERO, true);
    }
    assert!(resort.is_over(at(70_000)));
}
