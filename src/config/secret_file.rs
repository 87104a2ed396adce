//! Files with secrets, one per line. The node presents the first secret and accepts all of them. This allows a secret to be
//! replaced without a moment in which nodes reject each other.

use std::fs::{File, Metadata};
use std::io::Read;
use std::path::Path;

use super::value::SECRET_LEN_MAX;
use super::{Secret, Value};
use crate::text::{self, TextError};

/// Maximum number of secrets that are accepted.
const SECRETS_MAX: usize = 8;

/// Maximum number of bytes that are read from the file. All secrets fit in any encoding, and a device or a wrong file is not
/// read completely.
const FILE_LEN_MAX: u64 = 2 * (SECRETS_MAX as u64 + 1) * (SECRET_LEN_MAX as u64 + 3);

/// Why a file gives no secrets. The text continues a sentence about the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretFileError {
    #[error(transparent)]
    Text(#[from] TextError),
    #[error("contains a secret that {0}")]
    FirstInvalid(String),
    #[error("contains a secret that {why}, after {before} valid ones")]
    LaterInvalid { why: String, before: usize },
    #[error("contains more than {SECRETS_MAX} secrets, one per line")]
    TooMany,
}

/// Reads the secrets of a file. Also returns whether other users can read the file.
pub(crate) fn read(path: &Path) -> Result<(Secret, bool), SecretFileError> {
    let file = File::open(path).map_err(TextError::from)?;
    let open_to_others = file.metadata().is_ok_and(|metadata| readable_by_others(&metadata));
    let text = text::read(file.take(FILE_LEN_MAX))?;
    let mut secrets = Vec::new();
    // Empty lines are ignored.
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        // A wrong file may contain one long line. Its beginning is enough to reject it.
        let line = &line[..line.floor_char_boundary(SECRET_LEN_MAX + 3)];
        secrets.push(Secret::parse(line).map_err(|why| match secrets.len() {
            0 => SecretFileError::FirstInvalid(why),
            before => SecretFileError::LaterInvalid { why, before },
        })?);
        if secrets.len() > SECRETS_MAX {
            return Err(SecretFileError::TooMany);
        }
    }
    if secrets.is_empty() {
        let blank = text.lines().next().unwrap_or_default();
        secrets.push(Secret::parse(blank).map_err(SecretFileError::FirstInvalid)?);
    }
    Ok((Secret::merged(&secrets), open_to_others))
}

fn readable_by_others(metadata: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    metadata.mode() & 0o007 != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_holds_one_secret_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cookie");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(&path)
                .map_err(|why| why.to_string())
                .map(|(secret, _)| secret.accepted().map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(read("new secret\r\nold secret\r\n"), Ok(vec!["new secret".into(), "old secret".into()]));
        assert_eq!(read("\u{feff}\none \n\n  \ntwo"), Ok(vec!["one ".into(), "two".into()]));
        assert_eq!(read("same\nsame\n"), Ok(vec!["same".into()]));
        assert!(read("one\ntw\u{7}o\n").unwrap_err().contains("control character, after 1"));
        assert!(read(&"a\nb\nc\n".repeat(3)).unwrap_err().contains("more than 8"));
        assert!(read("\n\n").unwrap_err().contains("is empty") && read("").unwrap_err().contains("is empty"));
    }
}
