//! The receiving side of a method: its handler and its registration.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::{Error, Ident, ImplItemFn, Pat, PatType, Result, Signature};

use super::actor::Actor;
use super::method::{Method, Parameter};
use super::route::Route;
use super::{Target, function, stream};
use crate::tokens::{at, doc_text};

/// Common methods of a worker's context that don't read the key of the call.
const WITHOUT_KEY: [&str; 8] =
    ["commit", "durable", "epoch", "fence", "get", "node", "node_handle", "partition"];

impl Method {
    /// Returns the struct with the parameters, and the implementations that make it a message with a handler.
    pub(crate) fn message(&self, target: &Target) -> TokenStream {
        let Self { cfg, wire_name, signature, is_idempotent, needs_key, deadlines, .. } = self;
        let ty = &target.ty;
        let parameters = self.parameters_type();
        let returns = function::returns(target, signature);
        let declaration = self.declaration();
        let handlers = self.handlers(target);
        let only_reads = self.only_reads();
        let shortcuts = self.shortcuts(target);
        let marks = self.marks(target);
        let limit = self.limit_value(target);
        // A limit may derive its tenant from the key.
        let is_worker = matches!(target.actor, Actor::Worker | Actor::ReplicatedWorker);
        let needs_key = *needs_key || (is_worker && self.limit(target).is_some());
        let span = function::output_span(signature);
        let ticket = self.stream_item.as_ref().map(|_| quote!(::tumen::__private::StreamTicket));
        let reply =
            self.later_reply.clone().or(ticket).unwrap_or_else(|| quote_spanned!(span=> #returns::Reply));
        quote_spanned! {span=>
            #declaration

            #(#cfg)*
            impl ::tumen::__private::Method<#parameters> for #ty {
                type Reply = #reply;
                type Error = #returns::Error;
                const NAME: &'static str = #wire_name;
                const IDEMPOTENT: bool = #is_idempotent;
                const WITH_KEY: bool = #needs_key;
                const ONLY_READS: bool = #only_reads;
                const CONCURRENCY_LIMIT: ::core::option::Option<&'static str> = #limit;
                #shortcuts
                #marks
                #deadlines
            }

            #handlers
        }
    }

    /// True if it is no query for the runtime, but can't change its actor or call another.
    fn only_reads(&self) -> bool {
        let signature = &self.signature;
        let receiver = signature.receiver().map(|receiver| &receiver.kind);
        matches!(receiver, Some(syn::ReceiverKind::Reference(_, _, None)))
            && !self.is_query
            && signature.asyncness.is_none()
            && self.stream_item.is_none()
            && self.later_reply.is_none()
            && !function::parameters(signature).any(function::is_context)
    }

    fn handlers(&self, target: &Target) -> TokenStream {
        let Self { cfg, signature, .. } = self;
        let ty = &target.ty;
        let message = self.message_type(target);
        let body = self.handler_body(target);
        // An entity's query can wait only for its collections.
        let may_act_unseen = signature.asyncness.is_some() && !self.is_query;
        let note = may_act_unseen.then(|| quote!(::tumen::__private::note_async();));

        let implement = |handler: &str, head: TokenStream| {
            let handler = format_ident!("{handler}");
            let module = match target.actor {
                Actor::Entity => quote!(entity),
                Actor::Child => quote!(names),
                Actor::Worker | Actor::ReplicatedWorker => quote!(worker),
            };
            let head = located(head, at(self.name.span()));
            quote_spanned! {function::output_span(signature)=>
                #(#cfg)*
                impl ::tumen::#module::#handler<#message> for #ty {
                    #[allow(unused_variables)]
                    #head -> ::tumen::Result<<#message as ::tumen::Message>::Reply> {
                        #note
                        #body
                    }
                }
            }
        };

