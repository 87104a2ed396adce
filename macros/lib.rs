//! The macros of tumen. The crate `tumen` exports and documents them, and has the traits that their output implements.

mod block;
mod child;
mod entity;
mod fallible;
mod index_enum;
mod manual;
mod tokens;
mod typed_error;
mod worker;

use proc_macro::TokenStream;

#[proc_macro_attribute]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn entity(kind: TokenStream, block: TokenStream) -> TokenStream {
    entity::expand(kind.into(), block.into()).into()
}

#[proc_macro_attribute]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn child(kind: TokenStream, block: TokenStream) -> TokenStream {
    child::expand(kind.into(), block.into()).into()
}

#[proc_macro_attribute]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn worker(kind: TokenStream, block: TokenStream) -> TokenStream {
    worker::expand(kind.into(), block.into()).into()
}

#[proc_macro_attribute]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn typed_error(name: TokenStream, item: TokenStream) -> TokenStream {
    typed_error::expand(name.into(), item.into()).into()
}

#[proc_macro_attribute]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn fallible(arguments: TokenStream, function: TokenStream) -> TokenStream {
    fallible::expand(&arguments.into(), &function.into()).into()
}

#[proc_macro_derive(IndexEnum)]
#[allow(missing_docs, reason = "`tumen` documents it, where the examples compile")]
pub fn index_enum(item: TokenStream) -> TokenStream {
    index_enum::expand(item.into()).into()
}

/// Only for the documentation of the crate `tumen`.
#[doc(hidden)]
#[proc_macro]
pub fn manual(_: TokenStream) -> TokenStream {
    manual::expand().expect("the folder `docs` can be read").into()
}
