//! In `core`, `actors`, `entities` and `src`, each top-level module uses only those below it. The modules under `node` and its
//! features form no circle, and the items of `node.rs` count as one of them. The features under `core/entities` have an order too.
//! No circle among the files of entities has more than four. A call of a method names no module, so it doesn't count.
//!
//! A path counts for the module that it names, and for the one that defines its item, so a re-export hides nothing. Comments
//! and `#[cfg(test)]` modules don't count. Nor does a `pub use` in a top-level module's own file or under `entities`, which keeps
//! a public path.
//!
//! `migrations` is exempt from the order: it may use any module, and only the files at the edge may import it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

// The modules of each crate, from the lowest to the highest.

const CORE_ORDER: &str = "self_checks sorting sorted_map text wire fields encoding time ids random backoff schedules overload partitioner trace_context \
                          storage assignment table reserved cluster partitions entities supervision crashes names backup load call_chain call_header topics";

const ACTORS_ORDER: &str = "task striped actor_port maintenance_timer log_limit subscription restore_pause node_supervisor crashes trace caller overload call_chain \
                            usage supervision transport cluster alarm tasks streams calls replication partitions extension names topics node";

const SRC_ORDER: &str = "text https address error audit arbiter config telemetry schema message stored_state collections index_values json \
                         methods timers entity_kinds logs health reports limits shards node admin cluster partitions supervision tasks replies streams worker kv state \
                         entity index names contexts topics http builder testing prelude __private __cli";

const CORE_ENTITIES_ORDER: &str = "requests handlers messages indexes watches projections effects backup";

const ENTITIES_ORDER: &str = "decisions replies per_node scope kind partition indexes messages watches projections effects handlers \
                              schedules backup host worker health extension";

/// The names of the features, which are the same in each crate. `docs/internals/architecture.md` has a row for each.
const FEATURES: &str = "membership consensus placement replication workers children registry delivery entities messages topics \
                        overload configuration backup recovery deploys arbiter health security";

/// The folders that are arranged by feature, each with its other modules: those that serve all features.
const FEATURE_FOLDERS: [(&str, &str); 7] = [
    ("core/cluster", "transport"),
    ("core/names", "queue"),
    ("actors/node", "assembly lifecycle parts runtime stopping supervision"),
    ("actors/names", "failure"),
    ("src/node", "api application assembly hand_written handle optional resources server sockets"),
    ("src/http", "app openapi operations requests routes server shapes testing"),
    (
        "cli/src/commands",
        "bench client completions confirmation demo help interrupt node operator output paths reference runtime",
    ),
];

/// Number of files in the largest circle among the files of entities.
const CIRCLE_MAX: usize = 4;

/// For each crate: the files that may import a module `migrations`, also that of another crate. They load values, or reject older nodes.
const EDGES: [(&str, &str); 5] = [
    (
        "core",
        "cluster/deploys/admission.rs cluster/deploys/kinds.rs names/children/shards.rs \
         names/children/shards/orders.rs partitions/session/keys.rs",
    ),
    ("storage", "journal/records.rs store/boot_marks.rs"),
    (
        "actors",
        "calls/export_parts.rs node/assembly.rs node/deploys/older_nodes.rs replication/store/loading.rs replication/store/offline/logs.rs \
         replication/store/setting_aside.rs replication/store/trimming.rs transport/opening.rs",
    ),
    (
        "entities",
        "host/one_entity/search.rs host/orders.rs host/restores.rs messages/delayed.rs messages/store.rs",
    ),
    ("src", "node/workers/message_names/keyed_calls.rs"),
];

#[test]
fn each_module_of_a_feature_folder_belongs_to_a_feature() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (folder, shared) in FEATURE_FOLDERS {
        for entry in fs::read_dir(root.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            let module = path.file_stem().unwrap().to_str().unwrap();
            let is_shared = shared.split_whitespace().any(|name| name == module);
            assert!(is_shared || is_feature(module), "move {folder}/{module} into the folder of its feature");
        }
    }
}

#[test]
fn only_the_edge_imports_migrations() {
    for (folder, edge) in EDGES {
        let allowed: BTreeSet<PathBuf> = edge.split_whitespace().map(PathBuf::from).collect();
        let importers = Source::of_crate(folder).importers_of_migrations();
        assert_eq!(importers, allowed, "in {folder}: use the inner type, and translate it at the edge");
    }
}

#[test]
fn each_way_to_import_migrations_is_found() {
    for low in [
        "use crate::{migrations as old};",
        "pub use crate::migrations::Old;",
        "fn f(_: tumen_core::migrations::Old) {}",
    ] {
        let mut source = Source::default();
        source.scan(&tokens(&format!("mod low {{ {low} }}")), &[], Path::new("lib.rs"));
        assert_eq!(source.importers_of_migrations().len(), 1, "{low}");
    }
}

