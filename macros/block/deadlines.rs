//! `#[deadline]` and `#[ends_with_caller]` of a method, `ENDS_WITH_CALLER` of a block, and `within` of a reference.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::{Error, Expr, ImplItem, ItemImpl, Result};

use super::Target;
use super::function::Options;
use super::method::Method;
use crate::tokens::at_most_one;

/// Returns whether the block chooses for all its methods.
pub(super) fn has_constant(block: &ItemImpl) -> bool {
    block.items.iter().any(|item| matches!(item, ImplItem::Const(it) if it.ident == "ENDS_WITH_CALLER"))
}

/// Returns the constants of the trait `Method` that the attributes set.
pub(super) fn constants(target: &Target, options: &Options) -> Result<TokenStream> {
    let mut constants = TokenStream::new();
    if let Some(attribute) = at_most_one(&options.deadline)? {
        let time = match attribute.parse_args() {
            Ok(Expr::Lit(_)) | Err(_) => {
                let why = "a deadline is a `Duration`, as in #[deadline(Duration::from_secs(30))]";
                return Err(Error::new_spanned(attribute, why));
            }
            Ok(time) => time.into_token_stream(),
        };
        constants.extend(quote! {
            const CALL_DEADLINE: ::core::option::Option<::core::time::Duration> = ::core::option::Option::Some(#time);
        });
    }

    if let Some(attribute) = at_most_one(&options.ends_with_caller)? {
        attribute.meta.require_path_only()?;
        constants.extend(quote! { const ENDS_WITH_CALLER: bool = true; });
    } else if target.has_ends_with_caller {
        let ty = &target.ty;
        constants.extend(quote! { const ENDS_WITH_CALLER: bool = <#ty>::ENDS_WITH_CALLER; });
    }
    Ok(constants)
}

/// Returns `within`. As a method of the reference it would hide an actor's own with this name.
pub(super) fn within(target: &Target, methods: &[Method]) -> TokenStream {
    if methods.iter().any(|method| method.name == "within") {
        return TokenStream::new();
    }

    let ty = &target.ty;
    let calls = target.item("Calls");
    let name = format_ident!("{}", target.actor.reference_name());
    let reference = quote!(::tumen::#name<#ty>);
    quote! {
        impl dyn #calls<#reference> {
            /// Returns a reference whose calls use this timeout.
            #[must_use]
            #[inline]
            pub fn within(&self, time: ::core::time::Duration) -> #reference {
                ::tumen::__private::Within::within(#calls::<#reference>::__reference(self), time)
            }
        }
    }
}
