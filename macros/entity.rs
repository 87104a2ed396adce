//! `#[tumen::entity]`: sorts the items of an `impl` block, and implements the traits of an entity for them.
//!
//! ```text
//!  constant of Entity, hook ─▶ impl Entity
//!  method with #[returned] ──▶ Entity::on_returned
//!  type Event ───────────────▶ impl EntityEvents
//!  method with a receiver ───▶ struct of its parameters, handler, registration, typed calls
//!  anything else ────────────▶ stays as it is
//! ```
//!
//! The generated types are inside `const _`, so they add no name to the user's module.

mod calls;
mod events;
mod former_name;
mod function;
mod hook;
mod method;
mod question_marks;
mod returned;

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, Ident, ImplItem, ImplItemConst, ItemImpl, LitStr, Result, Type, Visibility};

use self::events::Events;
use self::method::Method;
use self::returned::Returns;
use crate::tokens::{Mistakes, at};

/// The constants of the entity's traits, except `KIND` and `SUPERVISION`.
const CONSTANTS: [&str; 6] =
    ["STATE_VERSION", "IDLE_AFTER", "HANDLE_WITHIN", "RETRY_MESSAGES_FOR", "CHECKS_READ_BACK", events::KEPT];

/// The entity that the block is for.
struct Target {
    kind: String,
    ty: TokenStream,
    /// Last segment of the type's path.
    name: Ident,
}

/// The items of the block that belong to the entity.
#[derive(Default)]
struct Parts {
    /// Items of `impl Entity`.
    entity_items: Vec<TokenStream>,
    methods: Vec<Method>,
    returns: Returns,
    events: Events,
}

pub(crate) fn expand(kind: TokenStream, input: TokenStream) -> TokenStream {
    let mut mistakes = Mistakes::default();
    let kind = mistakes.check(parse_kind(kind)).unwrap_or_else(|| "invalid".into());
    let expanded = match mistakes.check(parse_block(kind, input.clone())) {
        Some((target, block)) => expand_block(&target, block, &mut mistakes),
        None => input,
    };
    [mistakes.into_tokens(), expanded].into_iter().collect()
}

fn parse_kind(tokens: TokenStream) -> Result<String> {
    let span = if tokens.is_empty() { Span::call_site() } else { tokens.span() };
    let kind: LitStr = syn::parse2(tokens)
        .map_err(|_| Error::new(span, "name the kind of entity, as in #[tumen::entity(\"account\")]"))?;
    check_name(&kind, "a kind")
}

/// Checks a segment of a route, as `tumen_core::Kind` does.
fn check_name(name: &LitStr, what: &str) -> Result<String> {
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

fn parse_block(kind: String, input: TokenStream) -> Result<(Target, ItemImpl)> {
    let misplaced = || {
        Error::new(
            Span::call_site(),
            "#[tumen::entity] belongs on a block of methods, such as `impl Account { .. }`",
        )
    };
    let syn::Item::Impl(block) = syn::parse2(input)? else { return Err(misplaced()) };
    if !block.generics.params.is_empty() {
        return Err(Error::new_spanned(
            block.generics,
            "an entity has one kind, so its block cannot be generic",
        ));
    }
    let name =
        function::last_segment(&block.self_ty).filter(|_| block.trait_.is_none()).ok_or_else(misplaced)?;
    Ok((Target { kind, ty: block.self_ty.to_token_stream(), name: name.ident.clone() }, block))
}

fn expand_block(target: &Target, mut block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    let mut parts = Parts::default();
    for item in std::mem::take(&mut block.items) {
        block.items.extend(parts.add(target, item, mistakes));
    }
    let Parts { entity_items, methods, returns, events } = parts;
    let on_returned = returns.expand();
    let (events, events_route) = events.expand(target, mistakes);
    check_wire_names(&methods, mistakes);
    let Target { kind, ty, .. } = target;
    let span = at(target.ty.span());
    let messages = methods.iter().map(|method| method.message(target));
    let registrations = methods.iter().map(|method| method.registration(target));
    let calls = calls::expand(target, &methods);
    let entity = quote_spanned! {span=>
        impl ::tumen::Entity for #ty {
            const KIND: &'static str = #kind;

            #(#entity_items)*
            #on_returned

            fn register_methods(handlers: ::tumen::EntityHandlers<Self>) -> ::tumen::EntityHandlers<Self> {
                #(#registrations)*
                #events_route
                handlers
            }
        }
    };
    quote! {
        #block

        #[allow(dead_code, non_camel_case_types, private_interfaces, unreachable_pub, clippy::too_many_arguments)]
        const _: () = {
            #entity
            #events
            #(#messages)*
            #calls
        };
    }
}

