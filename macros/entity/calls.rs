//! The typed calls: each message as a method of the references to its entity.
//!
//! Only the user's crate may add methods to a type, and a trait would have to be imported. So the methods belong to two types of
//! that crate:
//!
//! ```text
//!  EntityRef<Account> ─ Deref ─────────────────────▶ dyn __AccountCalls
//!  with_options, send_to, MESSAGES and the like ───▶ __AccountMethods<V>, with one block of methods for each V
//! ```

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};

use super::Target;
use super::former_name::Form;
use super::function::output_span;
use super::method::{Method, Parameter};

pub(super) fn expand(target: &Target, methods: &[Method]) -> TokenStream {
    let ty = &target.ty;
    let calls = target.item("Calls");
    let via = target.item("Methods");
    let private = quote!(::tumen::__private);
    let all = || methods.iter().map(|method| Typed::of(target, method));
    let direct = all().map(|typed| {
        let Typed { message, reply, .. } = &typed;
        let verb = typed.verb();
        let body = typed.with_error(&quote!(#calls::__entity_ref(self).#verb(#message)));
        typed.method(&quote!(&self), &typed.future(reply, &quote!('_)), &body)
    });
    let with_options = all().map(|typed| {
        let Typed { message, reply, .. } = &typed;
        let verb = typed.verb();
        let body = typed.with_error(&quote!(self.0.#verb(#message)));
        typed.method(&quote!(&self), &typed.future(reply, &quote!('a)), &body)
    });
    let replica = all().filter(|typed| typed.method.is_query).map(|typed| {
        let Typed { message, reply, .. } = &typed;
        let future = typed.future(&quote!(::tumen::ReplicaRead<#reply>), &quote!('a));
        typed.method(&quote!(&self), &future, &typed.with_error(&quote!(self.0.query(#message))))
    });
    let messages =
        all().map(|typed| typed.method(&quote!(&self), &typed.method.message_type(target), &typed.message));
    let handlers = || all().filter(|typed| !typed.method.is_query);
    let outbox = handlers().map(|typed| {
        let message = &typed.message;
        typed.method(&quote!(self), &quote!(::tumen::Result<()>), &quote!(self.0.send(#message)))
    });
    let sender = handlers().map(|typed| {
        let message = &typed.message;
        let future = future(&quote!(::tumen::Result<()>), &quote!('a));
        typed.method(&quote!(&self), &future, &quote!(self.0.send(#message)))
    });
    let returned = handlers().map(|typed| returned(target, typed.method));
    quote! {
        /// The typed calls of the entity.
        pub trait #calls: ::core::marker::Send + ::core::marker::Sync {
            #[doc(hidden)]
            fn __entity_ref(&self) -> &::tumen::EntityRef<#ty>;
        }

        impl #calls for ::tumen::EntityRef<#ty> {
            #[inline]
            fn __entity_ref(&self) -> &::tumen::EntityRef<#ty> {
                self
            }
        }

        /// The messages of the entity, as methods.
        #[must_use = "this does nothing until a method of the entity is called on it"]
        pub struct #via<V>(V);

        impl ::tumen::entity::EntityMethods for #ty {
            type Calls = dyn #calls;
            type Methods<V> = #via<V>;

            #[inline]
            fn calls(entity: &::tumen::EntityRef<Self>) -> &Self::Calls {
                entity
            }

            #[inline]
            fn methods<V>(via: V) -> #via<V> {
                #via(via)
            }
        }

        impl #ty {
            /// Creates the messages of the methods as values, for example for timers.
            pub const MESSAGES: #via<()> = #via(());
        }

        impl dyn #calls { #(#direct)* }
        impl<'a> #via<#private::WithOptions<'a, #ty>> { #(#with_options)* }
        impl<'a> #via<#private::Replica<'a, #ty>> { #(#replica)* }
        impl #via<()> { #(#messages)* }
        impl<__Sender: ::tumen::Entity> #via<#private::Outbox<'_, __Sender, #ty>> { #(#outbox)* }
        impl<'a> #via<#private::Sender<'a, #ty>> { #(#sender)* }
        #(#returned)*
    }
}

/// Returns a method that finds the parameters of a returned message. They are fields with their names, in any form of message.
fn returned(target: &Target, method: &Method) -> TokenStream {
    let Method { name, visibility, cfg, parameters, .. } = method;
    let ty = &target.ty;
    let via = target.item("Methods");
    let sent = method.parameters_type();
    let mut named = sent.clone();
    let mut declaration = None;
    let mut body = quote!(::tumen::__private::returned_parameters::<#ty, #sent>(self.0));
    if method.form == Form::Tuple {
        named = format_ident!("{sent}_by_name");
        let fields = parameters.iter().map(|Parameter { name, ty, .. }| quote!(#visibility #name: #ty));
        declaration = Some(quote!(#(#cfg)* #visibility struct #named { #(#fields),* }));
        let fields = parameters.iter().map(|Parameter { name, member, .. }| quote!(#name: sent.#member));
        body.extend(quote!(.map(|sent| #named { #(#fields),* })));
    }
    quote! {
        #declaration

        #(#cfg)*
        impl #via<&::tumen::Returned> {
            #[doc(hidden)]
            #visibility fn #name(&self) -> ::core::option::Option<#named> {
                #body
            }
        }
    }
}

fn future(output: &TokenStream, lifetime: &TokenStream) -> TokenStream {
    quote!(impl ::core::future::Future<Output = #output> + ::core::marker::Send + use<#lifetime>)
}

/// The parts of one method's typed calls.
struct Typed<'a> {
    method: &'a Method,
    /// An expression that creates the message from the parameters.
    message: TokenStream,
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
            message: quote!(::tumen::__private::MethodMessage::<#ty, _>::new(#parameters { #(#fields),* })),
            reply: quote!(#declared::Reply),
            error: quote!(#declared::Error),
        }
    }

    fn verb(&self) -> TokenStream {
        if self.method.is_query { quote!(query) } else { quote!(call) }
    }

    /// Converts the error of a call. A type that is no such error is reported at the method's return type.
    fn with_error(&self, call: &TokenStream) -> TokenStream {
        quote_spanned!(output_span(&self.method.signature)=> ::tumen::__private::typed(#call))
    }

    fn future(&self, value: &TokenStream, lifetime: &TokenStream) -> TokenStream {
        let error = &self.error;
        future(&quote!(::core::result::Result<#value, #error>), lifetime)
    }

    fn method(&self, receiver: &TokenStream, output: &TokenStream, body: &TokenStream) -> TokenStream {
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
