//! Decides whether the name of a field in a JSON body looks like a real one.

/// What clients write in place of the ending `_ms`.
const UNITS: &str = "ns nanos us micros ms msec msecs milli millis milliseconds inms s sec secs second seconds inseconds \
                     m min mins minutes h hours d days time ed by for until";
/// Words that are one letter away from a real name, and are no slip.
const OTHER_WORDS: [&str; 10] =
    ["seed", "spend", "sand", "decay", "last", "list", "ad", "code", "lease", "height"];
/// A longer name looks like no real one.
const NAME_LEN_MAX: usize = 64;
/// In a shorter name, another first letter usually makes another word.
const LONG_NAME_LEN: usize = 6;

/// A name that a client has sent, without the differences between `delay_ms`, `delay-ms` and `delayMs`.
pub(crate) struct Spelling(String);

impl Spelling {
    /// `None` if the name looks like no real one.
    pub(crate) fn of(name: &str) -> Option<Self> {
        if name.len() > NAME_LEN_MAX {
            return None;
        }
        let letters = letters(name);
        (!OTHER_WORDS.contains(&letters.as_str())).then_some(Self(letters))
    }

    /// Returns whether it has the words of a real name, in any case and with the last one possibly in front.
    pub(crate) fn is_variant_of(&self, real: &str) -> bool {
        self.0 == letters(real)
            || real.rsplit_once('_').is_some_and(|(rest, last)| self.0 == letters(&format!("{last}{rest}")))
    }

    /// Returns whether it is a variant of a real name, or has one wrong letter or another unit.
    pub(crate) fn resembles(&self, real: &str) -> bool {
        let has_other_unit = |stem: String| {
            self.is_slip_of(&stem)
                || self.0.strip_prefix(&stem).is_some_and(|unit| UNITS.split(' ').any(|it| it == unit))
        };
        self.is_variant_of(real)
            || self.is_slip_of(&letters(real))
            || real.strip_suffix("_ms").map(letters).is_some_and(has_other_unit)
    }

    /// Returns whether at most one letter is missing, added, replaced, or swapped with the next.
    fn is_slip_of(&self, real: &str) -> bool {
        let may_be_slip = real.len() >= LONG_NAME_LEN || self.0.chars().next() == real.chars().next();
        may_be_slip && strsim::osa_distance(&self.0, real) <= 1
    }
}

/// Returns the advice to use a real name.
pub(crate) fn use_instead(real: &str) -> String {
    if real.ends_with("_ms") { format!("use {real}, in milliseconds") } else { format!("use {real}") }
}

fn letters(name: &str) -> String {
    name.chars().filter(|it| it.is_alphanumeric()).map(|it| it.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::operations::OPERATIONS;

    /// A node of the previous version would reject a new field that looks like one of its own.
    #[test]
    fn no_two_names_of_a_route_look_alike() {
        for operation in OPERATIONS.iter() {
            let fields = operation.request.split_whitespace().filter_map(|it| it.split([':', '!']).next());
            let names: Vec<_> = operation.parameter_names().chain(fields).collect();
            for name in &names {
                let spelling = Spelling::of(name).unwrap();
                let alike: Vec<_> = names.iter().filter(|real| spelling.resembles(real)).collect();
                assert_eq!(alike, [name], "{} {}", operation.method, operation.path);
            }
        }
    }
}
