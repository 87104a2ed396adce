//! `#[tumen::typed_error]`: makes an enum the error of handlers. It gains a variant for tumen's errors, and converts from and
//! into `tumen::Error`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::punctuated::Punctuated;
use syn::{Error, Ident, Item, ItemEnum, LitInt, LitStr, Member, Path, Result, Token, Variant, parse_quote};

use crate::tokens::{Mistakes, at_most_one, copy, take};

const DEFAULT_STATUS: u16 = 422;
const USAGE: &str = "write #[error(\"text\")], #[error(status = 409)] or #[error(\"text\", status = 409)]";

pub(crate) fn expand(name: TokenStream, item: TokenStream) -> TokenStream {
    let mut mistakes = Mistakes::default();
    let expanded = match syn::parse2(item.clone()) {
        Ok(Item::Enum(item)) if item.generics.params.is_empty() => {
            let name = mistakes.check(syn::parse2::<Option<LitStr>>(name)).flatten();
            expand_enum(name, item, &mut mistakes)
        }
        _ => {
            mistakes
                .add(Error::new_spanned(&item, "#[tumen::typed_error] belongs on an enum without generics"));
            item
        }
    };
    [mistakes.into_tokens(), expanded].into_iter().collect()
}

fn expand_enum(name: Option<LitStr>, mut item: ItemEnum, mistakes: &mut Mistakes) -> TokenStream {
    let ident = item.ident.clone();
    let name = name.map_or_else(|| ident.unraw().to_string(), |name| name.value());
    for derive in take(&mut item.attrs, "derive") {
        let paths = mistakes.check(derive.parse_args_with(Punctuated::<Path, Token![,]>::parse_terminated));
        let others = paths.into_iter().flatten().filter_map(|path| mistakes.check(other_derive(path))?);
        item.attrs.insert(0, parse_quote!(#[derive(#(#others),*)]));
    }

    let mut texts = Vec::new();
    let mut conversions = Vec::new();
    let mut variants = Punctuated::new();
    for mut variant in std::mem::take(&mut item.variants) {
        if variant.ident == "Tumen" {
            mistakes.add(Error::new_spanned(
                variant.ident,
                "the macro adds the variant `Tumen`; remove this one",
            ));
            continue;
        }

        let (text, status) = mistakes.check(options(&mut variant)).unwrap_or((None, DEFAULT_STATUS));
        let cfg = copy(&variant.attrs, "cfg");
        let own = &variant.ident;
        let arm = display_arm(&variant, text);
        texts.push(quote!(#(#cfg)* #arm));
        conversions.push(
            quote!(#(#cfg)* #ident::#own { .. } => ::tumen::__private::from_variant(#name, #status, &error),),
        );
        variants.push(variant);
    }

    variants.push(parse_quote! {
        /// Any other error: the call failed, or the handler propagated an error of another type.
        #[serde(skip)]
        Tumen(::tumen::Error)
    });
    item.variants = variants;

    quote! {
        #[derive(::core::fmt::Debug, ::tumen::__private::serde::Serialize, ::tumen::__private::serde::Deserialize)]
        #[serde(crate = "::tumen::__private::serde")]
        #item

        impl ::core::fmt::Display for #ident {
            #[allow(unused_variables)]
            fn fmt(&self, __formatter: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                match self {
                    #(#texts)*
                    Self::Tumen(error) => ::core::fmt::Display::fmt(error, __formatter),
                }
            }
        }

        impl ::std::error::Error for #ident {
            fn source(&self) -> ::core::option::Option<&(dyn ::std::error::Error + 'static)> {
                #[allow(unreachable_patterns)]
                match self {
                    Self::Tumen(error) => ::std::error::Error::source(error),
                    _ => ::core::option::Option::None,
                }
            }
        }

        impl ::tumen::axum::response::IntoResponse for #ident {
            fn into_response(self) -> ::tumen::axum::response::Response {
                ::tumen::axum::response::IntoResponse::into_response(::tumen::Error::from(self))
            }
        }

        impl ::tumen::__private::MethodError for #ident {
            const SCHEMA: ::tumen::__private::ErrorSchema = ::tumen::__private::error_schema::<Self>(#name);

            fn into_error(self) -> ::tumen::Error {
                ::core::convert::From::from(self)
            }
        }

        impl ::core::convert::From<::tumen::Error> for #ident {
            fn from(error: ::tumen::Error) -> Self {
                ::tumen::__private::typed_value(&error, #name).unwrap_or(Self::Tumen(error))
            }
        }

        impl ::core::convert::From<#ident> for ::tumen::Error {
            fn from(error: #ident) -> Self {
                match error {
                    #(#conversions)*
                    #ident::Tumen(error) => error,
                }
            }
        }
    }
}

/// Returns the path of a derive, unless the macro provides it.
fn other_derive(path: Path) -> Result<Option<Path>> {
    let name = path.segments.last().map(|segment| segment.ident.to_string()).unwrap_or_default();
    match &*name {
        "Debug" | "Serialize" | "Deserialize" => Ok(None),
        "Error" => {
            Err(Error::new_spanned(path, "#[tumen::typed_error] implements Error and Display; remove this"))
        }
        "Clone" | "Copy" | "PartialEq" | "Eq" | "Hash" => Err(Error::new_spanned(
            path,
            format!(
                "the enum also holds a tumen::Error, which is not {name}; remove this, and compare with `matches!`"
            ),
        )),
        _ => Ok(Some(path)),
    }
}

/// Removes `#[error(..)]` from a variant, and returns its text and status.
fn options(variant: &mut Variant) -> Result<(Option<LitStr>, u16)> {
    let attributes = take(&mut variant.attrs, "error");
    let Some(attribute) = at_most_one(&attributes)? else { return Ok((None, DEFAULT_STATUS)) };
    attribute.parse_args_with(|input: ParseStream<'_>| {
        let text: Option<LitStr> = input.parse()?;
        input.parse::<Option<Token![,]>>()?;
        if input.is_empty() {
            return Ok((text, DEFAULT_STATUS));
        }
        if !input.fork().parse::<Ident>().is_ok_and(|name| name == "status") {
            return Err(input.error(USAGE));
        }
        let _: Ident = input.parse()?;
        let _: Token![=] = input.parse()?;
        let status: LitInt = input.parse()?;
        input.parse::<Option<Token![,]>>()?;
        match status.base10_parse() {
            Ok(number @ 400..=599) => Ok((text, number)),
            _ => Err(Error::new_spanned(status, "the HTTP status of an error is between 400 and 599")),
        }
    })
}

fn display_arm(variant: &Variant, text: Option<LitStr>) -> TokenStream {
    let ident = &variant.ident;
    let fields = variant.fields.members().map(|member| match member {
        Member::Named(name) => quote!(#name),
        Member::Unnamed(index) => {
            let span = text.as_ref().map_or(index.span, LitStr::span);
            let name = format_ident!("_{}", index.index, span = span);
            quote!(#index: #name)
        }
    });
    let pattern = quote!(Self::#ident { #(#fields),* });
    match text {
        Some(text) => {
            let text = LitStr::new(&name_positions(&text.value()), text.span());
            quote!(#pattern => ::core::write!(__formatter, #text),)
        }
        None => quote!(#pattern => ::core::fmt::Debug::fmt(self, __formatter),),
    }
}

/// Turns `{0}` into `{_0}`, the name of the variable.
fn name_positions(text: &str) -> String {
    let mut named = String::new();
    let mut is_open = false;
    for letter in text.chars() {
        if is_open && letter.is_ascii_digit() {
            named.push('_');
        }
        is_open = letter == '{' && !is_open;
        named.push(letter);
    }
    named
}
