//! `#[tumen::child]`: implements `Child` for the items of an `impl` block. The parameters of `start` are its `Args`.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{ImplItem, ImplItemFn, ItemImpl, Pat, PatType, parse_quote};

use crate::block::actor::Actor;
use crate::block::function::{self, Options, ParameterOptions};
use crate::block::method::{Parameter, check_owned};
use crate::block::{self, Items, Target, hook};
use crate::tokens::{Mistakes, at, copy};

pub(crate) fn expand(kind: TokenStream, input: TokenStream) -> TokenStream {
    block::expand(Actor::Child, kind, input, expand_block)
}

fn expand_block(target: &Target, mut block: ItemImpl, mistakes: &mut Mistakes) -> TokenStream {
    let Target { kind, ty, .. } = target;
    let span = at(ty.span());
    let mut items = Items::default();
    let mut start = TokenStream::new();
    for mut item in std::mem::take(&mut block.items) {
        if let ImplItem::Fn(function) = &mut item
            && function.sig.ident == "start"
            && function.sig.receiver().is_none()
        {
            start.extend(expand_start(target, function, mistakes));
            block.items.push(item);
        } else {
            block.items.extend(items.add(target, item, mistakes));
        }
    }
    if start.is_empty() {
        start = quote_spanned! {span=>
            type Args = ();

            async fn start((): (), _: &mut ::tumen::ChildContext<Self>) -> ::tumen::Result<Self> {
                ::core::result::Result::Ok(<Self as ::tumen::__private::StartsAsDefault>::initial())
            }
        };
    }
    let of_child = &items.of_traits;
    let registrations = items.registrations(target);
    let traits = quote_spanned! {span=>
        impl ::tumen::Child for #ty {
            const KIND: &'static str = #kind;

            #start
            #(#of_child)*

            fn register_child_methods(handlers: ::tumen::names::ChildHandlers<Self>) -> ::tumen::names::ChildHandlers<Self> {
                #registrations
                handlers
            }
        }

        impl ::tumen::methods::Register for #ty {
            fn register_with<__Config>(builder: ::tumen::Builder<__Config>) -> ::tumen::Builder<__Config> {
                builder.child::<Self>(|handlers| handlers)
            }
        }
    };
    items.expand(target, &block, &traits, &[], mistakes)
}

/// Returns `Args`, and the trait's `start`, which calls the user's.
fn expand_start(target: &Target, start: &mut ImplItemFn, mistakes: &mut Mistakes) -> TokenStream {
    let mut options = Options::take(start);
    let parameter_options = std::mem::take(&mut options.parameters);
    mistakes.check(hook::prepare(start, &options));
    start.attrs.push(parse_quote!(#[allow(clippy::needless_pass_by_value)]));
    let mut types = Vec::new();
    let mut names = Vec::new();
    let mut arguments = Vec::new();
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    let mut described = Vec::new();
    for (parameter, options) in function::parameters(&start.sig).zip(&parameter_options) {
        arguments.push(function::context_argument(parameter).unwrap_or_else(|| {
            let name = format_ident!("argument_{}", names.len());
            let stored = mistakes.check(stored_as(target, parameter, options, names.len()));
            let is_valid = stored.is_some();
            let (wire_name, default) = stored.unwrap_or_default();
            let has_default = default.is_some();
            let default = match default {
                Some(value) => quote!(::core::option::Option::Some(|| #value)),
                None => quote!(::core::option::Option::None),
            };
            let ty = &parameter.ty;
            writes.push(quote!(writer.put(#wire_name, #name)?;));
            reads.push(quote!(reader.take::<#ty>(#wire_name, #default)?));
            // A rejected parameter must cause no second error.
            if is_valid {
                described.push(quote!(::tumen::__private::ParameterType {
                    name: #wire_name,
                    has_default: #has_default,
                    probe: ::tumen::__private::TypeProbe::of::<#ty>(),
                }));
            }

            types.push(&parameter.ty);
            names.push(name.clone());
            quote!(#name)
        }));
    }
    let call = function::fallible_call(target, &start.sig, &arguments);
    let cfg = copy(&start.attrs, "cfg");
    // One type in parentheses is no tuple.
    quote_spanned! {at(start.sig.ident.span())=>
        #(#cfg)*
        #[allow(unused_parens)]
        type Args = (#(#types),*);

        #(#cfg)*
        const HAS_PARAMETERS: bool = true;

        #(#cfg)*
        fn child_parameters() -> ::std::vec::Vec<::tumen::__private::ParameterType> {
            ::std::vec![#(#described),*]
        }

        #(#cfg)*
        #[allow(unused_parens, unused_variables)]
        fn write_child_args(
            (#(#names),*): &Self::Args,
            writer: &mut ::tumen::__private::ArgsWriter,
        ) -> ::core::result::Result<(), ::std::string::String> {
            #(#writes)*
            ::core::result::Result::Ok(())
        }

        #(#cfg)*
        #[allow(unused_parens, unused_variables, clippy::all)]
        fn read_child_args(
            reader: &mut ::tumen::__private::ArgsReader<'_>,
        ) -> ::core::result::Result<Self::Args, ::std::string::String> {
            ::core::result::Result::Ok((#(#reads),*))
        }

        #(#cfg)*
        #[allow(unused_parens, unused_variables)]
        async fn start((#(#names),*): Self::Args, cx: &mut ::tumen::ChildContext<Self>) -> ::tumen::Result<Self> {
            #call
        }
    }
}

/// Returns the name under which an argument is stored, and its default. A pattern is named by its position.
fn stored_as(
    target: &Target,
    parameter: &PatType,
    options: &ParameterOptions,
    position: usize,
) -> syn::Result<(String, Option<TokenStream>)> {
    check_owned(parameter.ty.to_token_stream(), "an argument of `start`")?;
    if let Some(attribute) = options.serde.first() {
        return Err(syn::Error::new_spanned(
            attribute,
            "a parameter of `start` takes only #[default] and #[was]",
        ));
    }

    let mut parameter = PatType { attrs: Vec::new(), ..parameter.clone() };
    if !matches!(*parameter.pat, Pat::Ident(_)) {
        let name = format_ident!("_{position}");
        *parameter.pat = parse_quote!(#name);
    }
    let Parameter { wire_name, default, .. } = Parameter::parse(target, &parameter, options, None)?;
    Ok((wire_name, default))
}
