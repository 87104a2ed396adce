//! `If-Match` and `If-None-Match` of requests that change something, as defined by RFC 9110 (13.1.1 and 13.1.2).

use axum::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::error_response::ErrorResponse;

/// Condition on the present value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The key has no value: `If-None-Match: *`.
    Nothing,
    /// The key has any value: `If-Match: *`.
    Anything,
    /// The value has one of these versions: `If-Match` with a list of tags. Versions begin at 1, so 0 stands for a tag that
    /// no value has. The list is never empty.
    OneOf(Vec<u64>),
}

impl Condition {
    /// Reads the condition of a request, if it has one.
    ///
    /// # Errors
    /// The request contains both headers, or `If-None-Match` with tags.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, ErrorResponse> {
        let matching = tags(headers, &IF_MATCH);
        let none_matching = tags(headers, &IF_NONE_MATCH);
        match (matching.as_deref(), none_matching.as_deref()) {
            (None, None) => Ok(None),
            (Some([one]), None) if one == "*" => Ok(Some(Self::Anything)),
            (None, Some([one])) if one == "*" => Ok(Some(Self::Nothing)),
            (Some(tags), None) if !tags.iter().any(|tag| tag == "*") => Ok(Some(Self::OneOf(versions(tags)))),
            _ => Err(ErrorResponse::bad_request(
                "expected If-Match with * or a list of tags, or If-None-Match with *",
            )),
        }
    }

    /// Returns the version to expect next if the present version was not the expected one. This is the present version if
    /// the list contains it.
    pub(crate) fn also_allows(&self, expected: u64, found: Option<u64>) -> Option<u64> {
        let Self::OneOf(versions) = self else { return None };
        found.filter(|found| *found != expected && versions.contains(found))
    }
}

/// Returns the elements of all headers with this name. `None` if there is no such header.
fn tags(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<String>> {
    let mut lines = headers.get_all(name).iter().peekable();
    lines.peek()?;
    Some(lines.flat_map(|line| elements(&String::from_utf8_lossy(line.as_bytes()))).collect())
}

/// Returns the elements of one list. A comma in quotes is a part of the tag.
fn elements(list: &str) -> Vec<String> {
    let mut quoted = false;
    let split = list.split(|c: char| {
        quoted ^= c == '"';
        c == ',' && !quoted
    });
    split.map(|element| element.trim().to_owned()).filter(|element| !element.is_empty()).collect()
}

/// Returns the versions for these tags. A weak tag (`W/"1"`) never matches.
fn versions(tags: &[String]) -> Vec<u64> {
    let version = |tag: &String| tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok();
    let known: Vec<u64> = tags.iter().filter_map(version).collect();
    if known.is_empty() { vec![0] } else { known }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn of(pairs: &[(HeaderName, &str)]) -> Result<Option<Condition>, ErrorResponse> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.clone(), HeaderValue::from_str(value).unwrap());
        }
        Condition::of(&headers)
    }

    #[test]
    fn lists_of_tags_are_read_as_the_standard_has_them() {
        let versions = |list: &str| match of(&[(IF_MATCH, list)]) {
            Ok(Some(Condition::OneOf(versions))) => versions,
            other => panic!("{list}: {other:?}"),
        };
        assert_eq!(versions("\"7\""), [7]);
        assert_eq!(versions("\"7\", \"9\",,\"12\""), [7, 9, 12]);
        assert_eq!(versions("\"a,7\", \"9\""), [9], "a comma may be part of a tag");
        for nobodys in ["", "7", "W/\"7\"", "\"x\"", "\"7"] {
            assert_eq!(versions(nobodys), [0], "{nobodys}");
        }
        let two_lines = of(&[(IF_MATCH, "\"7\""), (IF_MATCH, "\"9\"")]).unwrap();
        assert_eq!(two_lines, Some(Condition::OneOf(vec![7, 9])));
    }

    #[test]
    fn stars_stand_alone() {
        assert_eq!(of(&[]).unwrap(), None);
        assert_eq!(of(&[(IF_MATCH, " * ")]).unwrap(), Some(Condition::Anything));
        assert_eq!(of(&[(IF_NONE_MATCH, "*")]).unwrap(), Some(Condition::Nothing));
        for wrong in [
            &[(IF_MATCH, "*, \"7\"")][..],
            &[(IF_NONE_MATCH, "\"7\"")],
            &[(IF_MATCH, "*"), (IF_NONE_MATCH, "*")],
        ] {
            assert!(of(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_value_that_changed_meanwhile_is_taken_where_the_list_has_its_version() {
        let condition = Condition::OneOf(vec![7, 9]);
        assert_eq!(condition.also_allows(7, Some(9)), Some(9));
        assert_eq!(condition.also_allows(7, Some(8)), None);
        assert_eq!(condition.also_allows(7, None), None);
        assert_eq!(condition.also_allows(7, Some(7)), None, "or it would be tried for ever");
        assert_eq!(Condition::Anything.also_allows(0, Some(7)), None);
    }
}
