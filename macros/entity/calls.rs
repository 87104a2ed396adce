//! The typed calls that only entities have.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};

use crate::block::Target;
use crate::block::calls::{Typed, future};
use crate::block::former_name::Form;
use crate::block::method::{Method, Parameter};

pub(super) fn expand(target: &Target, all: &[Typed<'_>]) -> TokenStream {
    let ty = &target.ty;
    let calls = target.item("Calls");
    let via = target.item("Methods");
    let private = quote!(::tumen::__private);
    let with_options = all.iter().map(|typed| typed.call(&quote!(self.0), &quote!('a)));
    let handlers = || all.iter().filter(|typed| !typed.method.is_query && typed.method.stream_item.is_none());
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
    let keyed = keyed(target, all);
    let casts = casts(target, all);
    quote! {
        impl ::tumen::entity::EntityMethods for #ty {
            type Calls = dyn #calls<::tumen::EntityRef<#ty>>;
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

        impl<'a> #via<#private::WithOptions<'a, #ty>> { #(#with_options)* }
        impl<__Sender: ::tumen::Entity> #via<#private::Outbox<'_, __Sender, #ty>> { #(#outbox)* }
        impl<'a> #via<#private::Sender<'a, #ty>> { #(#sender)* }
        #(#returned)*
        #keyed
        #casts
    }
}

/// Returns `once_for` and `sender_once_for`. As methods of `EntityRef` they would hide an older program's own with these names.
fn keyed(target: &Target, all: &[Typed<'_>]) -> TokenStream {
    let ty = &target.ty;
    let calls = target.item("Calls");
    let via = target.item("Methods");
    let reference = quote!(::tumen::EntityRef<#ty>);
    let method = |name: &str, way: TokenStream, call: TokenStream| {
        let name = format_ident!("{name}");
        all.iter().all(|typed| typed.method.name != name).then(|| {
            quote! {
                /// Gives the request an idempotency key of 1 to 255 bytes.
                pub fn #name(
                    &self,
                    key: impl ::core::convert::AsRef<[u8]>,
                ) -> ::tumen::Result<#via<::tumen::__private::#way<'_, #ty>>> {
                    let entity = #calls::<#reference>::__reference(self);
                    ::tumen::__private::keyed_options(entity, key.as_ref()).map(|options| entity.#call)
                }
            }
        })
    };
    let call = method("once_for", quote!(WithOptions), quote!(with_options(options)));
    let send =
        method("sender_once_for", quote!(Sender), quote!(sender_with(::core::time::Duration::ZERO, options)));
    quote!(impl dyn #calls<#reference> { #call #send })
}

/// Returns `cast` and `cast_within`, which exist for their compile error.
fn casts(target: &Target, all: &[Typed<'_>]) -> TokenStream {
    let ty = &target.ty;
    let calls = target.item("Calls");
    let via = target.item("Methods");
    // The result has the methods that the caller expects, so no further error follows.
    let forms = [
        (format_ident!("cast"), quote!(), quote!(Outbox<'a, #ty, #ty>)),
        (format_ident!("cast_within"), quote!(_: ::core::time::Duration), quote!(Sender<'a, #ty>)),
    ];
    let free = forms.iter().filter(|(name, ..)| all.iter().all(|typed| typed.method.name != *name));
    let methods = free.map(|(name, parameter, way)| {
        quote! {
            #[doc(hidden)]
            #[inline]
            pub fn #name<'a>(&'a self, #parameter) -> #via<::tumen::__private::#way>
            where
                &'a #ty: ::tumen::__private::advice::Casts,
            {
                ::core::unreachable!()
            }
        }
    });
    quote!(impl dyn #calls<::tumen::EntityRef<#ty>> { #(#methods)* })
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
        impl #via<&::tumen::entity::Returned> {
            #[doc(hidden)]
            #visibility fn #name(&self) -> ::core::option::Option<#named> {
                #body
            }
        }
    }
}