#[test]
fn no_module_of_core_uses_a_higher_one() {
    assert_layers("core", CORE_ORDER);
}

#[test]
fn no_module_of_actors_uses_a_higher_one() {
    assert_layers("actors", ACTORS_ORDER);
}

#[test]
fn no_module_of_src_uses_a_higher_one() {
    assert_layers("src", SRC_ORDER);
}

#[test]
fn the_modules_of_actors_node_form_no_circle() {
    assert_no_circle("actors", "node");
}

#[test]
fn the_modules_of_actors_partitions_form_no_circle() {
    assert_no_circle("actors", "partitions");
}

#[test]
fn the_modules_of_src_node_form_no_circle() {
    assert_no_circle("src", "node");
}

#[test]
fn no_module_of_entities_uses_a_higher_one() {
    assert_layers("entities", ENTITIES_ORDER);
}

#[test]
fn no_feature_of_core_entities_uses_a_higher_one() {
    let order: Vec<&str> = CORE_ENTITIES_ORDER.split_whitespace().collect();
    let source = Source::of_crate("core");
    let features = source.modules.iter().filter(|module| module.len() == 2 && module[0] == "entities");
    let features: BTreeSet<&str> = features.map(|module| module[1].as_str()).collect();
    assert_eq!(features, order.iter().copied().collect(), "give each module a place in the order");

    let rank = |module: &str| order.iter().position(|name| *name == module);
    let mut uses = source.uses_within("entities", 1);
    // It only re-exports.
    uses.remove("entities.rs");

    let mut upward = Vec::new();
    for (user, used) in uses {
        upward.extend(used.into_iter().filter(|(used, _)| rank(used) > rank(&user)));
    }
    assert!(upward.is_empty(), "move the shared item down, or pass it in: {upward:#?}");
}

#[test]
fn the_files_of_entities_form_only_small_circles() {
    assert_small_circles(&Source::of_crate("core").uses_within("entities", usize::MAX));

    // The top-level modules have an order, so no circle passes through two of them.
    let source = Source::of_crate("entities");
    for top in ENTITIES_ORDER.split_whitespace() {
        assert_small_circles(&source.uses_within(top, usize::MAX));
    }
}

#[test]
fn the_node_of_the_kernel_names_no_entity_module() {
    let source = Source::of_crate("actors");
    let in_node = source.mentions.iter().filter(|it| it.module[0] == "node");
    let names_entities = |it: &&Mention| it.path.len() > 1 && it.path.iter().any(|name| name == "entities");
    let files: Vec<_> = in_node.filter(names_entities).map(|it| &it.file).collect();
    assert!(files.is_empty(), "use the trait `Extension` instead: {files:?}");
}

