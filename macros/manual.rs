//! The manual as modules for rustdoc. Its pages link to each other as files, and rustdoc needs the paths of modules.

use std::path::{Component, Path, PathBuf};
use std::{env, fs, io};

use proc_macro2::TokenStream;
use quote::{format_ident, quote};

/// The folders of `docs` that are for users, each with its summary.
const PARTS: [(&str, &str); 3] = [
    ("guide", "Each page covers one task, with a program and the usual mistakes."),
    ("operations", "Run, watch, recover and upgrade a cluster."),
    ("reference", "Methods, settings, limits and corner cases."),
];
const CONTENTS: &str = "docs/README.md";

/// Returns the module `manual` of the crate `tumen`.
pub(crate) fn expand() -> io::Result<TokenStream> {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let mut modules = pages_in(&root, Path::new("docs"))?;
    for (part, summary) in PARTS {
        let name = format_ident!("{part}");
        let pages = pages_in(&root, &Path::new("docs").join(part))?;
        modules.extend(quote!(#[doc = #summary] pub mod #name { #pages }));
    }

    let contents = documentation(&root, Path::new(CONTENTS))?;
    Ok(quote!(#contents pub mod manual { #modules }))
}

/// Returns an empty module for each page of a folder.
fn pages_in(root: &Path, folder: &Path) -> io::Result<TokenStream> {
    let mut modules = TokenStream::new();
    for entry in fs::read_dir(root.join(folder))? {
        let page = folder.join(entry?.file_name());
        let Some(mut path) = module_of(&page) else { continue };
        let Some(name) = path.pop() else { continue };

        let name = format_ident!("{name}");
        let documentation = documentation(root, &page)?;
        modules.extend(quote!(#documentation pub mod #name {}));
    }
    Ok(modules)
}

/// Doc tests get the file itself, so that a failure names its line.
fn documentation(root: &Path, page: &Path) -> io::Result<TokenStream> {
    let file = format!("../{}", page.display());
    let text = rewrite_links(page, &fs::read_to_string(root.join(page))?);
    Ok(quote! {
        #[cfg_attr(doctest, doc = include_str!(#file))]
        #[cfg_attr(not(doctest), doc = #text)]
    })
}

fn rewrite_links(page: &Path, mut rest: &str) -> String {
    let mut text = String::new();
    while let Some((head, tail)) = rest.split_once("](")
        && let Some((before, label)) = head.rsplit_once('[')
        && let Some((target, after)) = tail.split_once(')')
    {
        // The package has no images.
        text += before.strip_suffix('!').unwrap_or(before);
        text += &link(page, label, target);
        rest = after;
    }
    text + rest
}

/// A link to a file that rustdoc doesn't have becomes its label and its path in the repository.
fn link(page: &Path, label: &str, target: &str) -> String {
    if target.starts_with('#') || target.contains("://") {
        return format!("[{label}]({target})");
    }

    let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
    let file = normalize(&page.with_file_name(file));
    let Some(mut path) = module_of(&file) else { return format!("{label} (`{}`)", file.display()) };
    path.insert(0, "crate::manual".into());
    format!("[{label}]({}{anchor})", path.join("::"))
}

/// Returns the path of a page's module below `manual`, or `None` for any other file.
fn module_of(file: &Path) -> Option<Vec<String>> {
    if file == Path::new(CONTENTS) {
        return Some(Vec::new());
    }

    let page = file.to_str()?.strip_prefix("docs/")?.strip_suffix(".md")?;
    if let Some((folder, _)) = page.split_once('/')
        && PARTS.iter().all(|(part, _)| *part != folder)
    {
        return None;
    }
    Some(page.split('/').map(|name| name.replace('-', "_")).collect())
}

fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}
