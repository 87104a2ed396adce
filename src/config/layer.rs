//! A source of configuration: code, a file, the environment, or flags.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use tumen_core::sorting::SharedSort;

use super::setting::Setting;
use super::{Partial, Problem, SETTINGS, Secret, Size, Value, Warning, lease_setting};
use crate::text::{self, cleaned, visible};

/// The source of a value. The variants are ordered from the lowest precedence to the highest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Defaults that a command provides. They apply if no other source sets a value.
    Preset,
    /// Rust code.
    Builder,
    /// A TOML file.
    File(PathBuf),
    /// An environment variable.
    Env,
    /// The command line.
    Flag,
}

/// Origin of a setting's value, in the notation of its source.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) source: Source,
    /// The value as text. Empty for a secret.
    text: String,
    /// Line in the file, or name of the environment variable.
    location: String,
}

/// Origin of each value. Settings without an entry have their default.
pub(super) type Origins = BTreeMap<&'static str, Origin>;

/// Environment variables that are used, but are not settings of a node.
const OTHER_VARIABLES: [&str; 7] = [
    "TUMEN_CONFIG",
    "TUMEN_HTTP",
    "TUMEN_PROPTEST_CASES",
    "TUMEN_MODEL_DEPTH",
    "TUMEN_STORMS",
    "TUMEN_TEST_SEED",
    "TUMEN_TEST_SEEDS",
];

/// The settings from one source, together with any problems that were found while reading them.
#[derive(Clone, Debug)]
pub struct Layer {
    /// The source.
    pub(super) source: Source,
    /// Its values.
    pub(super) values: Partial,
    /// Origins of its values.
    pub(super) origins: Origins,
    /// Settings whose values could not be parsed. The rules skip them.
    pub(super) unparsed: Vec<&'static str>,
    /// Values and keys that could not be parsed.
    pub(super) problems: Vec<Problem>,
    /// Entries that are probably mistakes.
    pub(super) warnings: Vec<Warning>,
    /// Names of the strategies in the user's code.
    pub(super) strategies: Vec<String>,
    /// `true` if the lease is `auto`, which removes the length of a weaker source.
    pub(super) has_automatic_lease: bool,
}

impl Layer {
    /// Creates a source without values.
    pub fn new(source: Source) -> Self {
        Self {
            source,
            values: Partial::default(),
            origins: Origins::new(),
            unparsed: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            strategies: Vec::new(),
            has_automatic_lease: false,
        }
    }

    /// Creates a source from typed values in code.
    pub fn builder(values: Partial) -> Self {
        Self { values, ..Self::new(Source::Builder) }
    }

    /// Declares that your code provides a placement strategy with this name.
    pub fn bring_strategy(&mut self, name: &str) {
        self.strategies.push(name.to_owned());
    }

    /// Reads a TOML file. If the file can't be read, the error is recorded in the layer, and
    /// [`Config::resolve`](super::Config::resolve) reports it.
    pub fn file(path: &Path) -> Self {
        match text::read_file(path) {
            Ok(text) => Self::toml(path, &text),
            Err(err) => {
                let mut layer = Self::new(Source::File(path.to_owned()));
                layer.problems.push(Problem::new(format!("{} {err}", path.display())));
                layer
            }
        }
    }

    /// Parses TOML text. Error messages use `path` as the file's name.
    pub fn toml(path: &Path, text: &str) -> Self {
        let mut layer = Self::new(Source::File(path.to_owned()));
        let line = |span: Range<usize>| 1 + text.get(..span.start).unwrap_or_default().matches('\n').count();
        let location = |line: usize| format!("{} line {line}", path.display());

        // An error in one line does not hide errors in other lines.
        let (table, mut faults) = DeTable::parse_recoverable(text);
        faults.shared_sort_by_key(|fault| fault.span().map(|span| span.start));
        let mut faulty = BTreeSet::new();
        for fault in faults {
            let at = fault.span().map(line);
            // The first error of a line usually causes the others.
            if at.is_none_or(|line| faulty.insert(line)) {
                let at = at.map_or_else(|| path.display().to_string(), location);
                layer.problems.push(Problem::new(format!("{at}: {}", fault.message())));
            }
        }

        let mut entries: Vec<_> = table.get_ref().iter().collect();
        entries.shared_sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let line = line(key.span());
            let at = location(line);
            let name = key.get_ref().as_ref();
            if faulty.contains(&line) {
                layer.unparsed.extend(find_setting(name).map(|setting| setting.name));
                continue;
            }

            match (find_setting(name), value_texts(value.get_ref())) {
                (None, _) => {
                    let reason = format!("{at}: there is no setting {}{}", visible(name), suggestion(name));
                    layer.problems.push(Problem::new(reason));
                }
                (Some(setting), Ok(texts)) => layer.read(setting, &texts, at),
                (Some(setting), Err(reason)) => layer.reject(setting, String::new(), at, &reason),
            }
        }

