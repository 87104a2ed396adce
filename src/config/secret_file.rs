//! Files with secrets, one per line. The node presents the first secret and accepts all of them. This allows a secret to be
//! replaced without a moment in which nodes reject each other.
//!
//! ```text
//!  # Managed by a tool      a comment, as is #3f9a
//!  3f9a                     a secret
//!  3f9a # shop              rejected, because it may be a comment in another syntax
//! ```

use std::fs::{File, Metadata};
use std::io::Read;
use std::path::Path;

use super::value::SECRET_LEN_MAX;
use super::{Secret, Value};
use crate::text::{self, TextError, cleaned};

/// Maximum number of secrets that are accepted.
const SECRETS_MAX: usize = 8;

/// Maximum number of bytes that are read from the file. All secrets fit in any encoding, and a device or a wrong file is not
/// read completely.
const FILE_LEN_MAX: u64 = 2 * (SECRETS_MAX as u64 + 1) * (SECRET_LEN_MAX as u64 + 3);

/// What a file with secrets contains.
pub(super) struct SecretFile {
    pub(super) secret: Secret,
    /// `true` if other users can read the file.
    pub(super) is_open_to_others: bool,
    /// Warnings about lines that may have been meant otherwise.
    pub(super) notes: Vec<String>,
}

/// Why a file gives no secrets. The text continues a sentence about the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretFileError {
    #[error(transparent)]
    Text(#[from] TextError),
    /// The reason never quotes the line, which may be a secret.
    #[error("line {line} {reason}")]
    InvalidLine { line: usize, reason: String },
    #[error("contains more than {SECRETS_MAX} secrets, one per line")]
    TooMany,
    #[error("contains no secret; a line that begins with # is a comment")]
    NoSecret,
}

/// Reads the secrets of a file.
pub(super) fn read(path: &Path) -> Result<SecretFile, SecretFileError> {
    let file = File::open(path).map_err(TextError::from)?;
    let is_open_to_others = file.metadata().is_ok_and(|metadata| readable_by_others(&metadata));
    let text = text::read(file.take(FILE_LEN_MAX))?;

    let mut secrets = Vec::new();
    let mut notes = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        // Each of several joined files may begin with a byte-order mark.
        let content = line.trim_start_matches(text::BYTE_ORDER_MARK).trim();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        secrets
            .push(parse_line(line).map_err(|reason| SecretFileError::InvalidLine { line: number, reason })?);
        notes.extend(doubt_about(line).map(|doubt| format!("{} line {number} {doubt}", path.display())));
    }

    match secrets.len() {
        0 => Err(SecretFileError::NoSecret),
        1..=SECRETS_MAX => Ok(SecretFile { secret: Secret::merged(&secrets), is_open_to_others, notes }),
        _ => Err(SecretFileError::TooMany),
    }
}

/// Reads the secrets of a file as a node does. The error continues a sentence about the file. Only for the package
/// `tumen-cli`; it may change in every version.
pub fn read_secret_file(path: &Path) -> Result<Secret, String> {
    read(path).map(|file| file.secret).map_err(|err| err.to_string())
}

/// Rejects a line that may be prose or a rule such as `-----`, because anybody could guess that secret.
fn parse_line(line: &str) -> Result<Secret, String> {
    const REMEDY: &str = "write one secret per line, and begin a comment with # on a line of its own";
    if cleaned(line).contains(char::is_whitespace) {
        return Err(format!("contains a space; {REMEDY}"));
    }
    if !line.contains(char::is_alphanumeric) {
        return Err(format!("has no letter or digit; {REMEDY}"));
    }
    Secret::parse_input(line)
}

/// Returns why a secret is probably not the one that was meant. The text continues a sentence about its source.
pub(super) fn doubt_about(secret: &str) -> Option<&'static str> {
    let secret = cleaned(secret);
    if secret.contains(" #") {
        Some("contains a # after a space, which does not begin a comment; all of it is the secret")
    } else if secret.starts_with('/') && Path::new(secret).is_file() {
        Some(
            "is the path of a file, and this path is itself the secret; the settings that end in `file` read a file",
        )
    } else {
        None
    }
}

fn readable_by_others(metadata: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    metadata.mode() & 0o007 != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<SecretFile, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, text).unwrap();
        read(&path).map_err(|err| err.to_string())
    }

    fn secrets(text: &str) -> Vec<String> {
        read_text(text).unwrap().secret.accepted().map(str::to_owned).collect()
    }

    fn rejection(text: &str) -> String {
        read_text(text).err().unwrap()
    }

    #[test]
    fn a_file_holds_one_secret_a_line() {
        assert_eq!(secrets("new\r\nold\r\n"), ["new", "old"]);
        assert_eq!(secrets("\u{feff}\none \n\n  \ntwo"), ["one ", "one", "two"]);
        assert_eq!(secrets("same\nsame\n"), ["same"]);
        assert_eq!(secrets("\"#3f9a\"\n//8Ab+\n--x_Y"), ["\"#3f9a\"", "#3f9a", "//8Ab+", "--x_Y"]);
        assert_eq!(rejection("one\ntw\u{7}o\n"), "line 2 contains a control character");
        assert!(rejection(&"a\nb\nc\n".repeat(3)).contains("more than 8"));
        assert!(rejection("\n\n").contains("no secret"));
    }

    #[test]
    fn a_comment_is_no_secret() {
        for comment in
            ["# Managed by a tool, do not edit", "  #\ttab", "#", "## Title", "#3f9a", "\u{feff}#old"]
        {
            assert_eq!(
                secrets(&format!("{}real\n", format!("{comment}\r\n").repeat(9))),
                ["real"],
                "{comment}"
            );
            assert!(rejection(comment).contains("no secret"), "{comment}");
        }
    }

    #[test]
    fn a_line_that_may_be_another_kind_of_comment_is_rejected_and_not_shown() {
        for line in ["// 3f9a", "; 3f9a", "3f9a # shop", "3f9a\tshop", "\"my 3f9a\"", "-----BEGIN 3f9a-----"]
        {
            let reason = rejection(&format!("real\n{line}\n"));
            assert!(reason.starts_with("line 2 contains a space"), "{reason}");
            assert!(!reason.contains("3f9a"), "{reason}");
        }
        assert!(rejection("--------------------\nreal").starts_with("line 1 has no letter or digit"));
    }

    #[test]
    fn a_placeholder_is_rejected() {
        for placeholder in ["${TOKEN}", "$TUMEN_COOKIE", "\"{{token}}\""] {
            assert!(rejection(placeholder).starts_with("line 1 is a placeholder"), "{placeholder}");
        }
    }
}