impl Parts {
    /// Returns the item if it stays in the user's block.
    fn add(&mut self, target: &Target, item: ImplItem, mistakes: &mut Mistakes) -> Option<ImplItem> {
        match item {
            ImplItem::Const(constant) if constant.ident == "KIND" => {
                mistakes.add(Error::new_spanned(
                    constant.ident,
                    "#[tumen::entity] has the kind; remove this constant",
                ));
                None
            }
            ImplItem::Const(constant) if is_of_trait(&constant) => {
                let constant = ImplItemConst { vis: Visibility::Inherited, ..constant };
                match constant.ident == events::KEPT {
                    true => self.events.kept = Some(constant),
                    false => self.entity_items.push(constant.into_token_stream()),
                }
                None
            }
            ImplItem::Const(constant) => {
                mistakes.check(check_spelling(&constant.ident, &CONSTANTS));
                Some(ImplItem::Const(constant))
            }
            ImplItem::Fn(mut function) => {
                let options = function::Options::take(&mut function);
                if hook::is_hook(&function) {
                    let hook = mistakes.check(hook::expand(target, &mut function, &options));
                    match function.sig.ident == hook::ON_RETURNED {
                        true => self.returns.hook = hook,
                        false => self.entity_items.extend(hook),
                    }
                } else if !options.returned.is_empty() {
                    mistakes.check(self.returns.add(target, &mut function, &options));
                } else if function.sig.receiver().is_some() {
                    self.methods.extend(mistakes.check(Method::parse(target, &mut function, &options)));
                } else {
                    mistakes.check(
                        options.check_no_message("only a method with `&self` or `&mut self` is a message"),
                    );
                }
                Some(ImplItem::Fn(function))
            }
            ImplItem::Type(ty) => {
                mistakes.check(self.events.set_type(ty));
                None
            }
            other => Some(other),
        }
    }
}

impl Target {
    /// Name of a generated item. Compile errors may show it.
    fn item(&self, suffix: &str) -> Ident {
        format_ident!("__{}{suffix}", self.name, span = Span::call_site())
    }

    /// Returns a type of the block for use outside of it.
    fn resolve(&self, ty: &Type) -> TokenStream {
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

/// Older programs may have a `SUPERVISION` of their own, so this one constant is also recognised by its type.
fn is_of_trait(constant: &ImplItemConst) -> bool {
    let is_policy = matches!(&constant.ty, Type::Path(ty) if ty.path.segments.last().is_some_and(|it| it.ident == "Supervision"));
    CONSTANTS.iter().any(|name| constant.ident == name) || (constant.ident == "SUPERVISION" && is_policy)
}

/// Refuses a name that differs from a hook or a constant in one place, because the runtime would silently not use it.
fn check_spelling(name: &Ident, known: &[&str]) -> Result<()> {
    let text = name.to_string();
    let is_near = |known: &&&str| {
        let start = text.bytes().zip(known.bytes()).take_while(|(one, other)| one == other).count();
        let ends = text.bytes().skip(start).rev().zip(known.bytes().skip(start).rev());
        let end = ends.take_while(|(one, other)| one == other).count();
        text.len().max(known.len()) - start - end <= 2
    };
    match known.iter().find(is_near) {
        Some(known) => {
            Err(Error::new_spanned(name, format!("did you mean `{known}`? If not, choose another name")))
        }
        None => Ok(()),
    }
}
