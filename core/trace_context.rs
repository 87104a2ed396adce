//! The place of a span in a trace, in the `traceparent` and `tracestate` notation of W3C Trace Context.

use std::fmt;
use std::sync::Arc;

/// Number of bytes and of entries of a `tracestate` that are passed on.
const STATE_LEN_MAX: usize = 512;
const STATE_ENTRIES_MAX: usize = 32;
/// Entries with more bytes are the first to be dropped from a `tracestate` that is too long.
const LONG_ENTRY_LEN: usize = 128;

/// Identifies a span across processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Id of the trace. Never zero.
    pub trace_id: u128,
    /// Id of the span. Never zero.
    pub span_id: u64,
    /// True if the trace is recorded.
    pub is_sampled: bool,
    /// Entries of tracing vendors, as in `tracestate`.
    pub state: Option<Arc<str>>,
}

impl TraceContext {
    /// Reads a `traceparent`. A later version may have further fields. `None`: it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |len| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == len).filter(is_hex)?, 16).ok()
        };
        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = hex(16)? as u64;
        let flags = hex(2)?;
        let is_valid =
            version != 0xff && (version > 0 || fields.next().is_none()) && trace_id != 0 && span_id != 0;
        is_valid.then_some(Self { trace_id, span_id, is_sampled: flags & 1 == 1, state: None })
    }

    /// Adds a `tracestate`, unless it is malformed. One that is too long loses its long entries, and then its last ones.
    #[must_use]
    pub fn with_state(self, text: &str) -> Self {
        let entries = text.split(',').map(str::trim_ascii).filter(|entry| !entry.is_empty());
        let mut entries: Vec<&str> = entries.take(STATE_ENTRIES_MAX).collect();
        let is_valid = |entry: &&str| {
            entry.bytes().all(|byte| matches!(byte, b' '..=b'~'))
                && entry.split_once('=').is_some_and(|(key, value)| !key.is_empty() && !value.is_empty())
        };
        if !entries.iter().all(is_valid) {
            return self;
        }
        while entries.iter().map(|entry| entry.len() + 1).sum::<usize>() > STATE_LEN_MAX + 1 {
            let long = entries.iter().rposition(|entry| entry.len() > LONG_ENTRY_LEN);
            entries.remove(long.unwrap_or(entries.len() - 1));
        }
        Self { state: (!entries.is_empty()).then(|| entries.join(",").into()), ..self }
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tracestate_is_normalised_bounded_or_dropped() {
        let context = TraceContext { trace_id: 1, span_id: 1, is_sampled: true, state: None };
        let state = |text: &str| context.clone().with_state(text).state.unwrap_or_default();
        assert_eq!(&*state(" a=1 ,, b=2\t"), "a=1,b=2");
        assert_eq!(&*state(&format!("a=1,b={},c=3", "x".repeat(600))), "a=1,c=3");
        assert_eq!(state(&format!("a={},", "x".repeat(98)).repeat(9)).len(), 504);
        for malformed in ["", "a", "a=1,=2", "a=é"] {
            assert_eq!(&*state(malformed), "", "{malformed}");
        }
    }

    #[test]
    fn only_a_whole_traceparent_is_read() {
        let context = TraceContext { trace_id: 0xab, span_id: 0xcd, is_sampled: true, state: None };
        let text = context.to_string();
        assert_eq!(TraceContext::parse(&text).as_ref(), Some(&context));
        assert_eq!(TraceContext::parse(&format!("01{}-more", &text[2..])), Some(context));
        assert!((0..text.len()).all(|end| TraceContext::parse(&text[..end]).is_none()));
        for (from, to) in
            [("ab", "00"), ("cd", "00"), ("ab", "AB"), ("00-", "ff-"), ("-0", "-+"), ("-01", "-01-")]
        {
            assert_eq!(TraceContext::parse(&text.replacen(from, to, 1)), None, "{to}");
        }
    }
}
