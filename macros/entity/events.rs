//! `type Event = ..;` and `EVENTS_KEPT` in the block, which make up `impl EntityEvents`.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, ImplItem, ImplItemConst, ImplItemType, Meta, Result, Visibility, parse_quote};

use crate::block::{Target, advice};
use crate::tokens::{Mistakes, at, copy, take};

pub(super) const KEPT: &str = "EVENTS_KEPT";

#[derive(Default)]
pub(super) struct Events {
    ty: Option<ImplItemType>,
    has_route: bool,
    pub(super) kept: Option<ImplItemConst>,
}

impl Events {
    pub(super) fn set_type(&mut self, mut ty: ImplItemType) -> Result<()> {
        if ty.ident != "Event" || self.ty.is_some() {
            return Err(Error::new_spanned(ty.ident, "the only type in this block is `type Event = ..;`"));
        }
        let http = take(&mut ty.attrs, "http");
        self.ty = Some(ImplItemType { vis: Visibility::Inherited, ..ty });
        self.has_route = !http.is_empty();
        match http.iter().find(|http| !matches!(http.meta, Meta::Path(_))) {
            Some(named) => {
                Err(Error::new_spanned(named, "the route of events is always `events`; write #[http]"))
            }
            None => Ok(()),
        }
    }

    /// Lets `cx.emit` without `type Event` fail with advice. The entity may still implement the trait by hand.
    pub(super) fn advise(&self, items: &mut [ImplItem]) {
        if self.ty.is_some() {
            return;
        }
        for item in items {
            if let ImplItem::Fn(function) = item
                && function.block.to_token_stream().to_string().contains("emit")
            {
                let import = parse_quote! {
                    #[allow(unused_imports)]
                    use ::tumen::__private::advice::WithoutEvents as _;
                };
                function.block.stmts.insert(0, import);
            }
        }
    }

    /// Returns the implementation, and a statement that registers the events with `handlers`.
    pub(super) fn expand(self, target: &Target, mistakes: &mut Mistakes) -> (TokenStream, TokenStream) {
        let Self { ty, has_route, kept } = self;
        let entity = &target.ty;
        let Some(ty) = ty else {
            if let Some(kept) = kept {
                mistakes
                    .add(Error::new_spanned(kept.ident, "the entity has no events; add `type Event = ..;`"));
            }
            return Default::default();
        };
        let cfg = copy(&ty.attrs, "cfg");
        let check = advice::require(&cfg, &target.resolve(&ty.ty), "Data");
        let register = if has_route { quote!(events_http) } else { quote!(events) };
        (
            quote_spanned!(at(ty.span())=> #check #(#cfg)* impl ::tumen::entity::EntityEvents for #entity { #ty #kept }),
            quote!(#(#cfg)* let handlers = handlers.#register();),
        )
    }
}