        let context = target.actor.context();
        let changes = quote!((&mut self, message: #message, cx: #context));
        let reads = quote!((&self, message: #message));
        let handle = quote!(async fn handle #changes);
        let query = quote!(fn query #reads);

        match target.actor {
            Actor::Entity if !self.is_query => implement("EntityHandler", handle),
            Actor::Entity if signature.asyncness.is_some() => {
                implement("EntityAsyncQuery", quote!(async fn answer #reads))
            }
            Actor::Entity => implement("EntityQuery", query),
            Actor::Child => implement("Receive", quote!(async fn receive #changes)),
            // With a handler, a query can also be the message of a timer or a cast.
            Actor::ReplicatedWorker if self.is_query => {
                [implement("Query", query), implement("Handle", handle)].into_iter().collect()
            }
            Actor::Worker | Actor::ReplicatedWorker => implement("Handle", handle),
        }
    }

    fn handler_body(&self, target: &Target) -> TokenStream {
        let mut sent = self.parameters.iter().map(|Parameter { member, .. }| quote!(message.0.#member));
        let arguments = function::parameters(&self.signature).filter_map(|parameter| {
            let reply = is_reply(target.actor, parameter).then(|| quote!(reply));
            let stream = stream::is_stream(parameter).then(|| quote!(stream));
            function::context_argument(parameter).or(reply).or(stream).or_else(|| sent.next())
        });
        let call = function::fallible_call(target, &self.signature, &arguments.collect::<Vec<_>>());
        if self.stream_item.is_some() {
            return stream::handler_body(target.actor, &self.signature, &call);
        }
        if self.later_reply.is_none() {
            return call;
        }
        quote_spanned! {function::output_span(&self.signature)=>
            let reply = cx.keep_reply()?;
            ::tumen::__private::NoReply::check(#call?);
            ::core::result::Result::Err(::tumen::Error::ReplyLater)
        }
    }

    /// Returns a statement that adds the message to `handlers`.
    pub(crate) fn registration(&self, target: &Target) -> TokenStream {
        let Self { cfg, routes, .. } = self;
        let message = self.message_type(target);
        let plain = match target.actor {
            Actor::Child => format_ident!("receives"),
            _ if self.is_query => format_ident!("queries"),
            _ => format_ident!("handles"),
        };
        let http = format_ident!("{plain}_http");
        let text = doc_text(&self.doc);
        let parameters = self.parameters_type();
        let documented = self.parameters.iter().filter(|parameter| !parameter.doc.is_empty());
        let documented = documented.map(|Parameter { wire_name, doc, .. }| quote!((#wire_name, #doc)));
        let stream = self.stream_item.as_ref().map(|item| quote!(.describe_stream::<#message, #item>()));
        let waits = self.waits.then(|| quote!(.describe_wait()));
        let describe = quote!(describe::<#parameters>(#text, &[#(#documented),*]) #stream #waits);
        let routes = routes.iter().map(|Route { name, has_extra_fields }| {
            let extra_fields = has_extra_fields.then(|| quote!(.extra_fields()));
            quote!(.#http::<#message>(#name).#describe #extra_fields)
        });
        quote!(#(#cfg)* let handlers = handlers.#plain::<#message>() #(#routes)*;)
    }
}

/// In an entity, a `ReplyTo` is a type of the application.
pub(super) fn is_reply(actor: Actor, parameter: &PatType) -> bool {
    actor != Actor::Entity && reply_type(parameter).is_some()
}

fn reply_type(parameter: &PatType) -> Option<&syn::Type> {
    function::type_argument(parameter, "ReplyTo")
}

/// Returns the type of the reply, if the method keeps it for later.
pub(super) fn later_reply(target: &Target, signature: &Signature) -> Result<Option<TokenStream>> {
    let mut replies = function::parameters(signature).filter(|parameter| is_reply(target.actor, parameter));
    let Some(reply) = replies.next() else { return Ok(None) };
    if target.actor == Actor::ReplicatedWorker {
        let why = "a replicated worker stores each reply with its changes, so it cannot reply later; return the reply";
        return Err(Error::new_spanned(reply, why));
    }
    match replies.next() {
        Some(second) => Err(Error::new_spanned(second, "a call has only one reply")),
        None => Ok(reply_type(reply).map(|ty| target.resolve(ty))),
    }
}

/// A key makes a call larger, so it stays with the caller if the method certainly doesn't read it.
pub(super) fn needs_key(actor: Actor, method: &ImplItemFn) -> bool {
    let mut contexts = function::parameters(&method.sig).filter(|parameter| function::is_context(parameter));
    matches!(actor, Actor::Worker | Actor::ReplicatedWorker)
        && contexts.any(|context| match &*context.pat {
            Pat::Ident(pattern) => may_read_key(method.block.to_token_stream(), &pattern.ident),
            other => !matches!(other, Pat::Wild(_)),
        })
}

fn may_read_key(code: TokenStream, context: &Ident) -> bool {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    (0..tokens.len()).any(|at| match &tokens[at..] {
        [TokenTree::Group(group), ..] => may_read_key(group.stream(), context),
        [TokenTree::Ident(name), TokenTree::Punct(dot), TokenTree::Ident(method), ..]
            if dot.as_char() == '.' =>
        {
            name == context && !WITHOUT_KEY.iter().any(|known| method == known)
        }
        [TokenTree::Ident(name), ..] => name == context,
        _ => false,
    })
}

/// Moves the outer tokens to a place in the user's code.
fn located(tokens: TokenStream, span: Span) -> TokenStream {
    let locate = |mut token: TokenTree| {
        token.set_span(span);
        token
    };
    tokens.into_iter().map(locate).collect()
}
