//! Files with secrets, one per line. The node presents the first secret and accepts all of them. This allows a secret to be
//! replaced without a moment in which nodes reject each other.
//!
//! ```text
//!  # Managed by a tool      a comment
//!  #3f9a                    a comment, with a warning; the secret, with a warning, if no other line can be one
//!  "#3f9a"                  a secret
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

/// Beginnings of comments and of the headers of PEM files. Only `#` counts in a line without spaces, because Base64 can begin
/// with the others.
const COMMENT_MARKS: [&str; 6] = ["#", "//", "/*", ";", "--", "<!--"];

/// The remedy for a secret that is taken for a comment.
pub(super) const HOW_TO_QUOTE: &str = "if a secret begins like a comment, put quotes around it";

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
    #[error("contains a secret that {0}")]
    FirstInvalid(String),
    #[error("contains a secret that {reason}, after {before} valid ones")]
    LaterInvalid { reason: String, before: usize },
    #[error("contains more than {SECRETS_MAX} secrets, one per line")]
    TooMany,
    #[error("contains only comments, and no secret; {HOW_TO_QUOTE}")]
    OnlyComments,
}

/// Reads the secrets of a file.
pub(super) fn read(path: &Path) -> Result<SecretFile, SecretFileError> {
    let file = File::open(path).map_err(TextError::from)?;
    let is_open_to_others = file.metadata().is_ok_and(|metadata| readable_by_others(&metadata));
    let text = text::read(file.take(FILE_LEN_MAX))?;
    let lines = lines(&text);
    let only_candidate = only_candidate(&lines);

    let mut secrets = Vec::new();
    let mut notes = Vec::new();
    for line in &lines {
        let mut note = |what: &str| notes.push(format!("{} line {} {what}", path.display(), line.number));
        match line.kind {
            Kind::Comment => continue,
            Kind::Doubtful if only_candidate == Some(line.number) => {
                note(
                    "begins with #, and is the secret because the file has no other; put quotes around it, or replace it",
                );
            }
            Kind::Doubtful => {
                note(&format!("is ignored as a comment; {HOW_TO_QUOTE}, or else a space after the mark"));
                continue;
            }
            Kind::Secret => doubt_about(line.text).into_iter().for_each(note),
        }

        // A wrong file may contain one long line. Its beginning is enough to reject it.
        let text = &line.text[..line.text.floor_char_boundary(SECRET_LEN_MAX + 3)];
        secrets.push(Secret::parse_input(text).map_err(|reason| match secrets.len() {
            0 => SecretFileError::FirstInvalid(reason),
            before => SecretFileError::LaterInvalid { reason, before },
        })?);
        if secrets.len() > SECRETS_MAX {
            return Err(SecretFileError::TooMany);
        }
    }

    if lines.is_empty() {
        return Err(SecretFileError::FirstInvalid("is empty".into()));
    }
    if secrets.is_empty() {
        return Err(SecretFileError::OnlyComments);
    }
    Ok(SecretFile { secret: Secret::merged(&secrets), is_open_to_others, notes })
}

/// Returns the tokens that a client with this file presents, one after the other, until a node accepts one. Only for the
/// package `tumen-cli`; it may change in every version.
pub fn tokens_to_try(text: &str) -> Vec<&str> {
    let lines = lines(text);
    let mut tokens = Vec::new();
    for kind in [Kind::Secret, Kind::Doubtful, Kind::Comment] {
        // An older node takes every line for a token, so a comment is the last resort.
        if kind == Kind::Comment && !tokens.is_empty() {
            break;
        }
        for line in lines.iter().filter(|line| line.kind == kind) {
            tokens.extend([line.text.trim(), cleaned(line.text)]);
        }
    }
    tokens.dedup();
    tokens
}

/// Returns why a secret is probably not the one that was meant. The text continues a sentence about its source.
pub(super) fn doubt_about(secret: &str) -> Option<&'static str> {
    let secret = cleaned(secret);
    if secret.contains(" #") {
        Some("contains a # after a space, which does not begin a comment; all of it is the secret")
    } else if ["${", "$(", "{{"].iter().any(|start| secret.starts_with(start)) && secret.ends_with(['}', ')'])
    {
        Some("looks like a placeholder that was not replaced, and is itself the secret")
    } else if secret.starts_with('/') && Path::new(secret).is_file() {
        Some(
            "is the path of a file, and this path is itself the secret; the settings that end in `file` read a file",
        )
    } else {
        None
    }
}

/// A line that is not empty.
struct Line<'a> {
    /// Counted from 1.
    number: usize,
    text: &'a str,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Secret,
    /// No space follows the mark of a comment. So it may be a secret, a disabled secret, or a comment.
    Doubtful,
    Comment,
}

fn lines(text: &str) -> Vec<Line<'_>> {
    let filled = (1..).zip(text.lines()).filter(|(_, line)| !content(line).is_empty());
    filled.map(|(number, text)| Line { number, text, kind: kind_of(content(text)) }).collect()
}

