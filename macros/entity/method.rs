//! A method that is a message: the struct of its parameters, its handler and its registration.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, Ident, ImplItemFn, Index, Member, Meta, Pat, PatType, ReceiverKind, Result,
    ReturnType, Signature, Visibility, parse_quote,
};

use super::former_name::{self, Form};
use super::function::{self, Options, ParameterOptions};
use super::{Target, check_name, check_spelling, hook, question_marks};
use crate::tokens::{at, at_most_one, copy, doc_text};

/// The methods that Rust finds on an `EntityRef` before it looks at the typed calls.
const RESERVED: [&str; 23] = [
    "call",
    "call_with",
    "clone",
    "clone_from",
    "clone_into",
    "into",
    "key",
    "last_event",
    "query",
    "query_for_watch",
    "query_replica",
    "replica",
    "send",
    "send_after",
    "send_with",
    "sender",
    "sender_after",
    "sender_with",
    "to_owned",
    "try_into",
    "watch",
    "with_idempotency_key",
    "with_options",
];

pub(super) struct Method {
    pub(super) name: Ident,
    pub(super) wire_name: String,
    pub(super) visibility: Visibility,
    pub(super) cfg: Vec<Attribute>,
    pub(super) doc: Vec<Attribute>,
    pub(super) is_query: bool,
    pub(super) parameters: Vec<Parameter>,
    pub(super) form: Form,
    routes: Vec<String>,
    pub(super) signature: Signature,
}

pub(super) struct Parameter {
    pub(super) name: Ident,
    pub(super) ty: TokenStream,
    /// Its field in the struct.
    pub(super) member: Member,
    wire_name: String,
    default: Option<TokenStream>,
    serde: Vec<Attribute>,
    doc: String,
}