#[test]
fn each_way_to_name_a_higher_module_is_found() {
    let upward_from = |low: &str| {
        let code = format!(
            "pub use self::high::{{Item, Item as Renamed}};
             mod lowest {{ pub use crate::high::Item; }}
             mod low {{ {low} }}
             mod high {{ pub use crate::low::Own; pub struct Item; #[macro_export] macro_rules! shout {{ () => {{}} }} }}"
        );
        let mut source = Source::default();
        source.scan(&tokens(&code), &[], Path::new("lib.rs"));
        source.upward_uses("lowest low high")
    };

    for low in [
        "use crate::high::Item;",
        "use crate::{lowest::{self, A}, Renamed};",
        "mod inner { pub use super::super::Item; }",
        "use crate::lowest; fn f(_: lowest::Item) {}",
        "use crate::high::Own as Again;",
        "pub(crate) use crate::Item;",
        "fn f() { g('\"', \"//\"); crate::shout!(); }",
        "#[serde(with = \"crate::high\")] struct S;",
        "#[cfg(test)] mod tests {} use crate::Item;",
        "use crate::*;",
    ] {
        assert_eq!(upward_from(low).len(), 1, "{low}");
    }
    for low in ["pub use crate::Item;", "/* crate::Item */", "#[cfg(test)] mod tests { use crate::Item; }"] {
        assert!(upward_from(low).is_empty(), "{low}");
    }
}

#[test]
fn each_way_to_close_a_circle_is_found() {
    let circle_with = |low: &str| {
        let code = format!(
            "pub use self::node::Item;
             mod node {{
                 pub use self::high::Item;
                 pub use crate::other::Foreign;
                 pub struct Own(low::Low);
                 mod low {{ {low} }}
                 mod middle {{ use super::low::Low; }}
                 mod high {{ use super::middle::Middle; pub struct Item; }}
             }}
             mod other {{}}"
        );
        let mut source = Source::default();
        source.scan(&tokens(&code), &[], Path::new("lib.rs"));
        circles(&source.uses_within("node", 1)).first().map_or(0, Vec::len)
    };

    assert_eq!(circle_with("use super::middle::Middle;"), 2);
    assert_eq!(circle_with("use super::Own;"), 2);
    assert_eq!(circle_with("use super::Item;"), 3);
    assert_eq!(circle_with("mod inner { fn f(_: crate::Item) {} }"), 3);
    assert_eq!(circle_with("use super::Foreign; fn f(_: super::low::Low) {}"), 0);
}

fn is_feature(module: &str) -> bool {
    FEATURES.split_whitespace().any(|name| name == module)
}

fn assert_layers(folder: &str, order: &str) {
    let upward = Source::of_crate(folder).upward_uses(order);
    assert!(upward.is_empty(), "move the shared item down, or let a higher module pass it in: {upward:#?}");
}

fn assert_no_circle(folder: &str, top: &str) {
    let uses = Source::of_crate(folder).uses_within(top, 1);
    let circles = circles(&uses);
    assert!(
        circles.is_empty(),
        "{} modules lie on a circle; move a shared item down, or pass it in. The shortest circle: {:#?}",
        circles.len(),
        circles[0]
    );
}

fn assert_small_circles(uses: &Uses) {
    for file in uses.keys() {
        let mut circle = reached_from(uses, file);
        circle.retain(|other| reached_from(uses, other).contains(file.as_str()));
        assert!(circle.len() <= CIRCLE_MAX, "these files all need each other: {circle:?}");
    }
}

/// For each module: the modules that it uses, each with the import that shows it.
type Uses = BTreeMap<String, BTreeMap<String, String>>;

/// For each module that lies on a circle: the imports of its shortest one. The shortest of all comes first.
fn circles(uses: &Uses) -> Vec<Vec<&str>> {
    let mut circles: Vec<_> = uses.keys().filter_map(|module| shortest_circle(uses, module)).collect();
    circles.sort_by_key(Vec::len);
    circles
}

/// The modules that `start` uses, directly or through others.
fn reached_from<'a>(uses: &'a Uses, start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut open = vec![start];
    while let Some(module) = open.pop() {
        for used in uses.get(module).into_iter().flat_map(BTreeMap::keys) {
            if reached.insert(used.as_str()) {
                open.push(used);
            }
        }
    }
    reached
}

fn shortest_circle<'a>(uses: &'a Uses, start: &'a str) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::new();
    let mut ways = VecDeque::from([(start, Vec::new())]);
    while let Some((module, way)) = ways.pop_front() {
        for (used, import) in uses.get(module).into_iter().flatten() {
            let longer = [way.as_slice(), &[import.as_str()]].concat();
            if used == start {
                return Some(longer);
            }
            if seen.insert(used) {
                ways.push_back((used, longer));
            }
        }
    }
    None
}

/// A path such as `a::b::C`.
type Names = Vec<String>;

/// The modules of a crate, and the paths in them.
#[derive(Default)]
struct Source {
    folder: PathBuf,
    modules: BTreeSet<Names>,
    /// For each imported name, with its module in front: the path in its `use`.
    imports: BTreeMap<Names, Names>,
    mentions: Vec<Mention>,
}

struct Mention {
    file: PathBuf,
    module: Names,
    path: Names,
}

