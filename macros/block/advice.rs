//! Checks that let the compiler point out a mistake. A type's name alone proves no mistake, because the application may
//! have its own `Sender`. So the name only selects the error message for a type that serde would reject anyway.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Error, Ident, ImplItem, Result, ReturnType, Type};

use super::actor::Actor;
use super::method::{Method, check_owned};
use super::{Target, function, waits};
use crate::tokens::{at, copy};

/// Returns an item that compiles only if the type has this trait of `tumen::__private::advice`.
pub(crate) fn require(cfg: &[Attribute], ty: &TokenStream, advice: &str) -> TokenStream {
    let span = at(ty.span());
    let advice = format_ident!("{advice}", span = span);
    quote_spanned!(span=> #(#cfg)* const _: () = { struct __Check where #ty: ::tumen::__private::advice::#advice; };)
}

impl Method {
    /// Returns the checks of its parameters and its reply.
    pub(crate) fn checks(&self, target: &Target) -> TokenStream {
        let mut checks = TokenStream::new();
        // With `#[serde(with = ..)]` a type needs no traits.
        for parameter in self.parameters.iter().filter(|parameter| parameter.serde.is_empty()) {
            let advice = if target.actor == Actor::Entity && names(parameter.ty.clone(), &["ReplyTo"]) {
                "NoLaterReply"
            } else if names(parameter.ty.clone(), &["Sender", "Receiver", "ReplyPort"]) {
                "NoChannel"
            } else {
                "Data"
            };
            checks.extend(require(&self.cfg, &parameter.ty, advice));
        }

        checks.extend(self.stream_item.as_ref().map(|item| require(&self.cfg, item, "Data")));
        checks.extend(waits::check(target, self));
        if let ReturnType::Type(_, ty) = &self.signature.output {
            let returns = function::returns(target, &self.signature);
            let reply = quote_spanned!(at(ty.span())=> #returns::Reply);
            checks.extend(require(&self.cfg, &reply, if is_stream(ty) { "NoStream" } else { "Data" }));
        }
        checks
    }
}

/// Rejects a reply that is not owned.
pub(super) fn check_reply(ty: &Type) -> Result<()> {
    match check_owned(ty.to_token_stream(), "a reply") {
        Err(_) if is_stream(ty) => Err(Error::new_spanned(
            ty,
            "a method cannot return a stream; take `out: StreamTo<T>`, and send the items to it",
        )),
        checked => checked,
    }
}

fn is_stream(ty: &Type) -> bool {
    names(ty.to_token_stream(), &["Stream", "Receiver"])
}

/// True if the type has a generic part whose name ends with one of these.
fn names(ty: TokenStream, endings: &[&str]) -> bool {
    let tokens: Vec<TokenTree> = ty.into_iter().collect();
    (0..tokens.len()).any(|at| match &tokens[at..] {
        [TokenTree::Group(group), ..] => names(group.stream(), endings),
        [TokenTree::Ident(name), TokenTree::Punct(next), ..] if next.as_char() == '<' => {
            endings.iter().any(|ending| name.to_string().ends_with(ending))
        }
        _ => false,
    })
}

/// Callbacks of ractor, kameo, Akka and OTP, and names in their style. In a block they would be ordinary messages.
const HOOKS_ELSEWHERE: [&str; 14] = [
    "handle_call",
    "handle_cast",
    "handle_info",
    "handle_supervisor_evt",
    "on_call",
    "on_cast",
    "on_link_died",
    "on_message",
    "on_panic",
    "post_restart",
    "post_start",
    "post_stop",
    "pre_restart",
    "pre_start",
];

/// Warns of a hook or constant of another sort of actor, or of another library. Released programs may have one, so it is no error.
pub(super) fn warn_of_foreign(actor: Actor, item: &ImplItem) -> Option<TokenStream> {
    match item {
        ImplItem::Const(constant) if constant.ident == "MODE" && actor != Actor::ReplicatedWorker => {
            let advice =
                "`MODE` has an effect only in a replicated worker; set the cluster's with `Builder::mode`";
            Some(warning(&constant.attrs, &constant.ident, advice))
        }
        ImplItem::Fn(function) => {
            let name = &function.sig.ident;
            let has_hook = |actor: Actor| actor.hooks().iter().any(|hook| name == hook.name);
            // All actors except entities reject a method that has the name of another actor's hook.
            let is_accepted = actor == Actor::Entity || function.sig.receiver().is_none();
            let is_of_other_actor = is_accepted && !has_hook(actor) && Actor::ALL.into_iter().any(has_hook);
            if !is_of_other_actor && !HOOKS_ELSEWHERE.iter().any(|hook| name == hook) {
                return None;
            }

            let hooks: Vec<_> = actor.hooks().iter().map(|hook| hook.name).collect();
            let advice = format!(
                "`{name}` is no hook of this {actor}, so tumen never calls it by itself; use `{}`",
                hooks.join("`, `")
            );
            Some(warning(&function.attrs, name, &advice))
        }
        _ => None,
    }
}

/// A macro can cause a warning only by using a deprecated item.
fn warning(attributes: &[Attribute], name: &Ident, advice: &str) -> TokenStream {
    let copied = [copy(attributes, "cfg"), copy(attributes, "allow")].concat();
    let note = format!("{advice}. If the name is meant, add #[allow(deprecated)]");
    quote! {
        #(#copied)*
        const _: () = {
            #[deprecated(note = #note)]
            #[allow(non_upper_case_globals)]
            const #name: () = ();
            #name
        };
    }
}
