//! `#[tumen::entity]`: implements the traits of an entity for the items of an `impl` block.
//!
//! ```text
//!  create, migrate ──────────▶ impl Entity
//!  method with #[returned] ──▶ Entity::on_returned
//!  function with #[effect] ──▶ a method of `cx.effect()`, and a handler for its result
//!  method with #[index] ─────▶ an index, and a method of `node.find()`
//!  #[projection] ────────────▶ an effect that reads the events
//!  type Event ───────────────▶ impl EntityEvents
//!  anything else ────────────▶ as in each block
//! ```

mod calls;
mod effect;
mod events;
mod index;
mod projection;
mod returned;

use proc_macro2::{TokenStream, TokenTree};
use quote::quote_spanned;
use syn::spanned::Spanned;
use syn::{ImplItem, ImplItemConst, ImplItemFn, ItemImpl, Result, Visibility};

use self::effect::Effects;
use self::events::Events;
use self::index::Indexes;
use self::projection::Projections;
use self::returned::Returns;
use crate::block::actor::{Actor, ON_RETURNED};
use crate::block::calls::{found_queries, replica_reads};
use crate::block::function::Options;
use crate::block::{self, Items, Target, TraitItem, hook};
use crate::tokens::{Mistakes, at, copy};

/// The items of the block that belong to the entity.
#[derive(Default)]
struct Parts {
    items: Items,
    returns: Returns,
    events: Events,
    effects: Effects,
    indexes: Indexes,
    projections: Projections,
}

pub(crate) fn expand(attribute: TokenStream, input: TokenStream) -> TokenStream {
    match &attribute.clone().into_iter().collect::<Vec<_>>()[..] {
        [kind, TokenTree::Punct(comma), TokenTree::Ident(word)]
            if comma.as_char() == ',' && word == "keep_decoded" =>
        {
            block::expand(Actor::Entity, kind.clone().into(), input, expand_kept_block)
        }
        _ => block::expand(Actor::Entity, attribute, input, expand_block),
    }
}

fn expand_block(target: &Target, block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    expand_with(target, block, &TokenStream::new(), mistakes)
}

fn expand_kept_block(target: &Target, block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    let option = quote_spanned!(at(target.ty.span())=> .keep_decoded());
    expand_with(target, block, &option, mistakes)
}

/// `options` has the calls of `EntityHandlers` that the attribute specifies.
fn expand_with(
    target: &Target,
    mut block: ItemImpl,
    options: &TokenStream,
    mistakes: &mut Mistakes,
) -> TokenStream {
    let mut parts = Parts { effects: Effects::find(target, &mut block.items, mistakes), ..Parts::default() };
    for item in std::mem::take(&mut block.items) {
        block.items.extend(parts.add(target, item, mistakes));
    }
    let Parts { items, returns, events, effects, indexes, projections } = parts;
    let Projections { registrations: projection_registrations, declarations: projections } = projections;
    let Indexes { registrations: index_registrations, lookups } = indexes;
    let Effects { registrations: effect_registrations, declarations: effects, .. } = effects;
    events.advise(&mut block.items);
    let on_returned = returns.expand();
    let (events, events_route) = events.expand(target, mistakes);
    let Target { kind, ty, .. } = target;
    let of_entity = &items.of_traits;
    let registrations = items.registrations(target);
    let traits = quote_spanned! {at(ty.span())=>
        impl ::tumen::Entity for #ty {
            const KIND: &'static str = #kind;

            #(#of_entity)*
            #on_returned

            fn register_methods(handlers: ::tumen::entity::EntityHandlers<Self>) -> ::tumen::entity::EntityHandlers<Self> {
                #registrations
                #effect_registrations
                #index_registrations
                #projection_registrations
                #events_route
                handlers #options
            }
        }

        #events
        #effects
        #projections
        #lookups
    };
    items.expand(target, &block, &traits, &[calls::expand, replica_reads, found_queries], mistakes)
}

impl Parts {
    /// Returns the item if it stays in the user's block.
    fn add(&mut self, target: &Target, item: ImplItem, mistakes: &mut Mistakes) -> Option<ImplItem> {
        match item {
            ImplItem::Const(constant) if constant.ident == events::KEPT => {
                self.events.kept = Some(ImplItemConst { vis: Visibility::Inherited, ..constant });
                None
            }
            ImplItem::Fn(function) if self.effects.has(&function) => Some(ImplItem::Fn(function)),
            ImplItem::Fn(mut function) if projection::is_projection(&function) => {
                mistakes.check(self.projections.add(target, &mut function));
                Some(ImplItem::Fn(function))
            }
            ImplItem::Fn(mut function) if index::is_index(&function) => {
                mistakes.check(self.indexes.add(target, &mut function));
                Some(ImplItem::Fn(function))
            }
            ImplItem::Fn(mut function) => {
                mistakes.check(self.add_function(target, &mut function));
                Some(ImplItem::Fn(function))
            }
            ImplItem::Type(ty) => {
                mistakes.check(self.events.set_type(ty));
                None
            }
            other => self.items.add(target, other, mistakes),
        }
    }

    fn add_function(&mut self, target: &Target, function: &mut ImplItemFn) -> Result<()> {
        let options = Options::take(function);
        let name = function.sig.ident.clone();
        if let Some(tokens) = constructor(function) {
            self.items.of_traits.push(TraitItem { name, tokens });
            hook::prepare(function, &options)
        } else if name == ON_RETURNED.name {
            self.returns.set_hook(target, function, &options)
        } else if options.returned.is_empty() || target.actor.hooks().iter().any(|hook| name == hook.name) {
            self.items.add_function(target, function, &options)
        } else {
            self.returns.add(target, function, &options)
        }
    }
}

/// Returns the trait's `create` or `migrate`, which calls the user's. With a receiver they are messages.
fn constructor(function: &ImplItemFn) -> Option<TokenStream> {
    let cfg = copy(&function.attrs, "cfg");
    let span = at(function.sig.ident.span());
    match &*function.sig.ident.to_string() {
        _ if function.sig.receiver().is_some() => None,
        "create" => Some(quote_spanned!(span=> #(#cfg)* fn create(key: &str) -> Self { Self::create(key) })),
        "migrate" => Some(quote_spanned! {span=>
            #(#cfg)*
            fn migrate(version: u32, state: ::tumen::worker::StoredState<'_>) -> ::tumen::Result<Self> {
                Self::migrate(version, state).map_err(::tumen::__private::MethodError::into_error)
            }
        }),
        _ => None,
    }
}
