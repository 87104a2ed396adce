//! Each module of this crate uses only those below it.

use std::fs;
use std::path::{Path, PathBuf};

/// The modules, from the lowest to the highest.
const ORDER: &str = "actor_port upkeep log_limit subscription restore_pause node_supervisor capacity crashes trace call_chain \
                     supervision transport cluster alarm tasks calls replication partitions entities names exchange node";

fn rank(module: &str) -> Option<usize> {
    ORDER.split(' ').position(|name| name == module)
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

/// The names that follow `root` in some code, also in a list such as `crate::{a, b::C}`.
fn names_after<'a>(code: &'a str, root: &str) -> Vec<&'a str> {
    let names = |rest: &'a str| match rest.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap().split(',').map(first_word).collect(),
        None => vec![first_word(rest)],
    };
    code.split(root).skip(1).flat_map(names).collect()
}

#[test]
fn no_module_uses_a_higher_one() {
    assert_eq!(names_after("use crate::{a, b::C}; crate::d::e();", "crate::"), ["a", "b", "d"]);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut upward = Vec::new();
    for path in files_in(root).iter().filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        let file = path.strip_prefix(root).unwrap();
        let module = first_word(file.to_str().unwrap());
        if ["lib", "tests", "examples"].contains(&module) {
            continue;
        }
        let own = rank(module).unwrap_or_else(|| panic!("give the module {module} a place in ORDER"));
        let text = fs::read_to_string(path).unwrap();
        let code: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let relative_root = "super::".repeat(file.components().count());
        for used in [names_after(&code, "crate::"), names_after(&code, &relative_root)].concat() {
            if rank(used) > Some(own) {
                upward.push(format!("{} uses {used}", file.display()));
            }
        }
    }
    assert!(upward.is_empty(), "move the shared item down, or let `node` pass it in: {upward:#?}");
}
