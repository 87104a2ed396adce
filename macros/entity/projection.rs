//! `#[projection(version = 1)]`: functions that pass an entity's changes to a read model.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Error, Expr, ImplItemFn, Meta, Result, Signature};

use crate::block::Target;
use crate::block::function::{self, Options};
use crate::block::method::Method;
use crate::tokens::{at, at_most_one, replace_self, take};

const ATTRIBUTE: &str = "projection";
/// The options that are fields of `ProjectionInfo`.
const OWN: [&str; 5] = ["version", "batch", "max_unread", "from_state", "enabled"];
/// Those that are fields of `EffectPolicy`.
const OF_EFFECTS: [&str; 4] = ["within", "first_pause", "longest_pause", "concurrency"];

/// The projections of a block.
#[derive(Default)]
pub(super) struct Projections {
    /// Statements that add them to `handlers`.
    pub(super) registrations: TokenStream,
    /// Their types and implementations.
    pub(super) declarations: TokenStream,
}

pub(super) fn is_projection(function: &ImplItemFn) -> bool {
    function.attrs.iter().any(|attribute| attribute.path().is_ident(ATTRIBUTE))
}

impl Projections {
    pub(super) fn add(&mut self, target: &Target, function: &mut ImplItemFn) -> Result<()> {
        let attributes = take(&mut function.attrs, ATTRIBUTE);
        let options = Options::take(function);
        let method = Method::parse_any(target, function, &options)?;
        let Some(attribute) = at_most_one(&attributes)? else { return Ok(()) };
        check(&method, &options)?;
        let settings = replace_self(parse_options(attribute)?, &target.ty);

        let Method { name, wire_name, cfg, signature, .. } = &method;
        let ty = &target.ty;
        let marker = method.parameters_type();
        let effect_name = format!("tumen.projection:{wire_name}");
        let limit = method.limit_value(target);
        let returns = function::returns(target, signature);
        let arguments = function::parameters(signature).map(|parameter| {
            function::context_argument(parameter)
                .unwrap_or_else(|| quote_spanned!(at(parameter.ty.span())=> changes))
        });

        self.registrations.extend(quote!(#(#cfg)* let handlers = handlers.projection::<#marker>();));
        self.declarations.extend(quote_spanned! {at(name.span())=>
            #(#cfg)*
            struct #marker;

            #(#cfg)*
            #[allow(unused_mut, unused_variables)]
            impl ::tumen::__private::Projection for #marker {
                type Entity = #ty;

                fn options() -> (::tumen::__private::ProjectionInfo, ::tumen::__private::EffectPolicy) {
                    let mut info = ::tumen::__private::ProjectionInfo::new(#effect_name);
                    let mut policy = ::tumen::__private::EffectPolicy::DEFAULT;
                    policy.limit = #limit;
                    #settings
                    (info, policy)
                }

                async fn run(
                    cx: &::tumen::EffectContext,
                    changes: ::std::vec::Vec<::tumen::entity::Projected<#ty>>,
                ) -> ::tumen::Result<()> {
                    #returns::into_result(<#ty>::#name(#(#arguments),*).await)
                        .map_err(::tumen::__private::MethodError::into_error)
                }
            }
        });
        Ok(())
    }
}

/// Returns statements that change `info` and `policy`.
fn parse_options(attribute: &Attribute) -> Result<TokenStream> {
    let mut settings = TokenStream::new();
    if matches!(attribute.meta, Meta::Path(_)) {
        return Ok(settings);
    }

    let mut seen = Vec::new();
    attribute.parse_nested_meta(|option| {
        let name = option.path.require_ident()?.clone();
        let is_own = OWN.iter().any(|own| name == own);
        if seen.contains(&name) {
            return Err(option.error("this option may occur only once"));
        } else if name == "from_state" && !option.input.peek(syn::Token![=]) {
            settings.extend(quote!(info.#name = true;));
        } else if is_own || OF_EFFECTS.iter().any(|other| name == other) {
            let value: Expr = option.value()?.parse()?;
            settings.extend(if is_own {
                quote!(info.#name = #value;)
            } else {
                quote!(policy.#name = #value;)
            });
        } else {
            let known = [&OWN[..], &OF_EFFECTS].concat().join(", ");
            return Err(option.error(format!("the options of a projection are {known}")));
        }
        seen.push(name);
        Ok(())
    })?;
    Ok(settings)
}

fn check(method: &Method, options: &Options) -> Result<()> {
    let of_messages =
        [&options.http, &options.deadline, &options.ends_with_caller, &options.returned, &options.waits];
    if let Some(attribute) = of_messages.into_iter().flatten().next() {
        return Err(Error::new_spanned(attribute, "only tumen calls a projection; remove this attribute"));
    }

    let signature: &Signature = &method.signature;
    let has_other_context = function::parameters(signature)
        .any(|parameter| function::is_context(parameter) && !function::has_type(parameter, "EffectContext"));
    let is_plain = signature.receiver().is_none() && signature.generics.params.is_empty();
    if is_plain && signature.asyncness.is_some() && !has_other_context && method.parameters.len() == 1 {
        return Ok(());
    }
    Err(Error::new_spanned(
        &signature.ident,
        "a projection is an `async fn name(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()>`",
    ))
}
