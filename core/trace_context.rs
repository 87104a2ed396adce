//! The place of a span in a trace, in the `traceparent` notation of W3C Trace Context.

use std::fmt;

/// Identifies a span across processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Id of the trace. Never zero.
    pub trace_id: u128,
    /// Id of the span. Never zero.
    pub span_id: u64,
    /// True if the trace is recorded.
    pub is_sampled: bool,
}

impl TraceContext {
    /// Reads a `traceparent`. A later version may have further fields. `None`: it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |len| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == len).filter(is_hex)?, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)?);
        let is_valid =
            version != 0xff && (version > 0 || fields.next().is_none()) && trace_id != 0 && span_id != 0;
        is_valid.then_some(Self { trace_id, span_id, is_sampled: flags & 1 == 1 })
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
    fn only_a_whole_traceparent_is_read() {
        let context = TraceContext { trace_id: 0xab, span_id: 0xcd, is_sampled: true };
        let text = context.to_string();
        assert_eq!(TraceContext::parse(&text), Some(context));
        assert_eq!(TraceContext::parse(&format!("01{}-more", &text[2..])), Some(context));
        assert!((0..text.len()).all(|end| TraceContext::parse(&text[..end]).is_none()));
        for (from, to) in
            [("ab", "00"), ("cd", "00"), ("ab", "AB"), ("00-", "ff-"), ("-0", "-+"), ("-01", "-01-")]
        {
            assert_eq!(TraceContext::parse(&text.replacen(from, to, 1)), None, "{to}");
        }
    }
}
