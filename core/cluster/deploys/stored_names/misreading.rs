//! The error for a program that would misread the data of another version, with the remedy for each finding.

use std::collections::BTreeSet;
use std::fmt;

use crate::encoding::type_names::{Difference, TypeNames};

/// Number of findings that an error lists.
const LISTED_MAX: usize = 8;

/// A program would lose data of another version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misreading(BTreeSet<Finding>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    /// A difference at a path, which begins with the label of its root.
    Name(Difference, String),
    /// A replicated worker has become a plain one.
    Unreplicated(String),
    /// Singletons, jobs or sets with state are missing, and others are new.
    Work { missing: Vec<String>, new: Vec<String> },
}

impl Finding {
    /// Returns the differences that aren't declared.
    pub(super) fn between(
        label: &str,
        names: &TypeNames,
        recorded: &TypeNames,
        removed: &BTreeSet<String>,
    ) -> Vec<Self> {
        let mut findings = Vec::new();
        let mut is_name_lost = false;
        let mut required = Vec::new();
        for (path, difference) in names.differences(recorded) {
            let path = format!("{label}{path}");
            if difference == Difference::Required {
                required.push(Self::Name(difference, path));
            } else if !removed.contains(&path) {
                is_name_lost = true;
                findings.push(Self::Name(difference, path));
            }
        }
        // After a rename, a default for the new name would be the wrong remedy.
        if is_name_lost { findings } else { required }
    }
}

impl Misreading {
    pub(super) fn of(findings: BTreeSet<Finding>) -> Result<(), Self> {
        if findings.is_empty() { Ok(()) } else { Err(Self(findings)) }
    }

    /// Returns the error of a start, which adds the consequence and how to start afresh.
    pub fn for_start(&self) -> String {
        format!(
            "this program would misread its cluster's data, so it doesn't start; no data was changed. {self} If you \
             don't need the data, stop all nodes and start with empty data directories, and an empty arbiter if you have one"
        )
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last_name = |path: &str| path.rsplit('.').next().unwrap_or_default().replace("%2E", ".");
        match self {
            Self::Name(Difference::Missing, path) => write!(
                f,
                "`{path}` is missing. If you renamed or moved it, keep its place and its stored name, with \
                 `#[serde(rename = \"{name}\")]` or, for a parameter, `#[was({name})]`. To erase a stored field, \
                 keep it with `#[serde(default, skip_serializing)]`. To forget the name and keep its data, add \
                 `.removed({path:?})` to the builder.",
                name = last_name(path),
            ),
            Self::Name(Difference::OnlyAlias, path) => write!(
                f,
                "`{path}` is only an alias, so the previous version would read the field as its default. Replace the \
                 alias with `#[serde(rename = \"{}\")]`.",
                last_name(path),
            ),
            Self::Name(Difference::Required, path) => write!(
                f,
                "`{path}` is new, so stored values and the previous version's calls don't have it. Give it `#[serde(default)]` or, if it is a \
                 parameter, `#[default]`."
            ),
            Self::Unreplicated(kind) => write!(
                f,
                "The worker `{kind}` has stored data, but is no longer replicated, so it would start empty. Keep it \
                 replicated, or add `.removed({kind:?})` to the builder."
            ),
            Self::Work { missing, new } => write!(
                f,
                "The program doesn't declare `{}`, which has saved state or schedules, and `{}` would start from \
                 nothing. If you renamed it, keep its old name, or use `renamed_singleton` unless it has \
                 shards. If you removed it, add `{}` to the builder.",
                missing.join("` and `"),
                new.join("` and `"),
                missing.iter().map(|name| format!(".removed({name:?})")).collect::<String>(),
            ),
        }
    }
}

impl fmt::Display for Misreading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed: Vec<String> = self.0.iter().take(LISTED_MAX).map(ToString::to_string).collect();
        f.write_str(&listed.join("\n"))?;
        if self.0.len() > LISTED_MAX {
            write!(f, "\nThere are {} more differences.", self.0.len() - LISTED_MAX)?;
        }
        Ok(())
    }
}

impl std::error::Error for Misreading {}
