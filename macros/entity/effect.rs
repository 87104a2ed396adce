//! `#[effect(then = charged)]`: functions that act outside the cluster, and the methods that get their results.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, Ident, ImplItem, ImplItemFn, Meta, Pat, PatType, ReceiverKind, Result, Signature,
    parse_quote,
};

use crate::block::function::{self, Options};
use crate::block::method::{Method, Parameter};
use crate::block::{Target, question_marks};
use crate::tokens::{Mistakes, at, at_most_one, take};

/// The options besides `then`. They are fields of `EffectPolicy`.
const LIMITS: [&str; 8] = [
    "within",
    "attempts",
    "retry_for",
    "first_pause",
    "longest_pause",
    "concurrency",
    "ordered",
    "finishes_in_place",
];

/// The effects of a block.
#[derive(Default)]
pub(super) struct Effects {
    /// Statements that add them to `handlers`.
    pub(super) registrations: TokenStream,
    /// Their types and implementations.
    pub(super) declarations: TokenStream,
    /// Their names, and those of the methods for their results.
    functions: Vec<Ident>,
}

struct Effect {
    method: Method,
    then: Option<Ident>,
    /// Statements that change `policy`.
    limits: TokenStream,
}

impl Effects {
    /// Finds the effects before the other items are read, because a method for a result may precede its effect.
    pub(super) fn find(target: &Target, items: &mut [ImplItem], mistakes: &mut Mistakes) -> Self {
        let mut found = Self::default();
        let mut effects = Vec::new();
        for function in functions(items) {
            let attributes = take(&mut function.attrs, "effect");
            if let Some(attribute) = attributes.first() {
                mistakes.check(at_most_one(&attributes));
                found.functions.push(function.sig.ident.clone());
                effects.extend(mistakes.check(found.parse(target, function, attribute)));
            }
        }

        for effect in effects {
            let cfg = &effect.method.cfg;
            let parameters = effect.method.parameters_type();
            found.declarations.extend(effect.method.checks(target));
            found.declarations.extend(effect.declaration(target));
            found.registrations.extend(quote!(#(#cfg)* let handlers = handlers.effect::<#parameters>();));

            let Some(then) = &effect.then else { continue };
            let handler = prepare_then(items, then).and_then(|signature| effect.handler(target, &signature));
            if let Some(handler) = mistakes.check(handler) {
                found.declarations.extend(handler);
                found.registrations.extend(quote! {
                    #(#cfg)* let handlers = handlers.handles::<::tumen::__private::Finished<#parameters>>();
                });
            }
        }

        found
    }

    fn parse(&mut self, target: &Target, function: &mut ImplItemFn, attribute: &Attribute) -> Result<Effect> {
        let options = Options::take(function);
        let mut effect =
            Effect { method: Method::parse_any(target, function, &options)?, then: None, limits: quote!() };
        let parsed = effect.parse_options(attribute);
        self.functions.extend(effect.then.clone());
        parsed.and_then(|()| check_effect(&function.sig, &options)).map(|()| effect)
    }

    /// True if this function is an effect or gets a result, and so is no message.
    pub(super) fn has(&self, function: &ImplItemFn) -> bool {
        self.functions.contains(&function.sig.ident)
    }
}

impl Effect {
    fn parse_options(&mut self, attribute: &Attribute) -> Result<()> {
        if matches!(attribute.meta, Meta::Path(_)) {
            return Ok(());
        }
        let mut seen = Vec::new();
        attribute.parse_nested_meta(|option| {
            let name = option.path.require_ident()?.clone();
            if seen.contains(&name) {
                return Err(option.error("this option may occur only once"));
            } else if name == "then" {
                self.then = Some(option.value()?.parse()?);
            } else if (name == "ordered" || name == "finishes_in_place") && !option.input.peek(syn::Token![=])
            {
                self.limits.extend(quote!(policy.#name = true;));
            } else if LIMITS.iter().any(|limit| name == limit) {
                let value: Expr = option.value()?.parse()?;
                self.limits.extend(quote!(policy.#name = #value;));
            } else {
                return Err(option.error(format!("the options of an effect are then, {}", LIMITS.join(", "))));
            }
            seen.push(name);
            Ok(())
        })
    }

    /// Returns the struct of its parameters, which runs it, and its methods for `cx.effect()` and `cx.cancel_effects()`.
    fn declaration(&self, target: &Target) -> TokenStream {
        let Method { name, wire_name, visibility, cfg, doc, parameters, signature, .. } = &self.method;
        let ty = &target.ty;
        let via = target.item("Methods");
        let sent = self.method.parameters_type();
        let declaration = self.method.declaration();
        let returns = function::returns(target, signature);
        let result_name = format!("{wire_name}.result");
        let is_awaited = self.then.is_some();
        let limit = self.method.limit_value(target);
        let limits = crate::tokens::replace_self(self.limits.clone(), ty);
        let mut members = parameters.iter().map(|Parameter { member, .. }| quote!(self.#member));
        let arguments = function::parameters(signature).filter_map(|parameter| {
            if is_emitting_context(parameter) {
                return Some(quote_spanned!(at(parameter.ty.span())=> &cx.__of::<#ty>()));
            }
            function::context_argument(parameter).or_else(|| members.next())
        });
        let emits = function::parameters(signature).any(is_emitting_context);
        let inputs = parameters.iter().map(|Parameter { name, ty, .. }| quote!(#name: #ty));
        let fields = parameters.iter().map(|Parameter { member, name, .. }| quote!(#member: #name));
        quote_spanned! {at(name.span())=>
            #declaration

            #(#cfg)*
            #[allow(unused_mut, unused_variables, clippy::let_and_return)]
            impl ::tumen::__private::Effect for #sent {
                type Value = #returns::Reply;
                type Error = #returns::Error;
                const NAME: &'static str = #wire_name;
                const RESULT_NAME: &'static str = #result_name;
                const IS_AWAITED: bool = #is_awaited;
                const EMITS: bool = #emits;

                fn policy() -> ::tumen::__private::EffectPolicy {
                    let mut policy = ::tumen::__private::EffectPolicy::DEFAULT;
                    policy.limit = #limit;
                    #limits
                    policy
                }

                async fn run(self, cx: &::tumen::EffectContext) -> ::core::result::Result<Self::Value, Self::Error> {
                    #returns::into_result(<#ty>::#name(#(#arguments),*).await)
                }
            }

            #(#cfg)*
            impl #via<::tumen::__private::Effects<'_, #ty>> {
                #(#doc)*
                #[allow(missing_docs, clippy::redundant_field_names, clippy::wrong_self_convention)]
                #visibility fn #name(self, #(#inputs),*) -> ::tumen::Result<()> {
                    self.0.start(#sent { #(#fields),* })
                }
            }

            #(#cfg)*
            impl #via<::tumen::__private::CancelEffects<'_, #ty>> {
                /// Cancels the entity's unfinished effects of this kind.
                #[allow(dead_code, clippy::wrong_self_convention)]
                #visibility fn #name(self) -> ::tumen::Result<::tumen::entity::CancelledEffects> {
                    self.0.cancel::<#sent>()
                }
            }
        }
    }

    /// Returns the handler that passes its result to the method `then`.
    fn handler(&self, target: &Target, then: &Signature) -> Result<TokenStream> {
        let usage = format!(
            "`{}` takes the result of `{}` in one parameter; the others are the context, an `EffectId`, or named as the effect's",
            then.ident, self.method.name
        );

        let mut result = Some(quote!(result));
        let arguments = function::parameters(then).map(|parameter| {
            let span = at(parameter.ty.span());
            let argument = self.argument(parameter);
            let argument =
                argument.or_else(|| result.take().map(|field| quote_spanned!(span=> finished.#field)));
            argument.ok_or_else(|| Error::new_spanned(parameter, &usage))
        });
        let call = function::fallible_call(target, then, &arguments.collect::<Result<Vec<_>>>()?);
        if result.is_some() {
            return Err(Error::new_spanned(&then.ident, usage));
        }

        let ty = &target.ty;
        let cfg = &self.method.cfg;
        let parameters = self.method.parameters_type();
        let message = quote!(::tumen::__private::Finished<#parameters>);
        Ok(quote_spanned! {at(then.ident.span())=>
            #(#cfg)*
            impl ::tumen::entity::EntityHandler<#message> for #ty {
                async fn handle(&mut self, message: #message, cx: &mut ::tumen::EntityContext<Self>) -> ::tumen::Result<()> {
                    let finished = message.open(cx)?;
                    #call
                }
            }
        })
    }

    /// Returns the argument for a parameter of the method `then`, unless that is the result.
    fn argument(&self, parameter: &PatType) -> Option<TokenStream> {
        let span = at(parameter.ty.span());
        let plain = |name: &Ident| name.unraw().to_string().trim_start_matches('_').to_owned();
        let is_meant = |own: &&Parameter| matches!(&*parameter.pat, Pat::Ident(it) if plain(&it.ident) == plain(&own.name));
        function::context_argument(parameter).or_else(|| match self.method.parameters.iter().find(is_meant) {
            Some(Parameter { member, .. }) => Some(quote_spanned!(span=> finished.parameters.#member)),
            None => function::has_type(parameter, "EffectId").then(|| quote_spanned!(span=> finished.id)),
        })
    }
}

fn is_emitting_context(parameter: &PatType) -> bool {
    function::is_context(parameter) && function::has_type(parameter, "EffectContextOf")
}

fn check_effect(signature: &Signature, options: &Options) -> Result<()> {
    if let Some(attribute) = [
        &options.http,
        &options.idempotent,
        &options.deadline,
        &options.ends_with_caller,
        &options.returned,
        &options.waits,
    ]
    .into_iter()
    .flatten()
    .next()
    {
        return Err(Error::new_spanned(attribute, "only its entity starts an effect; remove this attribute"));
    }
    let has_entity = function::parameters(signature).any(|it| function::has_type(it, "EntityContext"));
    let why = if has_entity || signature.receiver().is_some() {
        "an effect runs beside its entity, without `self` and `EntityContext`; take `cx: &EffectContext` and parameters"
    } else if signature.asyncness.is_none() {
        "an effect is an `async fn`; give blocking code to `tokio::task::spawn_blocking`"
    } else if !signature.generics.params.is_empty() {
        "an effect cannot be generic"
    } else {
        return Ok(());
    };
    Err(Error::new_spanned(&signature.ident, why))
}

/// Finds the method for a result, and returns its signature. Several effects may share it.
fn prepare_then(items: &mut [ImplItem], name: &Ident) -> Result<Signature> {
    let missing = || {
        Error::new_spanned(name, format!("this block has no method `{name}` with `&mut self` for the result"))
    };
    let method = functions(items).find(|function| function.sig.ident == *name).ok_or_else(missing)?;
    let options = Options::take(method);
    options.check_no_message("the method for the result of an effect is no message")?;
    if let Some(returned) = options.returned.first() {
        return Err(Error::new_spanned(
            returned,
            "this method gets the result of an effect; use another one",
        ));
    }
    let Some(ReceiverKind::Reference(_, _, Some(_))) = method.sig.receiver().map(|receiver| &receiver.kind)
    else {
        return Err(missing());
    };
    question_marks::widen(method);
    method.attrs.push(parse_quote!(#[allow(clippy::needless_pass_by_value, clippy::unit_arg)]));
    Ok(method.sig.clone())
}

fn functions(items: &mut [ImplItem]) -> impl Iterator<Item = &mut ImplItemFn> {
    items.iter_mut().filter_map(|item| match item {
        ImplItem::Fn(function) => Some(function),
        _ => None,
    })
}