impl Source {
    fn of_crate(folder: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder);
        let mut source = Self { folder, ..Self::default() };
        source.read(&[], Path::new("lib.rs"));
        source
    }

    fn read(&mut self, module: &[String], file: &Path) {
        let code = fs::read_to_string(self.folder.join(file)).unwrap();
        self.scan(&tokens(&code), module, file);
    }

    fn scan(&mut self, mut rest: &[&str], module: &[String], file: &Path) {
        let mut is_test = false;
        loop {
            match rest {
                [] => return,
                ["#", "[", "cfg", "(", "test", ")", "]", after @ ..] => {
                    is_test = true;
                    rest = after;
                }
                ["mod", name, body @ ..] => {
                    let (body, after) = body.split_at(body_len(body));
                    if !is_test {
                        self.add_module(&with(module, name), body, file);
                    }
                    is_test = false;
                    rest = after;
                }
                ["macro_export", "]", "macro_rules", "!", name, after @ ..] => {
                    self.imports.insert(with(&[], name), with(module, name));
                    rest = after;
                }
                ["pub", "use", after @ ..]
                    if module.len() == 1 || module.starts_with(&["entities".to_owned()]) =>
                {
                    rest = after;
                    for (path, name) in take_paths(&mut rest, Vec::new()) {
                        self.add_import(module, &name, &path);
                        if name == "*" || names_migrations(&path) {
                            self.add_mention(module, path, file);
                        }
                    }
                }
                ["use", after @ ..] => {
                    rest = after;
                    for (path, name) in take_paths(&mut rest, Vec::new()) {
                        self.add_import(module, &name, &path);
                        self.add_mention(module, path, file);
                    }
                }
                [word, "::", ..] if is_word(word) => {
                    for (path, _) in take_paths(&mut rest, Vec::new()) {
                        self.add_mention(module, path, file);
                    }
                }
                [token, after @ ..] => {
                    is_test &= ![";", "{", "}"].contains(token);
                    rest = after;
                }
            }
        }
    }

    fn add_module(&mut self, module: &[String], body: &[&str], parent_file: &Path) {
        self.modules.insert(module.to_vec());
        if body != [";"] {
            return self.scan(body, module, parent_file);
        }

        let folder: PathBuf = module.iter().collect();
        let beside = folder.with_extension("rs");
        let file = if self.folder.join(&beside).exists() { beside } else { folder.join("mod.rs") };
        self.read(module, &file);
    }

    fn add_import(&mut self, module: &[String], name: &str, path: &[String]) {
        // `use a_macro;` would lead to itself.
        if name != "*" && path[0] != name {
            self.imports.insert(with(module, name), path.to_vec());
        }
    }

    fn add_mention(&mut self, module: &[String], path: Names, file: &Path) {
        if !module.is_empty() {
            self.mentions.push(Mention { file: file.to_owned(), module: module.to_vec(), path });
        }
    }

    fn upward_uses(&self, order: &str) -> BTreeSet<String> {
        let order: Vec<&str> = order.split_whitespace().collect();
        let rank = |module: &str| order.iter().position(|name| *name == module);
        let mut top_level: BTreeSet<&str> = self.modules.iter().map(|module| module[0].as_str()).collect();
        top_level.remove("migrations");
        assert_eq!(top_level, order.iter().copied().collect(), "give each module a place in the order");

        let mut upward = BTreeSet::new();
        for Mention { file, module, path } in &self.mentions {
            let named = self.resolve(module, path, &BTreeMap::new());
            let defined = self.resolve(module, path, &self.imports);
            for used in named.iter().chain(&defined).filter_map(|item| item.first()) {
                if rank(used) > rank(&module[0]) && !names_migrations(module) {
                    upward.insert(format!("{} uses {used}", file.display()));
                }
            }

            // The highest module can't import a higher one.
            let is_highest = order.last() == Some(&module[0].as_str());
            if !is_highest && defined.is_some_and(|item| item.last().is_some_and(|name| name == "*")) {
                upward.insert(format!("{} hides its imports behind `*`", file.display()));
            }
        }
        upward
    }

    fn importers_of_migrations(&self) -> BTreeSet<PathBuf> {
        let imports =
            self.mentions.iter().filter(|it| names_migrations(&it.path) && !names_migrations(&it.module));
        imports.map(|it| it.file.clone()).collect()
    }

    /// The uses among the modules under `top`. A module more than `depth` levels below it counts as its ancestor.
    fn uses_within(&self, top: &str, depth: usize) -> Uses {
        let mut uses = Uses::new();
        for Mention { file, module, path } in &self.mentions {
            if module[0] != top {
                continue;
            }
            let user = self.module_of(module, depth);

            // An item that the file of `top` only re-exports doesn't count for that file.
            let named =
                self.resolve(module, path, &BTreeMap::new()).filter(|item| self.is_in_submodule(item));
            let defined = self.resolve(module, path, &self.imports);
            for item in named.iter().chain(&defined).filter(|item| item.len() > 1 && item[0] == top) {
                let used = self.module_of(item, depth);
                if used != user {
                    let import = format!("{} uses {}", file.display(), item.join("::"));
                    uses.entry(user.clone()).or_default().insert(used, import);
                }
            }
        }
        uses
    }

    /// The name of the module that has `item`, at most `depth` levels below its top-level module or its feature under `node`.
    fn module_of(&self, item: &[String], depth: usize) -> String {
        let is_in_feature = item[0] == "node" && item.get(1).is_some_and(|name| is_feature(name));
        let depth = if is_in_feature { depth + 1 } else { depth };
        let levels = (1..item.len()).take_while(|last| self.modules.contains(&item[..=*last])).take(depth);
        match levels.last() {
            Some(last) => item[1..=last].join("/"),
            None => format!("{}.rs", item[0]),
        }
    }

    /// Whether `item` is, or lies in, a module below a top-level one.
    fn is_in_submodule(&self, item: &[String]) -> bool {
        item.get(..2).is_some_and(|module| self.modules.contains(module))
    }

    /// The full path of the item or module that `path` means in `module`. `None` for local names and other crates.
    fn resolve(&self, module: &[String], path: &[String], imports: &BTreeMap<Names, Names>) -> Option<Names> {
        let mut reached = module.to_vec();
        for (index, name) in path.iter().enumerate() {
            let next = with(&reached, name);
            reached = match name.as_str() {
                "crate" => Vec::new(),
                "super" => reached.split_last()?.1.to_vec(),
                "self" => reached,
                _ if self.modules.contains(&next) => next,
                _ if imports.contains_key(&next) => self.resolve(&reached, &imports[&next], imports)?,
                _ if index == 0 => return None,
                _ => next,
            };
            if !reached.is_empty() && !self.modules.contains(&reached) {
                break;
            }
        }
        Some(reached)
    }
}