impl Method {
    pub(super) fn parse(target: &Target, method: &mut ImplItemFn, options: &Options) -> Result<Self> {
        question_marks::widen(method);
        method.attrs.push(parse_quote!(#[allow(clippy::needless_pass_by_value, clippy::unit_arg)]));
        let signature = &method.sig;
        let name = method.sig.ident.unraw().to_string();
        let is_query = check_signature(signature)?;
        let sent: Vec<_> = function::parameters(signature)
            .zip(&options.parameters)
            .filter(|(parameter, _)| !function::is_context(parameter))
            .collect();
        let (wire_name, form) = match at_most_one(&options.was)? {
            Some(was) => former_name::parse(was, &target.kind, !sent.is_empty())?,
            None => (format!("{}.{name}", target.kind), Form::Named),
        };
        let parameters = sent.into_iter().enumerate().map(|(at, (parameter, options))| {
            Parameter::parse(target, parameter, options, (form == Form::Tuple).then_some(at))
        });
        let route = |http: &Attribute| match http.meta {
            Meta::Path(_) => check_name(&syn::LitStr::new(&name, http.span()), "a route"),
            _ => check_name(&http.parse_args()?, "a route"),
        };
        Ok(Self {
            name: signature.ident.clone(),
            wire_name,
            visibility: method.vis.clone(),
            cfg: copy(&method.attrs, "cfg"),
            doc: copy(&method.attrs, "doc"),
            is_query,
            parameters: parameters.collect::<Result<_>>()?,
            form,
            routes: options.http.iter().map(route).collect::<Result<_>>()?,
            signature: signature.clone(),
        })
    }

    /// Name of the struct with the parameters.
    pub(super) fn parameters_type(&self) -> Ident {
        format_ident!("__{}", self.name, span = at(self.name.span()))
    }

    pub(super) fn message_type(&self, Target { ty, .. }: &Target) -> TokenStream {
        let parameters = self.parameters_type();
        quote!(::tumen::__private::MethodMessage<#ty, #parameters>)
    }

    /// Returns the struct with the parameters, and the implementations that make it a message with a handler.
    pub(super) fn message(&self, target: &Target) -> TokenStream {
        let Self { cfg, wire_name, signature, .. } = self;
        let ty = &target.ty;
        let parameters = self.parameters_type();
        let message = self.message_type(target);
        let mut sent = self.parameters.iter().map(|Parameter { member, .. }| quote!(message.0.#member));
        let arguments = function::parameters(signature).filter_map(|parameter| {
            if function::is_context(parameter) { Some(quote!(cx)) } else { sent.next() }
        });
        let call = function::fallible_call(target, signature, &arguments.collect::<Vec<_>>());
        let (handler, head) = match (self.is_query, signature.asyncness) {
            (true, None) => (quote!(EntityQuery), quote!(fn query(&self, message: #message))),
            (true, Some(_)) => (quote!(EntityAsyncQuery), quote!(async fn answer(&self, message: #message))),
            (false, _) => (
                quote!(EntityHandler),
                quote!(async fn handle(&mut self, message: #message, cx: &mut ::tumen::EntityContext<Self>)),
            ),
        };
        let head = located(head, at(self.name.span()));
        let returns = function::returns(target, signature);
        let declaration = self.declaration();
        let span = function::output_span(signature);
        quote_spanned! {span=>
            #declaration

            #(#cfg)*
            impl ::tumen::__private::Method<#parameters> for #ty {
                type Reply = #returns::Reply;
                type Error = #returns::Error;
                const NAME: &'static str = #wire_name;
            }

            #(#cfg)*
            impl ::tumen::#handler<#message> for #ty {
                #[allow(unused_variables)]
                #head -> ::tumen::Result<<#message as ::tumen::Message>::Reply> {
                    #call
                }
            }
        }
    }

    fn declaration(&self) -> TokenStream {
        let Self { cfg, visibility, .. } = self;
        let name = self.parameters_type();
        let mut fields = Vec::new();
        let mut defaults = Vec::new();
        for (position, Parameter { ty, member, wire_name, default, serde, .. }) in
            self.parameters.iter().enumerate()
        {
            let function = format_ident!("default_{position}");
            let path = format!("{name}::{function}");
            defaults.extend(default.as_ref().map(|value| quote!(fn #function() -> #ty { #value })));
            let default = default.as_ref().map(|_| quote!(#[serde(default = #path)]));
            // serde reports a type that it cannot read at the field's first token.
            let span = at(ty.span());
            fields.push(match member {
                Member::Named(_) => quote_spanned!(span=> #[serde(rename = #wire_name)] #default #(#serde)* #visibility #member: #ty),
                Member::Unnamed(_) => quote!(#default #(#serde)* #visibility #ty),
            });
        }
        let fields = match self.form {
            Form::Named => quote!({ #(#fields),* }),
            Form::Tuple => quote!((#(#fields),*);),
            Form::Unit => quote!(;),
        };
        let expecting = format!("the parameters of {}", self.name.unraw());
        quote_spanned! {name.span()=>
            #(#cfg)*
            #[derive(::tumen::__private::serde::Serialize, ::tumen::__private::serde::Deserialize)]
            #[serde(crate = "::tumen::__private::serde", expecting = #expecting)]
            #visibility struct #name #fields

            #(#cfg)*
            impl #name { #(#defaults)* }
        }
    }

    /// Returns a statement that adds the message to `handlers`.
    pub(super) fn registration(&self, target: &Target) -> TokenStream {
        let Self { cfg, routes, .. } = self;
        let message = self.message_type(target);
        let (plain, http) = match self.is_query {
            true => (quote!(queries), quote!(queries_http)),
            false => (quote!(handles), quote!(handles_http)),
        };
        let text = doc_text(&self.doc);
        let parameters = self.parameters_type();
        let documented = self.parameters.iter().filter(|parameter| !parameter.doc.is_empty());
        let documented = documented.map(|Parameter { wire_name, doc, .. }| quote!((#wire_name, #doc)));
        let describe = quote!(describe::<#parameters>(#text, &[#(#documented),*]));
        quote!(#(#cfg)* let handlers = handlers.#plain::<#message>() #(.#http::<#message>(#routes).#describe)*;)
    }
}

impl Parameter {
    /// `position` is its place in a tuple struct.
    fn parse(
        target: &Target,
        parameter: &PatType,
        options: &ParameterOptions,
        position: Option<usize>,
    ) -> Result<Self> {
        let Pat::Ident(pattern) = &*parameter.pat else {
            return Err(Error::new_spanned(
                &parameter.pat,
                "a parameter travels under its name, so give it one",
            ));
        };
        if let Some(cfg) = copy(&parameter.attrs, "cfg").first() {
            return Err(Error::new_spanned(
                cfg,
                "a message has the same parameters on all nodes; put #[cfg] on the method",
            ));
        }
        check_owned(parameter.ty.to_token_stream(), "a parameter")?;
        let wire_name = match at_most_one(&options.was)? {
            Some(was) => was.parse_args_with(Ident::parse_any)?,
            None => pattern.ident.clone(),
        };
        let default = match at_most_one(&options.default)? {
            Some(Attribute { meta: Meta::Path(path), .. }) => {
                Some(quote_spanned!(at(path.span())=> ::core::default::Default::default()))
            }
            Some(default) => Some(crate::tokens::replace_self(
                default.parse_args::<Expr>()?.into_token_stream(),
                &target.ty,
            )),
            None => None,
        };
        // A parameter that is no longer used keeps its name. One that `#[was]` names keeps its underscores.
        let wire_name = wire_name.unraw().to_string();
        let unused = wire_name.strip_prefix('_').filter(|_| options.was.is_empty());
        Ok(Self {
            name: pattern.ident.clone(),
            ty: target.resolve(&parameter.ty),
            member: position.map_or_else(|| pattern.ident.clone().into(), |at| Index::from(at).into()),
            wire_name: unused.unwrap_or(&wire_name).to_owned(),
            default,
            serde: options.serde.clone(),
            doc: doc_text(&options.doc),
        })
    }
}

/// Returns whether the method is a query.
fn check_signature(signature: &Signature) -> Result<bool> {
    let name = &signature.ident;
    if RESERVED.iter().any(|reserved| name.unraw() == reserved) {
        return Err(Error::new_spanned(
            name,
            format!(
                "EntityRef has a method `{name}`, so no call would reach this one; rename it. #[http(\"{name}\")] gives it \
                 the route `{name}`"
            ),
        ));
    }
    check_spelling(name, &hook::NAMES[2..])?;
    if !signature.generics.params.is_empty() {
        return Err(Error::new_spanned(
            &signature.generics,
            format!("a message cannot be generic; {HELPERS}"),
        ));
    }
    if let ReturnType::Type(_, ty) = &signature.output {
        check_owned(ty.to_token_stream(), "a reply")?;
    }
    let Some(ReceiverKind::Reference(_, _, mutability)) = signature.receiver().map(|receiver| &receiver.kind)
    else {
        return Err(Error::new_spanned(
            signature.receiver(),
            format!("a handler takes `&mut self`, and a query `&self`; {HELPERS}"),
        ));
    };
    match function::parameters(signature).find(|parameter| function::is_context(parameter)) {
        Some(context) if mutability.is_none() => Err(Error::new_spanned(
            context,
            "a method with `&self` is a query, which has no context; take `&mut self`, or remove this parameter",
        )),
        _ => Ok(mutability.is_none()),
    }
}

const HELPERS: &str = "a method that is no message belongs in another `impl` block";

/// Refuses references, lifetimes and `impl Trait` at any depth.
fn check_owned(ty: TokenStream, what: &str) -> Result<()> {
    ty.into_iter().try_for_each(|token| match &token {
        TokenTree::Group(group) => check_owned(group.stream(), what),
        _ if matches!(&*token.to_string(), "&" | "'" | "impl") => Err(Error::new_spanned(
            token,
            format!("{what} travels between nodes, so it needs an owned type such as `String`; {HELPERS}"),
        )),
        _ => Ok(()),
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