        layer
    }

    /// Reads the environment: `NODE_ID`, `HTTP_ADDR`, `KNOWN_NODES`, and `TUMEN_…` for each setting.
    ///
    /// An empty variable counts as not set. An unknown variable that begins with `TUMEN_` causes only a warning, because
    /// other programs use the same environment.
    pub fn env(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let mut layer = Self::new(Source::Env);
        let mut set = BTreeMap::new();
        for (name, value) in variables {
            let Some(name) = name.to_str() else { continue };
            if !value.is_empty() {
                set.insert(name.to_owned(), value);
            }
        }

        for setting in SETTINGS {
            let names = [Some(setting.variable()), setting.also.map(str::to_owned)];
            let Some((name, value)) = names
                .into_iter()
                .flatten()
                .find_map(|name| set.get_key_value(&name).filter(|(_, value)| !is_blank(setting, value)))
            else {
                continue;
            };
            match value.to_str() {
                Some(text) => layer.read(setting, &[text.to_owned()], name.clone()),
                None => layer.reject(setting, String::new(), name.clone(), "is not valid Unicode"),
            }
        }

        for name in set.keys() {
            let meant = cleaned(name).to_ascii_uppercase();
            let known = SETTINGS.iter().any(|setting| setting.variable() == *name);
            if meant.starts_with("TUMEN_") && !known && !OTHER_VARIABLES.contains(&name.as_str()) {
                let nearest = nearest(&meant, SETTINGS.iter().map(Setting::variable));
                layer.warnings.push(Warning::UnknownVariable { name: visible(name), nearest });
            }
        }

        layer
    }

    /// Sets the setting `name` from text, as flags and builders do. If the text can't be parsed, the error is
    /// recorded in the layer, and [`Config::resolve`](super::Config::resolve) reports it.
    ///
    /// # Panics
    /// There is no setting with this name. [`SETTINGS`] lists them.
    pub fn say(&mut self, name: &str, texts: &[String]) {
        let setting = find_setting(name).unwrap_or_else(|| panic!("there is no setting {name:?}"));
        self.read(setting, texts, String::new());
    }

    fn read(&mut self, setting: &'static Setting, texts: &[String], location: String) {
        let text = texts.join(",");
        // A shell drops an empty variable from `--zone $ZONE --caller`, so the next flag arrives as the value.
        if self.source == Source::Flag && is_flag(&text) {
            return self.reject(
                setting,
                String::new(),
                location,
                "has no value, because another flag follows it",
            );
        }

        if setting.name == lease_setting::NAME {
            self.has_automatic_lease = lease_setting::is_automatic(&text);
            if self.has_automatic_lease {
                self.values.lease = None;
                return;
            }
        }

        let read = match (setting.name, texts) {
            // The field is a plain number, and people write `10MB`.
            ("handover_bytes_per_second", [rate]) => {
                Size::parse_input(rate).map(|size| self.values.handover_bytes_per_second = Some(size.0))
            }
            _ => self.values.read(setting.name, texts),
        };
        match read {
            Ok(()) => {
                self.origins.insert(setting.name, self.origin(setting, text, location));
            }
            Err(err) => self.reject(setting, text, location, &err),
        }
    }

    fn reject(&mut self, setting: &'static Setting, text: String, location: String, reason: &str) {
        let origin = self.origin(setting, text, location);
        self.problems.push(Problem::new(format!("{} {reason}", origin.subject(setting))));
        self.unparsed.push(setting.name);
    }

    fn origin(&self, setting: &Setting, text: String, location: String) -> Origin {
        // The arbiter's URL may contain a password.
        let text = if setting.secret || setting.name == "arbiter" { String::new() } else { text };
        Origin { source: self.source.clone(), text, location }
    }
}

