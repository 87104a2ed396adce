//! Mistakes get a compile error at their own line. The files in `mistakes` mark each such line with `//~` and a part of the
//! error's text. `rustc` checks them against the library that was built for this test, which takes about a second.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    folder.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Returns the folder of each build of each package.
fn output_folders() -> Vec<PathBuf> {
    let builds = entries(&tumen_harness::built("build")).flat_map(|package| entries(&package));
    builds.map(|build| build.join("out")).collect()
}

/// Other builds are older, or are made from the same code with other features. A mere check has no `rlib`.
fn newest_metadata(folders: &[PathBuf]) -> PathBuf {
    let is_library = |path: &PathBuf| {
        let file = path.file_name().unwrap().to_string_lossy();
        file.starts_with("libtumen-") && file.ends_with(".rlib")
    };
    let libraries = folders.iter().flat_map(|folder| entries(folder)).filter(is_library);
    libraries.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap().with_extension("rmeta")
}

/// Returns the line and the whole text of each error.
fn errors_of(file: &Path) -> Vec<(usize, String)> {
    let output = tempfile::tempdir().unwrap();
    let folders = output_folders();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=json", "--out-dir"]);
    rustc.arg(output.path()).args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())));
    rustc.arg(format!("--extern=tumen={}", newest_metadata(&folders).display()));
    let report = String::from_utf8(rustc.arg(file).output().unwrap().stderr).unwrap();
    let messages = report.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
    let errors = messages.filter(|message| message["level"] == "error").filter_map(|error| {
        let place = error["spans"].as_array()?.iter().find(|span| span["is_primary"] == true)?;
        Some((place["line_start"].as_u64()? as usize, error["rendered"].as_str()?.to_owned()))
    });
    errors.collect()
}

/// Returns the marks that are not in the heading of the first error at their line.
fn check(name: &str) -> Vec<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slow/methods/mistakes").join(name);
    let source = std::fs::read_to_string(&file).unwrap();
    let errors = errors_of(&file);
    let marked = source.lines().zip(1..).filter_map(|(text, line)| Some((line, text.split_once("//~ ")?.1)));
    let marked: Vec<(usize, &str)> = marked.collect();
    assert!(!marked.is_empty());
    // The error quotes the line with its mark.
    let has = |text: &str, part: &str| text.replace(&format!("//~ {part}"), "").contains(part);
    let is_missing =
        |(line, part): &&(usize, &str)| !errors.iter().any(|(at, text)| at == line && has(text, part));
    let missing: Vec<_> = marked.iter().filter(is_missing).collect();
    let others = errors.iter().filter(|(at, _)| !marked.iter().any(|(line, _)| line == at));
    let others: String = others.map(|(_, text)| &**text).collect();
    let at_missing = errors.iter().filter(|(at, _)| missing.iter().any(|(line, _)| line == at));
    let instead: String = at_missing.map(|(_, text)| &**text).collect();
    assert!(
        missing.is_empty() && others.is_empty(),
        "missing: {missing:?}\n{instead}\nat other lines:\n{others}"
    );

    let is_first = |line: usize, part: &str| {
        let first = errors.iter().find(|(at, _)| *at == line);
        first.and_then(|(_, text)| text.lines().next()).is_some_and(|heading| heading.contains(part))
    };
    marked
        .iter()
        .filter(|(line, part)| !is_first(*line, part))
        .map(|(line, part)| format!("{line}: {part}"))
        .collect()
}

#[test]
fn the_macros_explain_what_they_reject() {
    check("refused.rs");
    check("refused_actors.rs");
    check("warnings.rs");
}

#[test]
fn wrong_types_are_reported_in_the_users_code() {
    check("types.rs");
    check("actor_types.rs");
    check("streams.rs");
    check("waits.rs");
}

#[test]
fn a_replicated_workers_handler_cannot_change_its_state() {
    check("own_changes.rs");
}

#[test]
fn the_first_error_says_what_to_write() {
    assert_eq!(check("advice.rs"), [""; 0]);
}
