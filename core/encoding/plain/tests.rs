use std::fmt::Debug;

use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::encoding::{decode, encode};

fn check<T: Plain + Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let encoded = encode(value).unwrap();
    assert_eq!(value.encoded_len(), encoded.len(), "{value:?}");
    assert_eq!(&decode::<T>(&encoded).unwrap(), value);

    let mut trimmed = value.clone();
    trimmed.free_spare();
    assert_eq!(&trimmed, value);
}

#[test]
fn numbers_have_their_encoded_length_at_each_boundary() {
    for bits in 0..128 {
        for number in [(1_u128 << bits) - 1, 1 << bits, (1 << bits) + 1] {
            let negative = number.cast_signed().wrapping_neg();
            check(&number);
            check(&negative);
            check(&number.cast_signed());
            check(&(number as u64));
            check(&(number as usize));
            check(&(negative as i64));
            check(&(negative as i16));
            check(&Some(number as u8));
        }
    }
}

#[test]
fn text_and_bytes_have_their_encoded_length_at_each_boundary() {
    for len in (0..=130).chain([16_383, 16_384, 100_000]) {
        check(&"x".repeat(len));
        check(&vec![1_u8; len]);
        check(&vec![200_u8; len]);
        check(&Some(Bytes::from(vec![200; len])));
    }
}

proptest! {
    #[test]
    fn any_plain_value_has_its_encoded_length(
        text: Option<String>, bytes: Vec<u8>, character: char, flag: Option<bool>, small: f32, large: f64,
    ) {
        check(&text);
        check(&bytes);
        check(&character);
        check(&flag);
        check(&small);
        check(&large);
        check(&());
    }
}

#[test]
fn the_overhead_of_a_struct_is_that_of_its_names() {
    #[derive(Serialize)]
    struct Empty {}
    #[derive(Serialize)]
    struct Order {
        item: (),
        count: (),
    }

    assert_eq!(struct_overhead(&[]), encode(&Empty {}).unwrap().len());
    assert_eq!(
        struct_overhead(&["item", "count"]) + 2,
        encode(&Order { item: (), count: () }).unwrap().len()
    );
}

#[test]
fn a_trimmed_value_keeps_no_large_buffer() {
    let mut text = String::with_capacity(1 << 20);
    text.push('x');
    text.free_spare();
    assert!(text.capacity() < 100);

    let buffer = Bytes::from(vec![0; 1 << 20]);
    let mut slice = buffer.slice(..10);
    slice.free_spare();
    assert!(buffer.is_unique());
}
