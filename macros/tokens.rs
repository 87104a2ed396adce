//! Helpers for attributes, spans and errors that all macros use.

use proc_macro2::{Group, Span, TokenStream, TokenTree};
use syn::{Attribute, Error, Expr, ExprLit, Lit, Meta, Result};

/// The mistakes in a macro's input. The macro expands the rest, so that one mistake causes no further errors.
#[derive(Default)]
pub(crate) struct Mistakes(TokenStream);

impl Mistakes {
    pub(crate) fn add(&mut self, mistake: Error) {
        self.0.extend(mistake.into_compile_error());
    }

    pub(crate) fn check<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|mistake| self.add(mistake)).ok()
    }

    pub(crate) fn into_tokens(self) -> TokenStream {
        self.0
    }
}

/// A span for generated code. Errors point to the user's code, but lints know that a macro wrote it.
pub(crate) fn at(span: Span) -> Span {
    Span::call_site().located_at(span)
}

/// Removes the attributes with this name and returns them.
pub(crate) fn take(attributes: &mut Vec<Attribute>, name: &str) -> Vec<Attribute> {
    attributes.extract_if(.., |attribute| attribute.path().is_ident(name)).collect()
}

/// Copies the attributes with this name.
pub(crate) fn copy(attributes: &[Attribute], name: &str) -> Vec<Attribute> {
    attributes.iter().filter(|attribute| attribute.path().is_ident(name)).cloned().collect()
}

/// Returns the only attribute of a list, if it has one.
pub(crate) fn at_most_one(attributes: &[Attribute]) -> Result<Option<&Attribute>> {
    match attributes {
        [_, second, ..] => Err(Error::new_spanned(second, "this attribute may occur only once")),
        _ => Ok(attributes.first()),
    }
}

/// Returns the text of the doc comments.
pub(crate) fn doc_text(attributes: &[Attribute]) -> String {
    let line = |attribute: &Attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
            _ => None,
        },
        _ => None,
    };
    let lines: Vec<String> = attributes.iter().filter_map(line).collect();
    let lines: Vec<&str> = lines.iter().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n").trim().to_owned()
}

/// Replaces `Self`, for tokens that are used outside of their `impl` block.
pub(crate) fn replace_self(tokens: TokenStream, with: &TokenStream) -> TokenStream {
    let replace = |token| match token {
        TokenTree::Ident(name) if name == "Self" => with.clone(),
        TokenTree::Group(group) => {
            let mut replaced = Group::new(group.delimiter(), replace_self(group.stream(), with));
            replaced.set_span(group.span());
            TokenTree::Group(replaced).into()
        }
        other => other.into(),
    };
    tokens.into_iter().map(replace).collect()
}
