//! `#[index]`: declares an index with a method as its function, and adds the lookup `by_…` to the result of `Node::find`.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::token::Paren;
use syn::{
    Attribute, Error, Expr, ImplItemFn, LitInt, Meta, ReceiverKind, Result, ReturnType, Signature, Stmt,
    Type, parenthesized,
};

use crate::block::Target;
use crate::block::function::{Options, output_span};
use crate::tokens::{at_most_one, copy, doc_text, take};

#[derive(Default)]
pub(super) struct Indexes {
    /// The statements that add them to `handlers`.
    pub(super) registrations: TokenStream,
    pub(super) lookups: TokenStream,
}

/// The options of the attribute.
#[derive(Default)]
struct IndexOptions {
    /// The call that sets the version.
    version: Option<TokenStream>,
    /// The method whose name and tokens the fingerprint keeps.
    former: Option<ImplItemFn>,
}

pub(super) fn is_index(function: &ImplItemFn) -> bool {
    function.attrs.iter().any(|attribute| attribute.path().is_ident("index"))
}

impl Indexes {
    pub(super) fn add(&mut self, target: &Target, function: &mut ImplItemFn) -> Result<()> {
        let marks = take(&mut function.attrs, "index");
        let http = take(&mut function.attrs, "http");
        let options = Options::take(function);
        options.check_no_message("an index is no message")?;
        if let Some(returned) = options.returned.first() {
            return Err(Error::new_spanned(returned, "an index is no message; remove this attribute"));
        }
        let IndexOptions { version, former } =
            at_most_one(&marks)?.map(parse_options).transpose()?.unwrap_or_default();
        let http =
            at_most_one(&http)?.map(|it| it.meta.require_path_only().map(|_| quote!(.http()))).transpose()?;
        let output = target.resolve(output_of(&function.sig)?);

        let first = former.as_ref().unwrap_or(&*function);
        let first_name = first.sig.ident.unraw().to_string();
        let mut source = String::new();
        write_source(first.sig.output.to_token_stream(), &mut source);
        write_source(first.block.to_token_stream(), &mut source);

        let ty = &target.ty;
        let method = &function.sig.ident;
        let name = method.unraw().to_string();
        let description = doc_text(&function.attrs);
        let span = output_span(&function.sig);
        let output = with_static_lifetimes(output);
        let value = quote_spanned!(span=> <#output as ::tumen::index::IndexValues>::Value);
        let constructor = if function.sig.inputs.len() == 1 {
            quote_spanned!(span=> new(#name, |entity, values| values.add(<#ty>::#method(entity))))
        } else {
            quote_spanned!(span=> with_key(#name, |entity, key, values| values.add(<#ty>::#method(entity, key))))
        };
        // After an edit under `was`, the fingerprint no longer covers the code.
        let is_plain = former.is_none()
            && matches!(&function.block.stmts[..], [Stmt::Expr(value, None)] if is_plain_field(value));
        let plain = is_plain.then(|| quote!(.plain()));
        let index = quote_spanned! {span=>
            ::tumen::index::Index::<#ty, #value>::#constructor
                .was(#first_name).source(#source).describe(#description) #version #http #plain
        };

        let cfg = copy(&function.attrs, "cfg");
        self.registrations.extend(quote!(#(#cfg)* let handlers = handlers.index(#index);));

        let via = target.item("Methods");
        let visibility = &function.vis;
        let lookup = format_ident!("by_{name}", span = method.span());
        let doc = format!("Finds entities by their index `{name}`.\n\n{description}");
        self.lookups.extend(quote! {
            #(#cfg)*
            impl #via<::tumen::Node> {
                #[doc = #doc]
                #visibility fn #lookup(&self, values: impl ::tumen::index::Match<#value>) -> ::tumen::index::Lookup<#value> {
                    #index.find(&self.0, values)
                }
            }
        });
        Ok(())
    }
}

/// Returns whether an expression only reads fields of `self`, and so calls no code that could change.
fn is_plain_field(value: &Expr) -> bool {
    match value {
        Expr::Path(path) => path.path.is_ident("self"),
        Expr::Field(field) => is_plain_field(&field.base),
        Expr::Reference(reference) => is_plain_field(&reference.expr),
        Expr::Tuple(tuple) => tuple.elems.iter().all(is_plain_field),
        _ => false,
    }
}

fn parse_options(attribute: &Attribute) -> Result<IndexOptions> {
    const USAGE: &str = "write #[index], #[index(version = 2)], or the whole former method as in \
        #[index(was(fn due(&self) -> u64 { self.due }))]";
    let mut options = IndexOptions::default();
    if matches!(attribute.meta, Meta::Path(_)) {
        return Ok(options);
    }

    attribute.parse_nested_meta(|option| {
        if option.path.is_ident("version") && options.version.is_none() {
            let version: LitInt = option.value()?.parse()?;
            options.version = Some(quote!(.version(#version)));
        } else if option.path.is_ident("was") && options.former.is_none() && option.input.peek(Paren) {
            let method;
            parenthesized!(method in option.input);
            options.former = Some(method.parse().map_err(|why| Error::new(why.span(), USAGE))?);
        } else {
            return Err(option.error(USAGE));
        }
        Ok(())
    })?;
    Ok(options)
}

fn output_of(signature: &Signature) -> Result<&Type> {
    let only_reads =
        signature.receiver().is_some_and(|it| matches!(it.kind, ReceiverKind::Reference(_, _, None)));
    // A result that borrows from the key needs a named lifetime.
    let is_generic = signature.generics.params.len() > signature.generics.lifetimes().count();
    let is_plain = signature.inputs.len() <= 2 && signature.asyncness.is_none() && !is_generic;
    match &signature.output {
        ReturnType::Type(_, ty) if matches!(**ty, Type::ImplTrait(_)) => {
            Err(Error::new_spanned(ty, "an index names its type; collect the values into a `Vec`"))
        }
        ReturnType::Type(_, ty) if only_reads && is_plain => Ok(ty),
        _ => Err(Error::new_spanned(
            signature,
            "an index takes `&self`, and `key: &str` if it needs it, and returns its values, as in `fn due(&self) -> Option<u64>`",
        )),
    }
}

/// Appends tokens in a form that depends on neither the compiler nor the layout. A change of this form rebuilds all indexes.
fn write_source(tokens: TokenStream, into: &mut String) {
    for token in tokens {
        let TokenTree::Group(group) = token else {
            into.push(' ');
            into.push_str(&token.to_string());
            continue;
        };
        let [open, close] = match group.delimiter() {
            Delimiter::Parenthesis => ["(", ")"],
            Delimiter::Brace => ["{", "}"],
            Delimiter::Bracket => ["[", "]"],
            Delimiter::None => ["", ""],
        };
        into.push_str(open);
        write_source(group.stream(), into);
        // rustfmt adds and removes trailing commas.
        into.truncate(into.trim_end_matches(" ,").len());
        into.push_str(close);
    }
}

/// Replaces the lifetimes that a return type borrows from `self`, so that it can be named elsewhere.
fn with_static_lifetimes(ty: TokenStream) -> TokenStream {
    let is_quote = |token: &TokenTree| matches!(token, TokenTree::Punct(it) if it.as_char() == '\'');
    let mut tokens = ty.into_iter().peekable();
    let mut replaced = TokenStream::new();
    while let Some(token) = tokens.next() {
        replaced.extend(match token {
            TokenTree::Punct(it) if it.as_char() == '&' && !tokens.peek().is_some_and(is_quote) => {
                quote!(&'static)
            }
            TokenTree::Group(it) => {
                Group::new(it.delimiter(), with_static_lifetimes(it.stream())).into_token_stream()
            }
            _ if is_quote(&token) => {
                tokens.next();
                quote!('static)
            }
            _ => token.into(),
        });
    }
    replaced
}
