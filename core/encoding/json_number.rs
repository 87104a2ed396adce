//! The two forms of a number in a `serde_json::Value`.
//!
//! With its feature `arbitrary_precision`, serde_json writes a struct whose only field has the digits as text. Without it, it
//! writes a plain number, and would read that struct as an object. Any dependency can turn the feature on, so two versions of a
//! program may differ in it.

use std::sync::atomic::{AtomicBool, Ordering};

use super::decode;
use super::tree::{Form, Value};

/// Name of the field with the digits.
pub const FIELD: &str = "$serde_json::private::Number";

/// A property of the program's build, so it is the same for all nodes of a process.
static IS_READ_AS_PLAIN: AtomicBool = AtomicBool::new(false);

/// Declares that this program is built without the feature. Types that accept any value then receive a plain number for
/// the struct.
pub fn read_as_plain() {
    IS_READ_AS_PLAIN.store(true, Ordering::Relaxed);
}

pub(super) fn is_read_as_plain() -> bool {
    IS_READ_AS_PLAIN.load(Ordering::Relaxed)
}

/// True if the program writes a stored number in the other form, and loses no digit by that.
pub(super) fn is_other_form(stored: &Value, known: &Value) -> bool {
    if matches!(stored.form, Form::Plain(_)) {
        return digits_of(known).is_some();
    }

    let Some(digits) = digits_of(stored) else { return false };
    let Form::Plain(plain) = &known.form else { return false };
    decode::<i128>(plain).is_ok_and(|number| number.to_string() == digits)
        || decode::<f64>(plain).is_ok_and(|number| format!("{number:?}") == digits)
}

fn digits_of(value: &Value) -> Option<&str> {
    let [field] = &value.children[..] else { return None };
    match &field.form {
        Form::Text(digits) if field.field_name() == FIELD => Some(digits),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde_json::{Value as Json, json};

    use super::read_as_plain;
    use crate::encoding::{decode, encode, has_unknown, rewrite};

    /// A number as a program with the feature writes it.
    #[derive(Serialize)]
    struct Precise {
        #[serde(rename = "$serde_json::private::Number")]
        digits: &'static str,
    }

    fn precise(numbers: &[&'static str]) -> Vec<u8> {
        encode(&numbers.iter().map(|&digits| Precise { digits }).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn a_program_without_the_feature_reads_numbers() {
        read_as_plain();
        let stored = precise(&["18446744073709551615", "-7", "1.50"]);

        assert_eq!(decode::<Json>(&stored).unwrap(), json!([u64::MAX, -7, 1.5]));
        assert_eq!(decode::<(u64, i8, f64)>(&stored).unwrap(), (u64::MAX, -7, 1.5));
        assert!(decode::<Json>(&precise(&["1e999"])).is_err());
    }

    #[test]
    fn other_structs_with_one_field_stay_objects() {
        read_as_plain();
        let stored = encode(&(..1, 2.., ..3, 4..)).unwrap();

        let expected = json!([{ "end": 1 }, { "start": 2 }, { "end": 3 }, { "start": 4 }]);
        assert_eq!(decode::<Json>(&stored).unwrap(), expected);
    }

    #[test]
    fn only_lost_digits_are_unknown_data() {
        read_as_plain();
        let plain = encode(&(7, 0.1)).unwrap();

        assert!(!has_unknown(&plain, &precise(&["7", "0.1"]), rewrite::<Json>));
        assert!(!has_unknown(&precise(&["7", "0.1"]), &plain, rewrite::<Json>));
        assert!(has_unknown(&precise(&["7", "0.100000000000000000001"]), &plain, rewrite::<Json>));
    }
}
