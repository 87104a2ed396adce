//! The manual's lists of settings, commands and routes are generated from their declarations.
//!
//! `UPDATE_REFERENCE=1 cargo test -p tumen-cli --lib reference::` rewrites the lists.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use tumen::config::SETTINGS;

use super::help::GROUPS;

#[test]
fn settings_are_current() {
    let mut table = String::from("| Setting | Default | Meaning |\n|---|---|---|\n");
    let mut section = "";
    for setting in SETTINGS {
        if setting.section != section {
            section = setting.section;
            table += &format!("| **{section}** | | |\n");
        }

        let default = match setting.default {
            None | Some("") => String::new(),
            Some(value) => format!("`{value}`"),
        };
        table += &format!("| `{}` | {default} | {} |\n", setting.name, first_sentence(setting.doc));
    }
    check("docs/reference/settings.md", "settings", &table);
}

#[test]
fn commands_are_current() {
    let mut table = String::from("| Command | Purpose |\n|---|---|\n");
    for (title, commands) in GROUPS {
        table += &format!("| **{title}** | |\n");
        for (name, summary) in *commands {
            table += &format!("| `tumen {name}` | {summary} |\n");
        }
    }
    check("docs/reference/commands-and-routes.md", "commands", &table);
}

#[test]
fn routes_are_current() {
    let operations = fs::read_to_string(in_repository("src/http/openapi/operations.txt")).unwrap();
    let mut paths: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in operations.lines().skip(1) {
        let (route, _) = line.split_once(" |").unwrap();
        let (method, path) = route.split_once(' ').unwrap();
        paths.entry(path).or_default().push(method);
    }

    let mut list = String::from("```text\n");
    for (path, methods) in paths {
        list += &format!("{path:<48}{}\n", methods.join(","));
    }
    list += "```\n";
    check("docs/reference/commands-and-routes.md", "routes", &list);
}

fn first_sentence(lines: &[&str]) -> String {
    let words: Vec<&str> = lines.iter().flat_map(|line| line.split_whitespace()).collect();
    let text = words.join(" ");
    text.split(". ").next().unwrap().trim_end_matches('.').to_owned()
}

/// Compares the marked part of a page with `expected`, or replaces that part if `UPDATE_REFERENCE` is set.
fn check(page: &str, part: &str, expected: &str) {
    // Two tests share a page, and neither may undo the other's update.
    static PAGES: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = PAGES.lock();

    let path = in_repository(page);
    let text = fs::read_to_string(&path).unwrap();
    let begin = format!("<!-- generated: {part} -->\n\n");
    let end = "\n<!-- end -->";
    let (before, rest) = text.split_once(begin.as_str()).unwrap();
    let (present, after) = rest.split_once(end).unwrap();

    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, format!("{before}{begin}{expected}{end}{after}")).unwrap();
    } else {
        assert_eq!(present, expected, "{page} is outdated: run this test with UPDATE_REFERENCE=1");
    }
}

fn in_repository(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}
