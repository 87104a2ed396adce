//! `#[returned(Account::deposit)]`: methods that take back a rejected message. Together they are the hook `on_returned`.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Error, ImplItemFn, Pat, Path, Result};

use crate::block::actor::ON_RETURNED;
use crate::block::function::{self, Options};
use crate::block::{Target, hook, question_marks};
use crate::tokens::{at, copy, replace_self};

const USAGE: &str = "name the method that was sent, as in #[returned(Account::deposit)]";

#[derive(Default)]
pub(super) struct Returns {
    /// A statement for each message, which returns if `returned` is that one.
    cases: Vec<TokenStream>,
    /// The messages so far, as text.
    taken: Vec<String>,
    /// The call of the user's `on_returned`, which gets the other messages.
    hook: Option<TokenStream>,
}

impl Returns {
    pub(super) fn add(&mut self, target: &Target, method: &mut ImplItemFn, options: &Options) -> Result<()> {
        options.check_no_message("a method with #[returned] is no message")?;
        question_marks::widen(method);
        method.attrs.push(syn::parse_quote!(#[allow(clippy::needless_pass_by_value, clippy::unit_arg)]));

        let signature = &method.sig;
        let cfg = copy(&method.attrs, "cfg");
        if signature.receiver().is_none() {
            return Err(Error::new_spanned(&signature.ident, "a method with #[returned] takes `&mut self`"));
        }

        let arguments = function::parameters(signature).map(|parameter| match &*parameter.pat {
            _ if function::is_context(parameter) => Ok(quote!(cx)),
            _ if function::has_type(parameter, "Returned") => Ok(function::returned_argument(parameter)),
            Pat::Ident(pattern) => {
                let name = &pattern.ident;
                Ok(quote_spanned!(at(name.span())=> parameters.#name))
            }
            other => {
                Err(Error::new_spanned(other, "give it the name of a parameter of the method that was sent"))
            }
        });
        let call = function::fallible_call(target, signature, &arguments.collect::<Result<Vec<_>>>()?);

        for attribute in &options.returned {
            let (entity, name) = split(target, attribute)?;
            let text = quote!(#(#cfg)* #entity::#name).to_string();
            if self.taken.contains(&text) {
                return Err(Error::new_spanned(attribute, "another #[returned] names this method too"));
            }
            self.taken.push(text);

            self.cases.push(quote_spanned! {at(attribute.span())=>
                #(#cfg)*
                if let ::core::option::Option::Some(parameters) =
                    <#entity as ::tumen::entity::EntityMethods>::methods(&returned).#name()
                {
                    return #call;
                }
            });
        }
        Ok(())
    }

    pub(super) fn set_hook(
        &mut self,
        target: &Target,
        method: &mut ImplItemFn,
        options: &Options,
    ) -> Result<()> {
        hook::prepare(method, options)?;
        let parameter = function::parameters(&method.sig).find(|it| !function::is_context(it));
        let call = ON_RETURNED.call(target, method, parameter.map(function::returned_argument))?;
        let cfg = copy(&method.attrs, "cfg");
        self.hook = Some(quote_spanned!(at(method.sig.ident.span())=> #(#cfg)* return #call;));
        Ok(())
    }

    /// Returns the trait's method, unless its default applies.
    pub(super) fn expand(self) -> Option<TokenStream> {
        let Self { cases, hook, .. } = self;
        (hook.is_some() || !cases.is_empty()).then(|| {
            quote! {
                #[allow(unused_variables, unreachable_code)]
                async fn on_returned(
                    &mut self,
                    returned: ::tumen::entity::Returned,
                    cx: &mut ::tumen::EntityContext<Self>,
                ) -> ::tumen::Result<()> {
                    #(#cases)*
                    #hook
                    ::core::result::Result::Err(::tumen::__private::not_taken_back(&returned))
                }
            }
        })
    }
}

/// Returns the type and the method that the attribute names.
fn split(target: &Target, attribute: &Attribute) -> Result<(TokenStream, syn::Ident)> {
    let mistake = || Error::new_spanned(attribute, USAGE);
    let path: Path = attribute.parse_args().map_err(|_| mistake())?;
    let mut segments: Vec<_> = path.segments.into_iter().collect();
    let method = segments.pop().ok_or_else(mistake)?;
    if segments.is_empty() {
        return Err(mistake());
    }
    let entity = Path { leading_colon: path.leading_colon, segments: segments.into_iter().collect() };
    Ok((replace_self(entity.into_token_stream(), &target.ty), method.ident))
}
