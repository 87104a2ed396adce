//! Tagged fields, and the header of a call.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tumen_core::call_chain::CallChain;
use tumen_core::call_header::CallHeader;
use tumen_core::call_header::nested;
use tumen_core::fields::{self, Field, FieldError, UNKNOWN_LEN_MAX, Unknown};
use tumen_core::ids::MessageId;
use tumen_core::trace_context::TraceContext;

const MESSAGE: MessageId = MessageId(7);

fn list(values: &BTreeMap<u8, Vec<u8>>) -> BytesMut {
    let mut bytes = BytesMut::new();
    for (tag, value) in values {
        Field::optional(*tag).put(value, &mut bytes);
    }
    Unknown::NONE.end_list(&mut bytes);
    bytes
}

fn any_values() -> impl Strategy<Value = BTreeMap<u8, Vec<u8>>> {
    btree_map(prop_oneof![1..4_u8, 1..128_u8], vec(any::<u8>(), 0..200), 0..5)
}

/// Texts that often begin like the labels of older versions.
fn any_text() -> impl Strategy<Value = String> {
    "(|trace |trace state |trace identity )[ -~é\\x00]{0,70}"
}

fn chain(actors: &[String], identity: &str) -> CallChain {
    let trace = TraceContext { trace_id: 1, span_id: 2, is_sampled: true, state: Some("a=1".into()) };
    let first = CallChain::EMPTY.with_trace(trace).with_identity(identity.into());
    actors.iter().fold(first, |chain, actor| chain.then(&actor.as_str().into()))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_reader_keeps_the_fields_that_it_lacks(values in any_values()) {
        let known = [Field::optional(1), Field::optional(2)];
        let bytes = [&list(&values)[..], b"rest"].concat();
        let mut rest = &bytes[..];
        let (read, unknown) = fields::read(&mut rest, known).unwrap();
        prop_assert_eq!(read, [1, 2].map(|tag| values.get(&tag).map(Vec::as_slice)));
        prop_assert_eq!(rest, b"rest");

        let mut again = BytesMut::new();
        for (field, value) in known.into_iter().zip(read) {
            if let Some(value) = value {
                field.put_with(&mut again, |into| into.extend_from_slice(value));
            }
        }
        unknown.end_list(&mut again);
        prop_assert_eq!(again, list(&values));
    }

    #[test]
    fn a_truncated_list_is_rejected(values in any_values()) {
        let bytes = list(&values);
        for end in 0..bytes.len() {
            prop_assert_eq!(fields::read(&mut &bytes[..end], []), Err(FieldError::Malformed));
        }
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_kept_exactly(bytes in vec(prop_oneof![5 => 0..5_u8, 1 => any::<u8>()], 0..40)) {
        let mut rest = &bytes[..];
        if let Ok(([], unknown)) = fields::read(&mut rest, []) {
            let mut again = BytesMut::new();
            unknown.end_list(&mut again);
            prop_assert_eq!([&again[..], rest].concat(), &bytes[..]);
        }

        let mut body = Bytes::from(bytes.clone());
        if CallHeader::unwrap(&mut body).is_err() {
            prop_assert_eq!(body, bytes);
        }
    }

    #[test]
    fn a_number_reads_back(number: u64, shift in 0..64) {
        let field = Field::optional(1);
        let mut bytes = BytesMut::new();
        field.put_number(number >> shift, &mut bytes);
        Unknown::NONE.end_list(&mut bytes);
        let ([value], _) = fields::read(&mut &bytes[..], [field]).unwrap();
        prop_assert_eq!(fields::number(value.unwrap()), Ok(number >> shift));
    }

    #[test]
    fn a_header_reads_back_with_any_text(
        actors in vec(any_text(), 0..4), identity in any_text(), key in any_text(), is_cast: bool,
    ) {
        let header = CallHeader { chain: chain(&actors, &identity), key: key.into(), is_cast, key_note: None };
        let mut body = header.wrap(MESSAGE, b"body");
        prop_assert_eq!(CallHeader::unwrap(&mut body), Ok((MESSAGE, header)));
        prop_assert_eq!(body, "body");
    }
}

#[test]
fn an_unknown_required_field_is_rejected_by_name() {
    let priority = Field::required(9, "priority");
    let mut bytes = BytesMut::new();
    priority.put(b"high", &mut bytes);
    Unknown::NONE.end_list(&mut bytes);

    assert_eq!(fields::read(&mut &bytes[..], [priority]).unwrap().0, [Some(&b"high"[..])]);
    assert_eq!(CallHeader::unwrap(&mut bytes.freeze()), Err(FieldError::UnknownRequired("priority".into())));
}

#[test]
fn a_repeated_tag_is_rejected() {
    assert_eq!(fields::read(&mut &[1, 0, 1, 0, 0][..], [Field::optional(1)]), Err(FieldError::Malformed));
}

#[test]
fn only_unknown_fields_have_a_limit() {
    let bytes = list(&[(1, vec![0; UNKNOWN_LEN_MAX])].into());
    assert_eq!(fields::read(&mut &bytes[..], []), Err(FieldError::TooMuchUnknown));
    assert!(fields::read(&mut &bytes[..], [Field::optional(1)]).is_ok());
}

#[test]
fn a_nested_call_inherits_only_the_unknown_fields_of_the_chain() {
    let mut received = Bytes::from_static(b"\x01\x04\x63\x01x\0\x63\x01y\0\x07\0\0\0\0\0\0\0");
    let (_, header) = CallHeader::unwrap(&mut received).unwrap();
    let nested = CallHeader { chain: header.chain.then(&"a".into()), ..CallHeader::default() };
    assert_eq!(&nested.wrap(MESSAGE, b"")[..], b"\x01\x08\x01\x02\x01a\x63\x01x\0\0\x07\0\0\0\0\0\0\0");
}

#[test]
fn the_chain_of_a_published_message_is_read() {
    let released = Bytes::from_static(
        b"\0traced\0\x04\x12\0\0\0trace identity ann\x0f\0\0\0trace state a=1\
        \x3d\0\0\0trace 00-00000000000000000000000000000001-0000000000000002-01\x08\0\0\0cart/ann",
    );
    assert!((0..released.len()).all(|end| nested::unwrap_published(&released.slice(..end)).is_none()));
    assert_eq!(nested::unwrap_published(&released), Some((chain(&["cart/ann".into()], "ann"), &b""[..])));
}
