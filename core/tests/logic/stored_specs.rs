//! A child's specification keeps the bytes that 0.1.9 stores.

use std::time::Duration;

use bytes::Bytes;
use tumen_core::names::children::needs::{InvalidNeeds, Needs};
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::specification::Spec;
use tumen_core::names::children::specification::{RestartLimit, Specification, is_same_child};
use tumen_core::supervision::Restart;
use tumen_core::{Kind, encoding};

fn limited(restarts_max: Option<u32>) -> Specification {
    let mut spec =
        Specification::new(Kind::new("job").unwrap(), Bytes::from_static(b"a"), Restart::Permanent);
    spec.limit = RestartLimit::of(restarts_max, None);
    spec
}

/// Checks both directions against the positional form, with a window of 30 s and these nanoseconds.
fn assert_stored_as(spec: &Specification, restarts_max: u32, nanos: u32, placing: &str) {
    let bytes = bincode::serialize(&("job", "a", 0u32, restarts_max, 30u64, nanos, placing)).unwrap();
    assert_eq!(bincode::serialize(spec).unwrap(), bytes);
    assert_eq!(bincode::deserialize::<Specification>(&bytes).unwrap(), *spec);
}

#[test]
fn limits_keep_their_bytes() {
    assert_stored_as(&limited(None), 5, 0, "uniform");
    assert_stored_as(&limited(Some(5)), 5, 1, "uniform");
    assert_stored_as(&limited(Some(3)), 3, 0, "uniform");
    assert_stored_as(&limited(Some(u32::MAX)), u32::MAX, 0, "uniform");
}

#[test]
fn kept_state_keeps_its_bytes() {
    for restarts_max in [0, 5] {
        let mut spec = limited(Some(restarts_max));
        spec.keeps_state = true;
        assert_stored_as(&spec, restarts_max, 2, "uniform");
    }
}

#[test]
fn needs_keep_their_bytes() {
    let mut needs = Needs::NONE;
    needs.requires = vec!["gpu".into(), "arm".into()];
    needs.prefers = vec!["ssd".into()];
    needs.prefers_zone = Some("eu-1".into());
    let spec = limited(None).placed(needs, PlacementStrategy::LeastLoaded).unwrap();
    assert_stored_as(&spec, 5, 0, "tumen:on@r3:arm@r3:gpu@p3:ssd@z4:eu-1@s12:least_loaded");
}

#[test]
fn the_fields_keep_their_names() {
    assert_eq!(
        serde_json::to_string(&limited(None)).unwrap(),
        r#"{"kind":"job","args":[97],"restart":"permanent","restarts_max":5,"window":{"secs":30,"nanos":0},"placing":"uniform"}"#
    );
}

#[test]
fn odd_values_are_written_as_they_were_read() {
    let placings =
        ["own", "tumen:on", "tumen:on@r1:b@r1:a", "tumen:on@p1:a@r1:b", "tumen:on@r01:a", "tumen:on@r9:a"];
    for placing in placings {
        for restarts_max in [0, 5, u32::MAX] {
            for nanos in [0, 1, 2, 3, 1002, 999_999_999] {
                let window = Duration::new(30, nanos);
                let placing = placing.parse().unwrap();
                let released = Spec { restarts_max, window, placing, ..limited(None).to_released() };
                let bytes = encoding::encode(&released).unwrap();
                let read: Specification = encoding::decode(&bytes).unwrap();
                assert_eq!(encoding::encode(&read).unwrap(), bytes, "{released:?}");
            }
        }
    }
}

#[test]
fn a_users_window_keeps_no_state() {
    let mut spec = limited(None);
    spec.limit = RestartLimit::of(Some(1), Some(Duration::new(1, 2)));
    assert!(!Specification::from_released(spec.to_released()).keeps_state);
}

#[test]
fn needs_that_cannot_be_stored_are_rejected() {
    let mut needs = Needs::NONE;
    needs.requires = (0..8).map(|number| format!("a-rather-long-label-{number}")).collect();
    let rejected = limited(None).placed(needs, PlacementStrategy::Uniform);
    assert!(matches!(rejected, Err(InvalidNeeds::TooLong(_))), "{rejected:?}");
}

#[test]
fn previous_spellings_of_a_limit_are_the_same_child() {
    assert!(is_same_child(&limited(None), &limited(Some(5))));
    assert!(is_same_child(&limited(None), &limited(Some(u32::MAX))));
    assert!(!is_same_child(&limited(None), &limited(Some(4))));
}
