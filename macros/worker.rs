//! `#[tumen::worker]`: implements `Worker` for the items of an `impl` block, and with `replicated` also `Replicated`.

mod read_only;

use proc_macro2::{TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Expr, ExprMethodCall, Ident, ImplItem, ImplItemFn, ItemImpl, Visibility};

use crate::block::actor::Actor;
use crate::block::calls::replica_reads;
use crate::block::function::{self, Options};
use crate::block::question_marks::context_name;
use crate::block::{self, Items, Target, TraitItem, hook};
use crate::tokens::{Mistakes, at, copy};

/// The items of `Worker`. All others belong to `Replicated`.
const OF_WORKER: [&str; 3] = ["SUPERVISION", "on_start", "on_stop"];

pub(crate) fn expand(attribute: TokenStream, input: TokenStream) -> TokenStream {
    match &attribute.clone().into_iter().collect::<Vec<_>>()[..] {
        [kind, TokenTree::Punct(comma), TokenTree::Ident(word)]
            if comma.as_char() == ',' && word == "replicated" =>
        {
            block::expand(Actor::ReplicatedWorker, kind.clone().into(), input, expand_block)
        }
        [kind, TokenTree::Punct(comma), TokenTree::Ident(word)]
            if comma.as_char() == ',' && word == "stream_casts" =>
        {
            block::expand(Actor::Worker, kind.clone().into(), input, expand_streaming_block)
        }
        _ => block::expand(Actor::Worker, attribute, input, expand_block),
    }
}

fn expand_block(target: &Target, block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    expand_with(target, block, &TokenStream::new(), mistakes)
}

fn expand_streaming_block(target: &Target, block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    expand_with(target, block, &quote! { const STREAM_CASTS: bool = true; }, mistakes)
}

/// `options` has the items of `Worker` that the attribute sets.
fn expand_with(
    target: &Target,
    mut block: ItemImpl,
    options: &TokenStream,
    mistakes: &mut Mistakes,
) -> TokenStream {
    let is_replicated = target.actor == Actor::ReplicatedWorker;
    let warnings = is_replicated.then(|| warn_of_kept_replies(&mut block));
    let mut items = Items::default();
    for item in std::mem::take(&mut block.items) {
        match item {
            ImplItem::Fn(function) if is_replicated && is_about_state(&function) => {
                items.of_traits.push(state_function(function, mistakes));
            }
            ImplItem::Fn(function) if function.sig.ident == "start" && function.sig.receiver().is_none() => {
                let why = "a worker has no `start`: it begins as its `Default`, and then runs `on_start(&mut self, cx)`. A \
                           constructor for `Builder::worker_with` belongs in another `impl` block";
                mistakes.add(Error::new_spanned(function.sig.ident, why));
            }
            ImplItem::Fn(mut function) if is_replicated => {
                mistakes.check(read_only::protect(&mut function));
                block.items.extend(items.add(target, ImplItem::Fn(function), mistakes));
            }
            other => block.items.extend(items.add(target, other, mistakes)),
        }
    }

    let Target { kind, ty, .. } = target;
    let (of_worker, of_replicated): (Vec<_>, Vec<_>) =
        items.of_traits.iter().partition(|item| OF_WORKER.iter().any(|name| item.name == name));
    let has_start = items.of_traits.iter().any(|item| item.name == "on_start" || item.name == "on_promote");
    let registrations = items.registrations(target);
    let replicated = is_replicated.then(|| replicated(target, &of_replicated, mistakes));
    let register = if is_replicated { quote!(replicated) } else { quote!(worker) };

    // With `for`, a worker without `Default` is an error only where `register` is called. It has `worker_with`.
    let traits = quote_spanned! {at(ty.span())=>
        impl ::tumen::Worker for #ty {
            const KIND: &'static str = #kind;
            const HAS_START: bool = #has_start;

            #options
            #(#of_worker)*

            fn register_worker_methods(handlers: ::tumen::worker::WorkerHandlers<Self>) -> ::tumen::worker::WorkerHandlers<Self> {
                #registrations
                handlers
            }
        }

        #replicated
        #warnings

        impl ::tumen::methods::Register for #ty where for<'a> Self: ::core::default::Default {
            fn register_with<__Config>(builder: ::tumen::Builder<__Config>) -> ::tumen::Builder<__Config> {
                builder.#register::<Self>(|handlers| handlers)
            }
        }
    };
    items.expand(target, &block, &traits, &[replica_reads], mistakes)
}

fn replicated(Target { ty, .. }: &Target, items: &[&TraitItem], mistakes: &mut Mistakes) -> TokenStream {
    let substitute = items.iter().all(|item| item.name != "apply").then(|| {
        let why = "a replicated worker needs `fn apply(&mut self, change: Change)`, which changes its state on each replica";
        mistakes.add(Error::new_spanned(ty, why));
        quote! {
            type Change = ();
            fn apply(&mut self, (): ()) {}
        }
    });
    quote_spanned!(at(ty.span())=> impl ::tumen::worker::Replicated for #ty { #substitute #(#items)* })
}

/// Returns a warning for each `cx.reply_later` and `cx.keep_reply`. An error would break programs that compiled before.
fn warn_of_kept_replies(block: &mut ItemImpl) -> TokenStream {
    let mut warnings = TokenStream::new();
    for item in &mut block.items {
        if let ImplItem::Fn(function) = item
            && let Some(context) = function.sig.inputs.iter().find_map(context_name)
        {
            KeptReplies { context, warnings: &mut warnings }.visit_block_mut(&mut function.block);
        }
    }
    warnings
}

struct KeptReplies<'a> {
    context: &'a Ident,
    warnings: &'a mut TokenStream,
}

impl VisitMut for KeptReplies<'_> {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        if (call.method == "reply_later" || call.method == "keep_reply")
            && matches!(&*call.receiver, Expr::Path(receiver) if receiver.path.is_ident(self.context))
        {
            self.warnings
                .extend(quote_spanned!(call.method.span()=> const _: () = ::tumen::__private::REPLY_LATER;));
        }
        visit_mut::visit_expr_method_call_mut(self, call);
    }
}

/// True for the functions of `Replicated` that are no hooks.
fn is_about_state(function: &ImplItemFn) -> bool {
    let names = match function.sig.receiver() {
        Some(_) => ["apply", "snapshot", "fork"],
        None => ["needs_room", "restore", "migrate"],
    };
    names.iter().any(|name| function.sig.ident == name)
}

/// Moves such a function into the trait. The parameter of `apply` is the type `Change`.
fn state_function(mut function: ImplItemFn, mistakes: &mut Mistakes) -> TraitItem {
    let options = Options::take(&mut function);
    mistakes.check(hook::prepare(&mut function, &options));
    function.vis = Visibility::Inherited;
    let change = (function.sig.ident == "apply").then(|| {
        let cfg = copy(&function.attrs, "cfg");
        let ty = function::parameters(&function.sig).next().map(|parameter| &parameter.ty);
        quote_spanned!(at(function.sig.ident.span())=> #(#cfg)* #[allow(unused_parens)] type Change = (#ty);)
    });
    TraitItem { tokens: quote!(#change #function), name: function.sig.ident }
}
