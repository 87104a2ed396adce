//! The constants that let a method of a child or a plain worker skip work: its future if it isn't `async`, and its encoding
//! if all its parameters are plain values.

use proc_macro2::TokenStream;
use quote::quote;

use super::actor::Actor;
use super::former_name::Form;
use super::method::{Method, Parameter};
use super::{Target, function};

impl Method {
    /// Returns `IS_FUNCTION`, `IS_SELF_CONTAINED` and `PLAIN_METHOD`, where they may differ from their defaults.
    pub(super) fn shortcuts(&self, target: &Target) -> TokenStream {
        // Entities and replicated workers log their replies, and a stream needs its own task.
        if !matches!(target.actor, Actor::Child | Actor::Worker) || self.stream_item.is_some() {
            return TokenStream::new();
        }

        let is_function = self.signature.asyncness.is_none();
        // A serde attribute can change a value on its way, and the other forms have another encoded length.
        let may_be_plain = self.form == Form::Named && self.parameters.iter().all(|it| it.serde.is_empty());
        let plain = may_be_plain.then(|| self.plain_method(target));
        let is_self_contained =
            is_function && !function::parameters(&self.signature).any(function::is_context);
        quote!(const IS_FUNCTION: bool = #is_function; const IS_SELF_CONTAINED: bool = #is_self_contained; #plain)
    }

    fn plain_method(&self, target: &Target) -> TokenStream {
        let private = quote!(::tumen::__private);
        let parameters = self.parameters_type();
        let returns = function::returns(target, &self.signature);
        // A handler can also reject through a reply that it has kept.
        let keeps_replies =
            self.later_reply.is_some() || function::parameters(&self.signature).any(function::is_context);

        let probes: Vec<_> =
            self.parameters.iter().map(|Parameter { ty, .. }| quote!(#private::PlainProbe::<#ty>)).collect();
        let members: Vec<_> = self.parameters.iter().map(|parameter| &parameter.member).collect();
        let names = self.parameters.iter().map(|parameter| &parameter.wire_name);
        quote! {
            #[allow(unused_imports, unused_variables)]
            const PLAIN_METHOD: ::core::option::Option<
                #private::PlainMethod<#private::MethodMessage<Self, #parameters>, Self::Reply>,
            > = {
                use #private::NotPlain as _;
                if true #(&& #probes::IS_PLAIN)* {
                    ::core::option::Option::Some(#private::PlainMethod {
                        prepare: |message| {
                            (const { #private::struct_overhead(&[#(#names),*]) }) #(+ #probes::prepare(&mut message.0.#members))*
                        },
                        copy: |message| {
                            #private::MethodMessage::new(#parameters { #(#members: #probes::copy(&message.0.#members)),* })
                        },
                        prepare_reply: #private::PlainProbe::<<Self as #private::Method<#parameters>>::Reply>::prepare_reply,
                        may_reject: #keeps_replies || #returns::MAY_FAIL,
                    })
                } else {
                    ::core::option::Option::None
                }
            };
        }
    }
}
