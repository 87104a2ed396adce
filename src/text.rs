//! Reads text files in UTF-8, with or without a byte-order mark, and in UTF-16 with a byte-order mark, as
//! Windows writes them. This module also trims the characters that editors and env files leave around a
//! value.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Character at the beginning of a file that indicates its encoding. It is not a part of the text.
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Opening and closing quotes, including those that a word processor makes of the plain ones.
pub(crate) const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// The reason why a text could not be read. The message is the second half of a sentence that begins with the
/// source.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TextError {
    /// The source cannot be opened or read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The source begins with the byte-order mark of UTF-32.
    #[error("is UTF-32 text; save it as UTF-8")]
    Utf32,
    /// The source contains null bytes, so it may be UTF-16 without a byte-order mark.
    #[error("is not UTF-8 text, because it contains null bytes; if it is UTF-16, save it as UTF-8")]
    NullBytes,
    /// The source is invalid UTF-8.
    #[error("is not UTF-8 text from line {line} on; save it as UTF-8")]
    DamagedUtf8 {
        /// The first invalid line, counted from 1.
        line: usize,
    },
    /// The source is invalid UTF-16.
    #[error("begins like UTF-16 text, but is damaged; save it as UTF-8")]
    DamagedUtf16,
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
    decode(bytes)
}

/// Decodes text.
///
/// # Errors
/// The bytes are not text, or their encoding is not indicated.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, TextError> {
    match bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError::Utf32),
        [0xff, 0xfe, ref rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, ref rest @ ..] => utf_16(rest, u16::from_be_bytes),
        _ => utf_8(bytes),
    }
}

fn utf_8(bytes: Vec<u8>) -> Result<String, TextError> {
    // Text contains no null characters. In UTF-16, every second byte of an ASCII letter is null.
    if bytes.contains(&0) {
        return Err(TextError::NullBytes);
    }
    match String::from_utf8(bytes) {
        Ok(text) => Ok(text.strip_prefix(BYTE_ORDER_MARK).map(str::to_owned).unwrap_or(text)),
        Err(err) => {
            let valid = err.utf8_error().valid_up_to();
            let line = 1 + err.as_bytes()[..valid].iter().filter(|byte| **byte == b'\n').count();
            Err(TextError::DamagedUtf8 { line })
        }
    }
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect::<Result<String, _>>();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err(TextError::DamagedUtf16),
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
    QUOTES.into_iter().find_map(|(open, close)| {
        let inner = text.strip_prefix(open)?.strip_suffix(close)?;
        // The first and the last quote of `"a","b"` are no pair.
        (!inner.contains(close)).then_some(inner)
    })
}

/// Returns a value for a message. If a part of it could not be seen, it has quotes and escapes: `"sync\r"`.
pub(crate) fn visible(text: &str) -> String {
    let is_invisible = |c: char| !c.is_ascii_graphic() && c.escape_debug().len() > 1;
    if text.trim() != text || text.contains(is_invisible) { format!("{text:?}") } else { text.to_owned() }
}

/// Returns bytes, such as those of a name, as text. If they are not valid UTF-8, each byte that is not printable ASCII is
/// written as `\xNN`.
pub(crate) fn text_of(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"zoë\"\r\n# 𝄞\n";

    fn text_of(bytes: impl Into<Vec<u8>>) -> String {
        decode(bytes.into()).unwrap()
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
    fn other_encodings_are_named_and_never_guessed() {
        let rejection = |bytes: &[u8]| decode(bytes.to_vec()).unwrap_err().to_string();
        assert!(rejection(b"a = 1\n# zo\xeb\n").contains("not UTF-8 text from line 2 on"));
        assert!(rejection(b"a\0 \0=\0").contains("UTF-16, save it as UTF-8"));
        assert!(rejection(b"\xff\xfe\0\0a\0\0\0").contains("UTF-32"));
        assert!(rejection(b"\xff\xfea").contains("damaged"));
        assert!(rejection(b"\xff\xfe\x00\xd8").contains("damaged"));
    }
}
