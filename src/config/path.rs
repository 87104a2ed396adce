//! Settings that are paths. Almost any text is a valid one, so a mistake would put the data into another directory.
//!
//! ```text
//!  "/srv/data"\r, ~/data    the path that is meant, unless something is stored under the literal name
//!  $HOME/data, "/srv/data   rejected, unless it exists
//! ```
//!
//! `data_location` notices a data directory that differs from that of the last start.

use std::path::{Path, PathBuf};

use tumen_actors::store;

use super::Value;
use crate::text::cleaned;

/// Plain quotes, and those that a word processor makes of them.
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

impl Value for PathBuf {
    const SHAPE: &'static str = "PATH";

    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Err("is empty".into()) } else { Ok(text.into()) }
    }

    /// Also replaces `~` with the home directory. A file or a filled directory with the literal name has precedence.
    fn parse_input(text: &str) -> Result<Self, String> {
        let meant = meant(text);
        if meant.as_os_str() != text && is_in_use(Path::new(text)) {
            return Ok(text.into());
        }
        if meant.as_os_str().is_empty() { Err("is empty".into()) } else { Ok(meant) }
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

fn meant(text: &str) -> PathBuf {
    let path = Path::new(cleaned(text));
    match (path.strip_prefix("~"), home()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path.to_owned(),
    }
}

fn home() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home.is_absolute())
}

fn is_in_use(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.symlink_metadata().is_ok(),
    }
}

/// Returns why a path is probably a mistake. The text continues a sentence about the setting.
pub(super) fn flaw(text: &str) -> Option<&'static str> {
    let has_quote = text.starts_with(QUOTES) || text.ends_with(QUOTES);
    let has_variable = text.starts_with('$') || ["/$", "${", "$(", "{{"].iter().any(|it| text.contains(it));
    if has_quote {
        Some("has a quote in its name")
    } else if cleaned(text) != text || text.contains(char::is_control) {
        Some("begins or ends with a space, or has an invisible character")
    } else if text.starts_with('~') {
        Some("begins with a ~ that is not replaced by a home directory")
    } else if has_variable {
        Some("contains a variable that was not replaced")
    } else if text.contains(" #") {
        Some("contains a comment, which needs a line of its own")
    } else if text.contains("://") {
        Some("is a URL instead of a path")
    } else if ["off", "none", "null", "true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        Some("is a path, not a switch, and is turned off by leaving it out")
    } else {
        None
    }
}

/// Returns a path as a shell command must spell it.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-@:%".contains(c)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns whether a node has used this data directory.
pub(super) fn has_data(dir: &Path) -> bool {
    [store::FILE_NAME, store::REPLICAS_FILE_NAME].iter().any(|file| dir.join(file).exists())
}
