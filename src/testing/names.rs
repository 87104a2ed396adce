//! The cluster's check of a program's names, against a record in a file.

use std::io::ErrorKind;
use std::path::Path;

use tumen_core::cluster::deploys::stored_kinds::{DataKinds, DeclaredKinds, KindHistory};
use tumen_core::cluster::deploys::stored_names::{
    NameRecord, Owner, ProgramNames, Root, TypeHistory, Usage, WorkHistory,
};

use crate::{Builder, Node};

/// Checks that the program would start on the data of its earlier versions, so that a renamed field, method, parameter, kind or job
/// fails a test instead of a deploy.
///
/// `file` is the record of those versions. This function creates it, and adds each version that passes. Commit the file with
/// your code. The check assumes that every kind and every job has data, and that every method has stored messages.
///
/// ```no_run
/// # fn application(node: tumen::Builder) -> tumen::Builder { node }
/// tumen::testing::assert_names(application, "names.json");
/// ```
///
/// # Panics
/// A name has disappeared without [`Builder::removed`], or a stored struct has a new field without a default. The message
/// contains the remedy. If the variable `CI` is set, it also panics if the file isn't up to date.
#[track_caller]
pub fn assert_names(setup: impl FnOnce(Builder) -> Builder, file: impl AsRef<Path>) {
    let program = setup(Node::builder("test", "node-0")).into_names();
    let checked = program.map_err(|err| err.to_string()).and_then(|program| update(&program, file.as_ref()));
    if let Err(reason) = checked {
        panic!("{reason}");
    }
}

fn update(program: &ProgramNames, file: &Path) -> Result<(), String> {
    let path = file.display();
    let unreadable = |err: &dyn std::fmt::Display| format!("{path} cannot be read: {err}");
    let stored: NameRecord = match std::fs::read(file) {
        Ok(json) => serde_json::from_slice(&json).map_err(|err| unreadable(&err))?,
        Err(err) if err.kind() == ErrorKind::NotFound => NameRecord::default(),
        Err(err) => return Err(unreadable(&err)),
    };
    check(program, &stored).map_err(|reason| {
        format!(
            "this program doesn't fit the data of its earlier versions: {reason}\nIf the last version in {path} \
             was never deployed, restore the file from the version that was"
        )
    })?;

    let mut record = stored.clone();
    record.retain(|root| !is_missing_method(program, root));
    record.add_types(program);
    record.add_work(program);
    if record == stored {
        return Ok(());
    }
    if std::env::var_os("CI").is_some() {
        return Err(format!(
            "{path} is not up to date; run this test without the variable CI, and commit the file"
        ));
    }
    let json = serde_json::to_string_pretty(&record).expect("plain data") + "\n";
    std::fs::write(file, json).map_err(|err| format!("{path} cannot be written: {err}"))
}

fn check(program: &ProgramNames, record: &NameRecord) -> Result<(), String> {
    let kinds = kinds_of(record.roots(), |_| true);
    let has_state = |usage| matches!(usage, Usage::State(_));
    let stored = kinds_of(record.roots(), has_state);
    let registered = kinds_of(program.types.iter().map(|(root, _)| root), has_state);
    let declared = DeclaredKinds { registered, removed: program.removed.clone() };
    declared
        .check(&KindHistory { had: kinds.clone(), stored: stored.clone() })
        .map_err(|err| err.to_string())?;

    let types = TypeHistory { record: record.clone(), stored, running: kinds, ..TypeHistory::default() };
    let work = WorkHistory { had: record.work().clone(), stored: record.work().clone() };
    program.check_types(&types).and_then(|()| program.check_work(&work)).map_err(|err| err.to_string())?;

    // A cluster starts without a method, because its messages only wait.
    let mut missing = record.roots().filter(|root| is_missing_method(program, root));
    let Some(Root { label, .. }) = missing.find(|root| !program.removed.contains(&root.label)) else {
        return Ok(());
    };
    let name = label.rsplit('.').next().unwrap_or_default();
    Err(format!(
        "the method `{label}` is missing, so its stored messages and schedules would fail. If you renamed it, add \
         `#[was({name})]`. If nothing calls, sends or schedules it any more, add `.removed({label:?})` to the builder."
    ))
}

/// Returns whether a root is a method that the program doesn't have, of a kind that it has.
fn is_missing_method(program: &ProgramNames, root: &Root) -> bool {
    let own = || program.types.iter().map(|(own, _)| own);
    root.usage == Usage::Message && own().any(|own| own.owner == root.owner) && own().all(|own| own != root)
}

/// Returns the entities and workers that have a root with such a usage.
fn kinds_of<'a>(roots: impl Iterator<Item = &'a Root>, counts: impl Fn(Usage) -> bool) -> DataKinds {
    let kind_of = |root: &Root| match &root.owner {
        Owner::Data(kind) if counts(root.usage) => Some(kind.clone()),
        _ => None,
    };
    roots.filter_map(kind_of).collect()
}
