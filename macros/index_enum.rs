//! `#[derive(IndexEnum)]`: makes an enum without fields a part of an index's values, and the argument of a lookup.

use proc_macro2::TokenStream;
use quote::quote;
use syn::ext::IdentExt;
use syn::{Data, DeriveInput, Error, Fields, Ident, Result};

pub(crate) fn expand(input: TokenStream) -> TokenStream {
    syn::parse2(input).and_then(|item| implement(&item)).unwrap_or_else(Error::into_compile_error)
}

fn implement(item: &DeriveInput) -> Result<TokenStream> {
    let ty = &item.ident;
    let variants = variants_of(item)?;
    let declared = variants.iter().map(|variant| variant.unraw().to_string());
    let places: Vec<usize> = (0..variants.len()).collect();

    let index = quote!(::tumen::index);
    let private = quote!(::tumen::__private);
    let option = quote!(::core::option::Option);
    let vec = quote!(::std::vec::Vec);
    let string = quote!(::std::string::String);
    let matches = [quote!(#ty), quote!(#option<#ty>)].map(|value| {
        let given = [quote!(#ty), quote!(&#ty)];
        quote! {#(
            impl #index::Equals<#value> for #given {}

            impl #index::Match<#value> for #given {
                fn rows(&self, leading: &[u8]) -> #private::RowRange {
                    #private::equal_rows(leading, self)
                }
            }
        )*}
    });

    Ok(quote! {
        #[allow(deprecated)]
        const _: () = {
            fn names() -> &'static [#string] {
                static NAMES: ::std::sync::OnceLock<#vec<#string>> = ::std::sync::OnceLock::new();
                NAMES.get_or_init(|| ::std::vec![#(#private::variant_name(&#ty::#variants, #declared)),*])
            }

            impl #index::IndexPart for #ty {
                type Owned = Self;

                fn write_part(&self, into: &mut #vec<u8>) {
                    let place = match self { #(Self::#variants => #places,)* };
                    #index::IndexPart::write_part(&names()[place], into);
                }
            }

            impl #index::IndexValue for #ty {
                const PARTS: &'static [#private::PartType] = &[#private::PartType::Enum(names)];

                fn read_value(from: &mut &[u8]) -> #option<Self> {
                    match #private::read_variant(names(), from)? {
                        #(#places => #option::Some(Self::#variants),)*
                        _ => #option::None,
                    }
                }
            }

            impl #index::IndexValues for #ty {
                type Value = #ty;

                fn write_values(&self, into: &mut #vec<#vec<u8>>) {
                    #index::IndexValues::write_values(&(self,), into);
                }
            }

            impl #private::PlainPart for #ty {}
            #(#matches)*
        };
    })
}

fn variants_of(item: &DeriveInput) -> Result<Vec<&Ident>> {
    let variants = match &item.data {
        Data::Enum(data) if !data.variants.is_empty() && item.generics.params.is_empty() => &data.variants,
        _ => {
            return Err(Error::new_spanned(
                &item.ident,
                "IndexEnum needs an enum with variants, which is not generic",
            ));
        }
    };
    if let Some(variant) = variants.iter().find(|variant| !matches!(variant.fields, Fields::Unit)) {
        let why = "an index takes only variants without fields; let its function return a second enum that has none";
        return Err(Error::new_spanned(&variant.ident, why));
    }
    Ok(variants.iter().map(|variant| &variant.ident).collect())
}
