//! The hooks of `Entity`. A hook may be `async` or not, may return nothing, and names only the parameters that it needs.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, ImplItemFn, Result};

use super::function::{self, Options};
use super::{Target, question_marks};
use crate::tokens::{at, copy};

/// The first two have no receiver.
pub(super) const NAMES: [&str; 6] =
    ["create", "migrate", "on_activate", "on_deactivate", "on_reminder", ON_RETURNED];
pub(super) const ON_RETURNED: &str = "on_returned";

/// Returns the trait's method, which calls the user's. For `on_returned`, returns only the statement that calls it.
pub(super) fn expand(target: &Target, hook: &mut ImplItemFn, options: &Options) -> Result<TokenStream> {
    options.check_no_message("a hook is no message")?;
    if let Some(returned) = options.returned.first() {
        return Err(Error::new_spanned(
            returned,
            "a hook cannot have #[returned]; give the method another name",
        ));
    }
    question_marks::widen(hook);
    let signature = &hook.sig;
    let cfg = copy(&hook.attrs, "cfg");
    let name = &signature.ident;
    let span = at(signature.ident.span());
    // The argument besides the context, and its type.
    let (argument, ty, usage) = match &*name.to_string() {
        "create" => {
            return Ok(quote_spanned!(span=> #(#cfg)* fn create(key: &str) -> Self { Self::create(key) }));
        }
        "migrate" => {
            return Ok(quote_spanned! {span=>
                #(#cfg)*
                fn migrate(version: u32, state: ::tumen::StoredState<'_>) -> ::tumen::Result<Self> {
                    Self::migrate(version, state).map_err(::tumen::__private::MethodError::into_error)
                }
            });
        }
        "on_reminder" => (Some(quote!(name)), quote!(: &str,), "`name: &str` and "),
        ON_RETURNED => {
            let parameter = function::parameters(signature).find(|it| !function::is_context(it));
            (parameter.map(function::returned_argument), quote!(), "`returned: &Returned` and ")
        }
        _ => (None, quote!(), ""),
    };
    let mistake = |span| {
        let context = "`cx: &mut EntityContext<Self>`";
        Error::new(span, format!("the hook `{name}` takes `&mut self`, and may take {usage}{context}"))
    };
    signature.receiver().ok_or_else(|| mistake(name.span()))?;
    let mut left = argument.clone();
    let arguments = function::parameters(signature).map(|parameter| match function::is_context(parameter) {
        true => Ok(quote!(cx)),
        false => left.take().ok_or_else(|| mistake(parameter.span())),
    });
    let arguments = arguments.collect::<Result<Vec<_>>>()?;
    let (output, call) = match name == "on_deactivate" {
        true => (quote!(()), function::call(signature, &arguments)),
        false => (quote!(::tumen::Result<()>), function::fallible_call(target, signature, &arguments)),
    };
    if name == ON_RETURNED {
        return Ok(quote_spanned!(span=> #(#cfg)* return #call;));
    }
    Ok(quote_spanned! {span=>
        #(#cfg)*
        #[allow(unused_variables)]
        async fn #name(&mut self, #argument #ty cx: &mut ::tumen::EntityContext<Self>) -> #output {
            #call
        }
    })
}

/// True if the function is a hook. `create` and `migrate` with a receiver are messages.
pub(super) fn is_hook(function: &ImplItemFn) -> bool {
    let names = if function.sig.receiver().is_some() { &NAMES[2..] } else { &NAMES[..] };
    names.iter().any(|name| function.sig.ident == name)
}
