//! `#[tumen::fallible]` gives any function the `?` of a method.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{Error, ImplItemFn, Result, ReturnType, Type, parse_quote};

use crate::block::question_marks::widen_block;

pub(crate) fn expand(arguments: &TokenStream, item: &TokenStream) -> TokenStream {
    widen(arguments, item).unwrap_or_else(|mistake| {
        // The item stays, so that its callers cause no further errors.
        let mistake = mistake.into_compile_error();
        quote!(#mistake #item)
    })
}

fn widen(arguments: &TokenStream, item: &TokenStream) -> Result<TokenStream> {
    if !arguments.is_empty() {
        return Err(Error::new_spanned(arguments, "#[tumen::fallible] takes no arguments"));
    }
    let mut function: ImplItemFn = syn::parse2(item.clone())?;
    let ReturnType::Type(_, mut output) = function.sig.output.clone() else {
        return Err(Error::new_spanned(
            &function.sig,
            "a function with #[tumen::fallible] must return a `Result`",
        ));
    };

    WithoutImplTrait.visit_type_mut(&mut output);
    widen_block(&mut function.block, &output);
    Ok(function.into_token_stream())
}

/// A body can't name an `impl Trait`, and the conversion needs only the type of the error.
struct WithoutImplTrait;

impl VisitMut for WithoutImplTrait {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if matches!(ty, Type::ImplTrait(_)) {
            *ty = parse_quote!(());
        }
        visit_mut::visit_type_mut(self, ty);
    }
}
