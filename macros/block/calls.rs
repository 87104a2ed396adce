//! The typed calls: each message as a method of the references to its actor.
//!
//! Only the user's crate may add methods to a type, and a trait would have to be imported. So the methods belong to two types of
//! that crate:
//!
//! ```text
//!  a reference R, such as EntityRef<Account> ─ Deref ─▶ dyn __AccountCalls<R>
//!  cast, send_to, MESSAGES and the like ──────────────▶ __AccountMethods<V>, with one block of methods for each V
//! ```

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};

use super::actor::Actor;
use super::function::output_span;
use super::method::{Method, Parameter};
use super::{Target, waits};

/// A block of methods that only some actors have.
pub(crate) type Way = fn(&Target, &[Typed<'_>]) -> TokenStream;

pub(super) fn expand(target: &Target, methods: &[Method], ways: &[Way]) -> TokenStream {
    let ty = &target.ty;
    let calls = target.item("Calls");
    let via = target.item("Methods");
    let all: Vec<Typed<'_>> = methods.iter().map(|method| Typed::of(target, method)).collect();

    let reference = format_ident!("{}", target.actor.reference_name());
    let wrapper = (target.actor == Actor::Child).then(|| quote!(::tumen::__private::ChildCalls));
    // A stream needs a reader on a node, so it is no cast, no timer and no message of a task.
    let plain = || all.iter().filter(|typed| typed.method.stream_item.is_none());
    let direct = [
        direct(target, all.iter(), &quote!(::tumen::#reference<#ty>), wrapper),
        // The messages of a task go through its actor's queue, in which nothing can wait.
        direct(target, plain().filter(|typed| !typed.method.waits), &quote!(::tumen::Myself<#ty>), None),
    ];
    let messages = all
        .iter()
        .map(|typed| typed.method(&quote!(&self), &typed.method.message_type(target), &typed.message));
    let delivered = plain().filter(|typed| !typed.is_entity_query).map(|typed| {
        let message = &typed.message;
        let message_type = typed.method.message_type(target);
        let deliver = quote!(::tumen::__private::Deliver<#message_type>);
        let output = quote!(<__Way as #deliver>::Output where __Way: #deliver);
        typed.method(&quote!(self), &output, &quote!(<__Way as #deliver>::deliver(self.0.0, #message)))
    });
    let others = ways.iter().map(|way| way(target, &all));

    let shared = quote!(::core::marker::Send + ::core::marker::Sync);
    quote! {
        /// The methods that you can call on a reference to the actor.
        pub trait #calls<R>: #shared {
            #[doc(hidden)]
            fn __reference(&self) -> &R;
        }

        impl<R: #shared> #calls<R> for R {
            #[inline]
            fn __reference(&self) -> &R {
                self
            }
        }

        /// The messages of the actor, as methods.
        #[must_use = "this does nothing until a method of the actor is called on it"]
        pub struct #via<V>(V);

        impl ::tumen::methods::ActorMethods for #ty {
            type CallsOf<R> = dyn #calls<R>;
            type MethodsVia<V> = #via<V>;

            #[inline]
            fn calls_of<R: #shared + 'static>(reference: &R) -> &Self::CallsOf<R> {
                reference
            }

            #[inline]
            fn methods_via<V>(via: V) -> #via<V> {
                #via(via)
            }
        }

        impl #ty {
            /// Creates the message for a method call as a value, without sending it.
            pub const MESSAGES: #via<()> = #via(());
        }

        #(#direct)*
        impl #via<()> { #(#messages)* }
        impl<__Way> #via<::tumen::__private::Delivered<__Way>> { #(#delivered)* }
        #(#others)*
    }
}

/// Returns the calls of one type of reference. They go through `wrapper`, if there is one.
fn direct<'a>(
    target: &Target,
    all: impl Iterator<Item = &'a Typed<'a>>,
    reference: &TokenStream,
    wrapper: Option<TokenStream>,
) -> TokenStream {
    let calls = target.item("Calls");
    let mut receiver = quote!(#calls::<#reference>::__reference(self));
    if let Some(wrapper) = wrapper {
        receiver = quote!(#wrapper(#receiver));
    }
    let methods = all.map(|typed| typed.call(&receiver, &quote!('_)));
    quote!(impl dyn #calls<#reference> { #(#methods)* })
}

/// The queries, as reads of any replica.
pub(crate) fn replica_reads(target: &Target, all: &[Typed<'_>]) -> TokenStream {
    let ty = &target.ty;
    let via = target.item("Methods");
    let replica = if target.actor == Actor::Entity { quote!(Replica) } else { quote!(WorkerReplica) };
    let methods = all.iter().filter(|typed| typed.method.is_query).map(|typed| {
        let Typed { message, reply, .. } = &typed;
        let future = typed.future(&quote!(::tumen::partitions::ReplicaRead<#reply>), &quote!('a));
        typed.method(&quote!(&self), &future, &typed.with_error(&quote!(self.0.query(#message))))
    });
    quote!(impl<'a> #via<::tumen::__private::#replica<'a, #ty>> { #(#methods)* })
}

/// The queries of an entity, for each result of a lookup.
pub(crate) fn found_queries(target: &Target, all: &[Typed<'_>]) -> TokenStream {
    let ty = &target.ty;
    let via = target.item("Methods");
    let methods = all.iter().filter(|typed| typed.method.is_query).map(|typed| {
        let Typed { message, reply, error, .. } = &typed;
        let lookup = quote!(::tumen::index::QueryLookup<__Value, #reply, #error>);
        typed.method(&quote!(self), &lookup, &quote!(self.0.query(#message)))
    });
    quote!(impl<__Value> #via<::tumen::__private::EachFound<__Value, #ty>> { #(#methods)* })
}

pub(crate) fn future(output: &TokenStream, lifetime: &TokenStream) -> TokenStream {
    quote!(impl ::core::future::Future<Output = #output> + ::core::marker::Send + use<#lifetime>)
}

/// The parts of one method's typed calls.
pub(crate) struct Typed<'a> {
    pub(crate) method: &'a Method,
    /// An expression that creates the message from the parameters.
    pub(crate) message: TokenStream,
    /// Such a query has no handler, and travels as another request.
    is_entity_query: bool,
    reply: TokenStream,
    error: TokenStream,
}

impl<'a> Typed<'a> {
    fn of(target: &Target, method: &'a Method) -> Self {
        let ty = &target.ty;
        let parameters = method.parameters_type();
        let fields = method.parameters.iter().map(|Parameter { member, name, .. }| match member {
            syn::Member::Named(_) => quote!(#name),
            syn::Member::Unnamed(_) => quote!(#member: #name),
        });
        let declared = quote!(<#ty as ::tumen::__private::Method<#parameters>>);
        Self {
            method,
            is_entity_query: method.is_query && target.actor == Actor::Entity,
            message: quote!(::tumen::__private::MethodMessage::<#ty, _>::new(#parameters { #(#fields),* })),
            reply: quote!(#declared::Reply),
            error: quote!(#declared::Error),
        }
    }

    /// Returns a method that calls through `receiver` and waits for the reply.
    pub(crate) fn call(&self, receiver: &TokenStream, lifetime: &TokenStream) -> TokenStream {
        let Self { message, reply, .. } = self;
        if let Some(item) = &self.method.stream_item {
            let node = quote!(::tumen::__private::ReadsStreams::reading_node(&#receiver));
            let call = quote!(::tumen::__private::read_stream::<#item>(#node, #receiver.call(#message)));
            let future = self.future(&quote!(::tumen::streams::ReplyStream<#item>), lifetime);
            return self.method(&quote!(&self), &future, &self.with_error(&call));
        }

        let verb = if self.is_entity_query { quote!(query) } else { quote!(call) };
        let call = if self.method.waits {
            waits::call(receiver, message)
        } else {
            quote!(#receiver.#verb(#message))
        };
        self.method(&quote!(&self), &self.future(reply, lifetime), &self.with_error(&call))
    }

    /// Converts the error of a call. A type that is no such error is reported at the method's return type.
    fn with_error(&self, call: &TokenStream) -> TokenStream {
        quote_spanned!(output_span(&self.method.signature)=> ::tumen::__private::typed(#call))
    }

    fn future(&self, value: &TokenStream, lifetime: &TokenStream) -> TokenStream {
        let error = &self.error;
        future(&quote!(::core::result::Result<#value, #error>), lifetime)
    }

    pub(crate) fn method(
        &self,
        receiver: &TokenStream,
        output: &TokenStream,
        body: &TokenStream,
    ) -> TokenStream {
        let Method { name, visibility, cfg, doc, parameters, .. } = self.method;
        let parameters = parameters.iter().map(|Parameter { name, ty, .. }| quote!(#name: #ty));
        quote! {
            #(#cfg)*
            #(#doc)*
            #[inline]
            #[allow(missing_docs, clippy::wrong_self_convention)]
            #visibility fn #name(#receiver, #(#parameters),*) -> #output {
                #body
            }
        }
    }
}