/// Each of several joined files may begin with a byte-order mark.
fn content(line: &str) -> &str {
    line.trim_start_matches(text::BYTE_ORDER_MARK).trim()
}

fn kind_of(line: &str) -> Kind {
    if !COMMENT_MARKS.iter().any(|mark| line.starts_with(mark)) {
        return Kind::Secret;
    }

    let after_mark = line.trim_start_matches(['#', '/', '*', ';', '-', '=', '<', '!']);
    if after_mark.is_empty() || after_mark.starts_with(char::is_whitespace) {
        Kind::Comment
    } else if line.starts_with('#') || line.contains(char::is_whitespace) {
        Kind::Doubtful
    } else {
        Kind::Secret
    }
}

/// Returns the number of a doubtful line that has to be the secret: it is one word, and no other line can be a secret.
fn only_candidate(lines: &[Line<'_>]) -> Option<usize> {
    let is_word = |line: &Line<'_>| !line.text.trim().contains(char::is_whitespace);
    let mut candidates = lines
        .iter()
        .filter(|line| line.kind == Kind::Secret || (line.kind == Kind::Doubtful && is_word(line)));
    let first = candidates.next()?;
    candidates.next().is_none().then_some(first.number)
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
                .map_err(|err| err.to_string())
                .map(|file| file.secret.accepted().map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(read("new secret\r\nold secret\r\n"), Ok(vec!["new secret".into(), "old secret".into()]));
        assert_eq!(read("\u{feff}\none \n\n  \ntwo"), Ok(vec!["one ".into(), "one".into(), "two".into()]));
        assert_eq!(read("same\nsame\n"), Ok(vec!["same".into()]));
        assert!(read("one\ntw\u{7}o\n").unwrap_err().contains("control character, after 1"));
        assert!(read(&"a\nb\nc\n".repeat(3)).unwrap_err().contains("more than 8"));
        assert!(read("\n\n").unwrap_err().contains("is empty") && read("").unwrap_err().contains("is empty"));
    }

    /// Returns the accepted secrets and the warnings.
    fn read_text(text: &str) -> Result<(Vec<String>, String), SecretFileError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, text).unwrap();
        read(&path).map(|file| (file.secret.accepted().map(str::to_owned).collect(), file.notes.join("\n")))
    }

    #[test]
    fn a_comment_is_no_secret() {
        for comment in
            ["# Managed by a tool, do not edit", "  #\ttab", "#", "####", "## Title", "// a", "; a", "---"]
        {
            let read = read_text(&format!("{}real\n", format!("{comment}\r\n").repeat(9))).unwrap();
            assert_eq!(read, (vec!["real".to_owned()], String::new()), "{comment}");
            assert!(matches!(read_text(comment), Err(SecretFileError::OnlyComments)), "{comment}");
        }
    }

    #[test]
    fn a_secret_that_begins_like_a_comment_is_never_dropped_silently() {
        let (secrets, notes) = read_text("# Managed by a tool\n#3f9a\n").unwrap();
        assert_eq!(secrets, ["#3f9a"]);
        assert!(notes.contains("line 2 begins with #") && !notes.contains("3f9a"), "{notes}");

        for doubtful in ["#3f9a", "#Managed by a tool", "-----BEGIN PRIVATE KEY-----"] {
            let (secrets, notes) = read_text(&format!("new\n{doubtful}")).unwrap();
            assert_eq!(secrets, ["new"]);
            assert!(notes.contains("line 2 is ignored as a comment") && !notes.contains(doubtful), "{notes}");
        }
        for text in ["#3f9a\n#77c1", "#my pass phrase"] {
            assert!(read_text(text).unwrap_err().to_string().contains("put quotes around it"), "{text}");
        }

        let (secrets, notes) = read_text("\"# 3f9a\"\n//8Ab+\n--x_Y").unwrap();
        assert_eq!(secrets, ["\"# 3f9a\"", "# 3f9a", "//8Ab+", "--x_Y"]);
        assert_eq!(notes, "");
    }

    #[test]
    fn a_comment_behind_a_secret_and_a_placeholder_give_a_warning() {
        assert!(read_text("3f9a # for the shop").unwrap().1.contains("line 1 contains a #"));
        assert!(read_text("${TOKEN}").unwrap().1.contains("placeholder"));
    }

    #[test]
    fn a_client_tries_secrets_first_and_comments_only_without_any() {
        assert_eq!(tokens_to_try("# Managed\n#old\n\"new\"\r\n"), ["\"new\"", "new", "#old"]);
        assert_eq!(tokens_to_try("one\r"), ["one"]);
        assert_eq!(tokens_to_try("# my phrase\n"), ["# my phrase"]);
        assert!(tokens_to_try("\n").is_empty());
    }
}
