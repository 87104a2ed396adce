//! What the blocks of entities, children and workers have in common.
//!
//! ```text
//!  constant, hook ───────────▶ item of the actor's trait
//!  method with a receiver ───▶ struct of its parameters, handler, registration, typed calls
//!  anything else ────────────▶ stays as it is
//! ```
//!
//! The generated types are inside `const _`, so they add no name to the user's module.

pub(crate) mod actor;
pub(crate) mod advice;
pub(crate) mod calls;
mod deadlines;
pub(crate) mod former_name;
pub(crate) mod function;
mod handler;
pub(crate) mod hook;
mod limits;
pub(crate) mod method;
mod plain;
pub(crate) mod question_marks;
mod route;
mod stream;
mod waits;

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote};
use syn::spanned::Spanned;
use syn::{Error, Ident, ImplItem, ImplItemConst, ImplItemFn, ItemImpl, LitStr, Result, Type, Visibility};

use self::actor::Actor;
use self::calls::Way;
use self::function::Options;
use self::method::Method;
use crate::tokens::{Mistakes, take};

/// The actor that the block is for.
pub(crate) struct Target {
    pub(crate) actor: Actor,
    pub(crate) kind: String,
    pub(crate) ty: TokenStream,
    /// Last segment of the type's path.
    pub(crate) name: Ident,
    /// True if the block has the constant `ENDS_WITH_CALLER`.
    has_ends_with_caller: bool,
    /// The name in the block's `#[limit]`.
    limit: Option<String>,
}

/// The constants, hooks and messages of a block.
#[derive(Default)]
pub(crate) struct Items {
    pub(crate) of_traits: Vec<TraitItem>,
    pub(crate) methods: Vec<Method>,
}

/// An item for the implementation of one of the actor's traits.
pub(crate) struct TraitItem {
    pub(crate) name: Ident,
    pub(crate) tokens: TokenStream,
}

/// Checks the attribute and its place, and passes the block to `expand_block`.
pub(crate) fn expand(
    actor: Actor,
    kind: TokenStream,
    input: TokenStream,
    expand_block: fn(&Target, ItemImpl, &mut Mistakes) -> TokenStream,
) -> TokenStream {
    let mut mistakes = Mistakes::default();
    let kind = mistakes.check(parse_kind(actor, kind)).unwrap_or_else(|| "invalid".into());
    let expanded = match mistakes.check(parse_block(actor, kind, input.clone())) {
        Some((target, block)) => {
            let mut tokens: TokenStream =
                block.items.iter().filter_map(|item| advice::warn_of_foreign(actor, item)).collect();
            tokens.extend(expand_block(&target, block, &mut mistakes));
            tokens
        }
        None => input,
    };
    [mistakes.into_tokens(), expanded].into_iter().collect()
}

fn parse_kind(actor: Actor, tokens: TokenStream) -> Result<String> {
    let span = if tokens.is_empty() { Span::call_site() } else { tokens.span() };
    let kind: LitStr = syn::parse2(tokens)
        .map_err(|_| Error::new(span, format!("name the kind of {actor}, as in {}", actor.example())))?;
    check_name(&kind, "a kind")
}

/// Checks a segment of a route, as `tumen_core::Kind` does.
pub(crate) fn check_name(name: &LitStr, what: &str) -> Result<String> {
    let text = name.value();
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "._-@:".contains(letter);
    if !(1..=128).contains(&text.len()) || !text.chars().all(is_valid) {
        return Err(Error::new_spanned(
            name,
            format!("the name of {what} has 1 to 128 letters, digits and ._-@:"),
        ));
    }
    Ok(text)
}

fn parse_block(actor: Actor, kind: String, input: TokenStream) -> Result<(Target, ItemImpl)> {
    let misplaced = || {
        Error::new(
            Span::call_site(),
            format!("#[tumen::{actor}] belongs on a block of methods, such as `impl Account {{ .. }}`"),
        )
    };
    let syn::Item::Impl(mut block) = syn::parse2(input)? else { return Err(misplaced()) };
    if !block.generics.params.is_empty() {
        return Err(Error::new_spanned(
            block.generics,
            format!("each {actor} has one kind, so its block cannot be generic"),
        ));
    }
    if block.trait_.is_some() {
        return Err(misplaced());
    }
    let limit = limits::parse(&take(&mut block.attrs, "limit"))?;
    let name = function::last_segment(&block.self_ty).ok_or_else(misplaced)?;
    let has_ends_with_caller = deadlines::has_constant(&block);
    Ok((
        Target {
            actor,
            kind,
            ty: block.self_ty.to_token_stream(),
            name: name.ident.clone(),
            has_ends_with_caller,
            limit,
        },
        block,
    ))
}

