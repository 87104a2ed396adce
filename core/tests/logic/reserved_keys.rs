//! No reserved key gets past its declaration, which says whether the arbiter's copy and a backup carry it.

use std::fs;
use std::path::{Path, PathBuf};

/// The declaration, and two files whose texts are no keys.
const EXEMPT: [&str; 3] = [
    "core/reserved.rs",
    "core/cluster/membership/greeting/modes.rs",
    "core/names/children/specification/stored.rs",
];

#[test]
fn only_the_declaration_spells_a_reserved_key() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Vec::new();
    for folder in ["core", "storage", "actors", "src", "cli/src"] {
        collect_sources(&root.join(folder), &mut files);
    }
    assert!(files.len() > 100, "{files:?}");

    files.retain(|file| !EXEMPT.iter().any(|exempt| file.ends_with(exempt)));
    files.retain(|file| spells_key(&fs::read_to_string(file).unwrap()));
    assert!(files.is_empty(), "declare the key in core/reserved.rs, and take its text from there: {files:?}");
}

#[test]
fn a_key_differs_from_a_log_target_and_a_message() {
    assert!(spells_key(r#"const KEY: &str = "tumen:paused";"#));
    assert!(spells_key(r#"format!("tumen:{name}")"#));
    assert!(!spells_key(r#"log("tumen::audit", "tumen: failed");"#));
}

fn collect_sources(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().unwrap().to_str().unwrap().ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            collect_sources(&path, files);
        } else if path.extension().is_some_and(|it| it == "rs") {
            files.push(path);
        }
    }
}

fn spells_key(source: &str) -> bool {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut rests = lines.flat_map(|line| line.split("\"tumen:").skip(1));
    rests.any(|rest| rest.starts_with(|next: char| next.is_ascii_alphanumeric() || next == '{'))
}
