//! Mistakes in the setting `log_filter`. Its syntax takes any unknown word for a module, and then turns all other logs off.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];

/// Levels of other programs.
const FOREIGN_LEVELS: [&str; 12] = [
    "all",
    "critical",
    "default",
    "err",
    "false",
    "fatal",
    "information",
    "none",
    "notice",
    "true",
    "verbose",
    "warning",
];

/// Beginnings of the modules that every node has.
const OWN_CRATES: [&str; 3] = ["tumen", "openraft", "ractor"];

/// Returns why a filter is invalid or does something else than it seems to.
pub(super) fn mistake(filter: &str) -> Option<String> {
    // The logs apply the directives without the spaces between them.
    let directives: Vec<&str> = filter.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    if let Some(wrong) = directives.iter().find(|directive| is_mistaken(directive)) {
        let levels = LEVELS.join(", ");
        return Some(format!(
            "{wrong:?} is neither a level nor a module; write {levels} or MODULE=LEVEL, with commas between them"
        ));
    }
    EnvFilter::builder().parse(directives.join(",")).err().map(|reason| reason.to_string())
}

fn is_mistaken(directive: &str) -> bool {
    // The fields of a span may contain any text.
    if directive.contains(['[', ']']) || directive.parse::<LevelFilter>().is_ok() {
        return false;
    }

    let target = directive.split_once('=').map_or(directive, |(target, _)| target);
    let is_name = |part: &str| part.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'));
    if !target.split("::").all(is_name) {
        return true;
    }

    // A module is matched by its exact spelling.
    let module = target.to_ascii_lowercase().replace('-', "_");
    if module != target && OWN_CRATES.iter().any(|name| module.starts_with(name)) {
        return true;
    }

    let word = directive.to_ascii_lowercase();
    // `warp` is a crate.
    let is_misspelt = word != "warp" && LEVELS.iter().any(|level| strsim::osa_distance(&word, level) == 1);
    is_misspelt || FOREIGN_LEVELS.contains(&word.as_str())
}