fn names_migrations(path: &[String]) -> bool {
    path.iter().any(|name| name == "migrations")
}

fn with(path: &[String], name: &str) -> Names {
    [path, &[name.to_owned()]].concat()
}

/// Takes a path, or a tree such as `a::{b, c::{D as E}}`. Returns each path with the name that a `use` gives it.
fn take_paths(rest: &mut &[&str], mut path: Names) -> Vec<(Names, String)> {
    loop {
        match *rest {
            ["{", after @ ..] => {
                *rest = after;
                let mut paths = Vec::new();
                while rest[0] != "}" {
                    paths.extend(take_paths(rest, path.clone()));
                    *rest = rest.strip_prefix(&[","]).unwrap_or(rest);
                }
                *rest = &rest[1..];
                return paths;
            }
            ["::", after @ ..] => *rest = after,
            [word, "::", after @ ..] if is_word(word) => {
                path.push((*word).to_owned());
                *rest = after;
            }
            [word, "as", name, after @ ..] if is_word(word) && is_word(name) => {
                *rest = after;
                return vec![(with(&path, word), (*name).to_owned())];
            }
            [word, after @ ..] if *word != "self" && (is_word(word) || *word == "*") => {
                *rest = after;
                return vec![(with(&path, word), (*word).to_owned())];
            }
            // The `self` of a list, or the `<` of generic arguments.
            _ => {
                *rest = &rest[1..];
                return path.last().map(|name| (path.clone(), name.clone())).into_iter().collect();
            }
        }
    }
}

/// The number of tokens in a module's `;` or `{ … }`.
fn body_len(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let last = tokens.iter().position(|token| {
        depth += i32::from(*token == "{") - i32::from(*token == "}");
        depth == 0
    });
    last.unwrap() + 1
}

/// The words and signs of some code, without comments and literals.
fn tokens(code: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = if let Some(len) = comment_or_literal_len(rest) {
            // serde's attributes have paths in strings.
            if rest.starts_with("\"crate::") || rest.starts_with("\"super::") {
                found.extend(tokens(&rest[1..len - 1]));
            }
            len
        } else {
            let word_len = rest.len() - rest.trim_start_matches(is_in_word).len();
            let len = if rest.starts_with("::") { 2 } else { word_len.max(first.len_utf8()) };
            found.push(&rest[..len]);
            len
        };
        rest = rest[len..].trim_start();
    }
    found
}

fn comment_or_literal_len(code: &str) -> Option<usize> {
    let until =
        |start: usize, end: &str| code[start..].find(end).map_or(code.len(), |at| start + at + end.len());

    if let Some(raw) = code.strip_prefix("br").or(code.strip_prefix('r')) {
        let text = raw.trim_start_matches('#');
        let hashes = &raw[..raw.len() - text.len()];
        let text = text.strip_prefix('"')?;
        return Some(until(code.len() - text.len(), &format!("\"{hashes}")));
    }
    match code.as_bytes() {
        [b'/', b'/', ..] => Some(until(2, "\n")),
        [b'/', b'*', ..] => Some(until(2, "*/")),
        [b'\'', b'\\', ..] => Some(until(3, "'")),
        // A lifetime has no second quote.
        [b'\'', ..] if code.chars().nth(2) == Some('\'') => Some(until(1, "'")),
        bytes @ [b'"', ..] => {
            let mut at = 1;
            while bytes[at] != b'"' {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            Some(at + 1)
        }
        _ => None,
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_in_word)
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
