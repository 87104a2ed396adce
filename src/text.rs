//! Reads text files in UTF-8, with or without a byte-order mark, and in UTF-16 with a byte-order mark, as
//! Windows writes them. This module also trims the characters that editors and env files leave around a
//! value.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use tumen_core::ids::name::Shown;

/// Character at the beginning of a file that indicates its encoding. It is not a part of the text.
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// The reason why a text could not be read. The message is the second half of a sentence that begins with the
/// source.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TextError {
    /// The source cannot be opened or read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The source has another encoding, or is damaged.
    #[error("is not UTF-8 text from line {line} on; save it as UTF-8")]
    Undecodable {
        /// The first invalid line, counted from 1.
        line: usize,
    },
}

/// Reads a text file without its byte-order mark.
///
/// # Errors
/// The file cannot be read, or is not text in UTF-8 or UTF-16.
pub fn read_file(path: &Path) -> Result<String, TextError> {
    read(File::open(path)?)
}

/// Reads text from any source.
pub fn read(mut source: impl Read) -> Result<String, TextError> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    decode(&bytes).map(Cow::into_owned)
}

/// Decodes UTF-8, or the encoding that a byte-order mark names.
///
/// # Errors
/// The bytes are not text in that encoding.
pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without a mark, decode without an error, but with null characters between the real ones.
    let first_invalid = if is_malformed { text.find(char::REPLACEMENT_CHARACTER) } else { text.find('\0') };
    match first_invalid {
        Some(at) => Err(TextError::Undecodable { line: 1 + text[..at].matches('\n').count() }),
        None => Ok(text),
    }
}

/// Returns a value without the spaces, line breaks, invisible marks and pairs of quotes around it.
pub fn cleaned(text: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, BYTE_ORDER_MARK | '\u{200b}'..='\u{200f}');
    let mut rest = text.trim_matches(is_padding);
    while let Some(inner) = without_quotes(rest) {
        rest = inner.trim_matches(is_padding);
    }
    rest
}

fn without_quotes(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        // The first and the last quote of `"a","b"` are no pair.
        (!inner.contains(quote)).then_some(inner)
    })
}

/// Returns a value for a message. If a part of it could not be seen, it has quotes and escapes: `"sync\r"`.
pub(crate) fn visible(text: &str) -> String {
    let is_invisible = |c: char| !c.is_ascii_graphic() && c.escape_debug().len() > 1;
    if text.trim() != text || text.contains(is_invisible) { format!("{text:?}") } else { text.to_owned() }
}

/// Returns bytes, such as those of a name, as text. If they are not valid UTF-8, they are [escaped](Shown).
pub(crate) fn text_of(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| Shown(bytes).to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"zoë\"\r\n# 𝄞\n";

    fn text_of(bytes: impl Into<Vec<u8>>) -> String {
        decode(&bytes.into()).unwrap().into_owned()
    }

    #[test]
    fn text_is_read_in_every_encoding_that_tells_its_name() {
        let units = |bytes: fn(u16) -> [u8; 2]| TEXT.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        assert_eq!(text_of(TEXT), TEXT);
        assert_eq!(text_of(format!("\u{feff}{TEXT}")), TEXT);
        assert_eq!(text_of([vec![0xff, 0xfe], units(u16::to_le_bytes)].concat()), TEXT);
        assert_eq!(text_of([vec![0xfe, 0xff], units(u16::to_be_bytes)].concat()), TEXT);
        assert_eq!(text_of(""), "");
    }

    #[test]
    fn other_encodings_and_damaged_text_are_rejected() {
        let rejection = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert!(rejection(b"a = 1\n# zo\xeb\n").contains("not UTF-8 text from line 2 on"));

        let unmarked_utf_16: &[u8] = b"a\0 \0=\0";
        let utf_32 = b"\xff\xfe\0\0a\0\0\0";
        let half_a_unit = b"\xff\xfea";
        let half_a_pair = b"\xff\xfe\x00\xd8";
        for bytes in [unmarked_utf_16, utf_32, half_a_unit, half_a_pair] {
            assert!(rejection(bytes).ends_with("from line 1 on; save it as UTF-8"), "{bytes:?}");
        }
    }
}