impl Origin {
    /// Creates the origin of a typed value from code.
    pub(super) fn typed(source: Source, setting: &Setting, shown: String) -> Self {
        let text = if setting.secret { String::new() } else { shown };
        Self { source, text, location: String::new() }
    }

    /// Returns the setting and its value in the notation of the source: `--lease 0.4s`, `TUMEN_LEASE=0.4s`.
    pub(super) fn subject(&self, setting: &Setting) -> String {
        let location = &self.location;
        let text = visible(&self.text);
        match self.source {
            Source::Flag | Source::Preset if text.is_empty() => setting.flag(),
            Source::Flag | Source::Preset => format!("{} {text}", setting.flag()),
            Source::Env if text.is_empty() => location.clone(),
            Source::Env => format!("{location}={text}"),
            Source::File(_) if text.is_empty() => format!("{location}: {}", setting.name),
            Source::File(_) => format!("{location}: {} = {text}", setting.name),
            Source::Builder => format!("{}({text})", setting.name),
        }
    }

    /// Returns the position in a file as the beginning of a message: `tumen.toml line 2: `. Empty for other sources.
    pub(super) fn line(&self) -> String {
        match self.source {
            Source::File(_) => format!("{}: ", self.location),
            _ => String::new(),
        }
    }

    /// Returns the setting's name in the notation of the source.
    pub(super) fn spelling(&self, setting: &Setting) -> String {
        match self.source {
            Source::Env if !self.location.is_empty() => self.location.clone(),
            _ => self.source.spell(setting),
        }
    }
}

impl Source {
    /// Returns the setting's name in the notation of this source.
    pub(super) fn spell(&self, setting: &Setting) -> String {
        match self {
            Self::Flag | Self::Preset if !setting.secret => setting.flag(),
            Self::Flag | Self::Preset | Self::Env => setting.variable(),
            Self::File(_) | Self::Builder => setting.name.to_owned(),
        }
    }
}

/// Finds a setting by its name.
pub(super) fn find_setting(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Returns whether a variable is empty apart from quotes and spaces. It then counts as not set, unless the node would run
/// without its secret or its data.
fn is_blank(setting: &Setting, value: &OsStr) -> bool {
    let may_be_missing = ![Secret::SHAPE, PathBuf::SHAPE].contains(&setting.shape);
    may_be_missing && value.to_str().is_some_and(|text| cleaned(text).is_empty())
}

fn is_flag(text: &str) -> bool {
    let flag = text.split_once('=').map_or(text, |(flag, _)| flag);
    flag == "--config" || SETTINGS.iter().any(|setting| setting.flag() == flag)
}

fn value_texts(value: &DeValue<'_>) -> Result<Vec<String>, String> {
    let one = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().to_owned()),
        DeValue::Float(number) => Ok(number.as_str().to_owned()),
        DeValue::Boolean(yes) => Ok(yes.to_string()),
        other => Err(format!("cannot be {}", article(other.type_str()))),
    };
    match value {
        DeValue::Array(values) => values.iter().map(|value| one(value.get_ref())).collect(),
        value => one(value).map(|text| vec![text]),
    }
}

fn article(noun: &str) -> String {
    let starts_with_vowel = noun.starts_with(['a', 'e', 'i', 'o', 'u']);
    format!("{} {noun}", if starts_with_vowel { "an" } else { "a" })
}

fn suggestion(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace('-', "_");
    let similar = nearest(&name, SETTINGS.iter().map(|setting| setting.name.to_owned()));
    similar.map_or_else(
        || "; `tumen node --help` lists all settings".into(),
        |near| format!("; did you mean {near}?"),
    )
}

/// Returns the candidate with the smallest edit distance, if it is similar to `name`.
fn nearest(name: &str, candidates: impl Iterator<Item = String>) -> Option<String> {
    let name: String = name.chars().take(64).collect();
    let ranked = candidates.map(|candidate| {
        // A common beginning breaks ties: `replicas` is as far from `release` as from `replication`.
        let common_len = name.bytes().zip(candidate.bytes()).take_while(|(one, other)| one == other).count();
        (strsim::levenshtein(&name, &candidate), Reverse(common_len), candidate)
    });

    let (distance, _, candidate) = ranked.min()?;
    (distance <= name.chars().count() / 2).then_some(candidate)
}