impl Items {
    /// Returns the item if it stays in the user's block.
    pub(crate) fn add(
        &mut self,
        target: &Target,
        item: ImplItem,
        mistakes: &mut Mistakes,
    ) -> Option<ImplItem> {
        let actor = target.actor;
        match item {
            ImplItem::Const(constant) if constant.ident == "KIND" => {
                let why = format!("#[tumen::{actor}] has the kind; remove this constant");
                mistakes.add(Error::new_spanned(constant.ident, why));
                None
            }
            ImplItem::Const(constant) if actor.has_constant(&constant) => {
                let constant = ImplItemConst { vis: Visibility::Inherited, ..constant };
                self.of_traits.push(TraitItem { tokens: constant.to_token_stream(), name: constant.ident });
                None
            }
            ImplItem::Const(constant) => {
                mistakes.check(actor.check_own_constant(&constant.ident));
                Some(ImplItem::Const(constant))
            }
            ImplItem::Fn(mut function) => {
                let options = Options::take(&mut function);
                mistakes.check(self.add_function(target, &mut function, &options));
                Some(ImplItem::Fn(function))
            }
            ImplItem::Type(ty) => {
                let why = "the types of the traits follow from the parameters of `start` and `apply`; remove this one";
                mistakes.add(Error::new_spanned(ty.ident, why));
                None
            }
            other => Some(other),
        }
    }

    pub(crate) fn add_function(
        &mut self,
        target: &Target,
        function: &mut ImplItemFn,
        options: &Options,
    ) -> Result<()> {
        let name = function.sig.ident.clone();
        if let Some(hook) = target.actor.hooks().iter().find(|hook| name == hook.name) {
            self.of_traits.push(TraitItem { name, tokens: hook.expand(target, function, options)? });
        } else if let Some(returned) = options.returned.first() {
            return Err(Error::new_spanned(
                returned,
                "messages return only to entities; remove this attribute",
            ));
        } else if function.sig.receiver().is_some() {
            self.methods.push(Method::parse(target, function, options)?);
        } else {
            options.check_no_message("only a method with `&self` or `&mut self` is a message")?;
        }
        Ok(())
    }

    /// Returns the statements that add all messages to `handlers`.
    pub(crate) fn registrations(&self, target: &Target) -> TokenStream {
        self.methods.iter().map(|method| method.registration(target)).collect()
    }

    /// Returns the macro's output. `traits` has the implementations of the actor's traits.
    pub(crate) fn expand(
        &self,
        target: &Target,
        block: &ItemImpl,
        traits: &TokenStream,
        ways: &[Way],
        mistakes: &mut Mistakes,
    ) -> TokenStream {
        check_wire_names(&self.methods, mistakes);
        let is_stored = matches!(target.actor, Actor::Entity | Actor::ReplicatedWorker);
        let state = is_stored.then(|| advice::require(&[], &target.ty, "Storable"));
        let checks = self.methods.iter().map(|method| method.checks(target));
        let messages = self.methods.iter().map(|method| method.message(target));
        let calls = calls::expand(target, &self.methods, ways);
        let within = deadlines::within(target, &self.methods);
        quote! {
            #block

            #[allow(dead_code, non_camel_case_types, private_bounds, private_interfaces, unreachable_pub, clippy::too_many_arguments)]
            const _: () = {
                #state
                #(#checks)*
                #traits
                #(#messages)*
                #calls
                #within
            };
        }
    }
}

impl ToTokens for TraitItem {
    fn to_tokens(&self, tokens: &mut TokenStream) {
        self.tokens.to_tokens(tokens);
    }
}

impl Target {
    /// Name of a generated item. Compile errors may show it.
    pub(crate) fn item(&self, suffix: &str) -> Ident {
        format_ident!("__{}{suffix}", self.name, span = Span::call_site())
    }

    /// Returns a type of the block for use outside of it.
    pub(crate) fn resolve(&self, ty: &Type) -> TokenStream {
        crate::tokens::replace_self(ty.to_token_stream(), &self.ty)
    }
}

fn check_wire_names(methods: &[Method], mistakes: &mut Mistakes) {
    // Methods under `#[cfg]` may exclude each other. The node checks them when it starts.
    let methods: Vec<&Method> = methods.iter().filter(|method| method.cfg.is_empty()).collect();
    for (at, method) in methods.iter().enumerate() {
        let same = |other: &&&Method| other.wire_name == method.wire_name && other.name != method.name;
        if let Some(other) = methods[..at].iter().find(same) {
            let why =
                format!("`{}` has the name {:?} on the wire too; check #[was]", other.name, other.wire_name);
            mistakes.add(Error::new_spanned(&method.name, why));
        }
    }
}
