//! A method that is a message: its checks, and the struct of its parameters.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, Ident, ImplItemFn, Index, Member, Meta, Pat, PatType, ReceiverKind, Result,
    ReturnType, Signature, Visibility, parse_quote,
};

use super::actor::Actor;
use super::former_name::{self, Form};
use super::function::{self, Options, ParameterOptions};
use super::route::Route;
use super::{Target, advice, deadlines, handler, limits, question_marks, stream, waits};
use crate::tokens::{at, at_most_one, copy, doc_text};

pub(crate) struct Method {
    pub(crate) name: Ident,
    pub(crate) wire_name: String,
    pub(crate) visibility: Visibility,
    pub(crate) cfg: Vec<Attribute>,
    pub(crate) doc: Vec<Attribute>,
    pub(crate) is_query: bool,
    /// True for a query with `#[waits]`.
    pub(super) waits: bool,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) form: Form,
    pub(super) routes: Vec<Route>,
    pub(super) is_idempotent: bool,
    /// The constants that say how long its calls last.
    pub(super) deadlines: TokenStream,
    /// The name in its `#[limit]`.
    pub(super) own_limit: Option<String>,
    /// True if the key of a call has to reach the handler.
    pub(super) needs_key: bool,
    /// The `T` of a parameter `ReplyTo<T>`.
    pub(super) later_reply: Option<TokenStream>,
    /// The `T` of a parameter `StreamTo<T>`.
    pub(crate) stream_item: Option<TokenStream>,
    pub(crate) signature: Signature,
}

pub(crate) struct Parameter {
    pub(crate) name: Ident,
    pub(crate) ty: TokenStream,
    /// Its field in the struct.
    pub(crate) member: Member,
    pub(crate) wire_name: String,
    pub(crate) default: Option<TokenStream>,
    pub(super) serde: Vec<Attribute>,
    pub(super) doc: String,
}

impl Method {
    pub(crate) fn parse(target: &Target, method: &mut ImplItemFn, options: &Options) -> Result<Self> {
        let parsed = Self::parse_any(target, method, options);
        let only_reads = check_signature(target.actor, &method.sig)?;
        let parsed = parsed?;
        let is_query = only_reads && parsed.stream_item.is_none();
        Ok(Self { is_query, waits: waits::parse(target.actor, is_query, options)?, ..parsed })
    }

    /// As [`Self::parse`], for a function with any name and receiver.
    pub(crate) fn parse_any(target: &Target, method: &mut ImplItemFn, options: &Options) -> Result<Self> {
        question_marks::widen(method);
        method.attrs.push(parse_quote!(#[allow(clippy::needless_pass_by_value, clippy::unit_arg)]));

        let signature = &method.sig;
        let name = method.sig.ident.unraw().to_string();
        let sent: Vec<_> = function::parameters(signature)
            .zip(&options.parameters)
            .filter(|(parameter, _)| {
                !function::is_context(parameter)
                    && !handler::is_reply(target.actor, parameter)
                    && !stream::is_stream(parameter)
            })
            .collect();

        let (wire_name, form) = match at_most_one(&options.was)? {
            Some(was) => former_name::parse(was, &target.kind, !sent.is_empty())?,
            None => (format!("{}.{name}", target.kind), Form::Named),
        };
        let parameters = sent.into_iter().enumerate().map(|(at, (parameter, options))| {
            Parameter::parse(target, parameter, options, (form == Form::Tuple).then_some(at))
        });

        Ok(Self {
            name: signature.ident.clone(),
            wire_name,
            visibility: method.vis.clone(),
            cfg: copy(&method.attrs, "cfg"),
            doc: copy(&method.attrs, "doc"),
            is_query: false,
            waits: false,
            is_idempotent: is_idempotent(target.actor, options)?,
            deadlines: deadlines::constants(target, options)?,
            own_limit: limits::parse(&options.limit)?,
            needs_key: handler::needs_key(target.actor, method),
            later_reply: handler::later_reply(target, signature)?,
            stream_item: stream::item_type(target, signature)?,
            parameters: parameters.collect::<Result<_>>()?,
            form,
            routes: options.http.iter().map(|http| Route::parse(http, &name)).collect::<Result<_>>()?,
            signature: signature.clone(),
        })
    }

    /// Name of the struct with the parameters.
    pub(crate) fn parameters_type(&self) -> Ident {
        format_ident!("__{}", self.name, span = at(self.name.span()))
    }

    pub(crate) fn message_type(&self, Target { ty, .. }: &Target) -> TokenStream {
        let parameters = self.parameters_type();
        quote!(::tumen::__private::MethodMessage<#ty, #parameters>)
    }

    /// Returns the constant that marks the parameters with defaults, if there are any.
    pub(super) fn marks(&self, target: &Target) -> TokenStream {
        let name = self.parameters_type();
        let mut marks = Vec::new();
        for (position, Parameter { ty, member, wire_name, default, serde, .. }) in
            self.parameters.iter().enumerate()
        {
            // serde's attributes may change how the value is written.
            if self.form == Form::Named && default.is_some() && serde.is_empty() {
                let function = format_ident!("default_{position}");
                let mark = quote_spanned!(at(ty.span())=> ::tumen::__private::mark_parameter::<#ty>);
                marks.push(quote!(#mark(encoded, #wire_name, &message.0.#member, #name::#function);));
            }
        }
        if marks.is_empty() {
            return TokenStream::new();
        }

        let message = self.message_type(target);
        quote! {
            const MARK_PARAMETERS: ::core::option::Option<::tumen::__private::MarkParameters<#message>> =
                ::core::option::Option::Some(|message, encoded| { #(#marks)* });
        }
    }

    pub(crate) fn declaration(&self) -> TokenStream {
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
}

impl Parameter {
    /// `position` is its place in a tuple struct.
    pub(crate) fn parse(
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
        let unused = if options.was.is_empty() { wire_name.strip_prefix('_') } else { None };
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

fn is_idempotent(actor: Actor, options: &Options) -> Result<bool> {
    let Some(attribute) = at_most_one(&options.idempotent)? else { return Ok(false) };
    if matches!(actor, Actor::Entity | Actor::ReplicatedWorker) {
        let why = format!("calls to this {actor} are always repeated, and count once; remove this attribute");
        return Err(Error::new_spanned(attribute, why));
    }
    attribute.meta.require_path_only().map(|_| true)
}

/// Returns whether the method is a query.
fn check_signature(actor: Actor, signature: &Signature) -> Result<bool> {
    actor.check_message_name(&signature.ident)?;
    if !signature.generics.params.is_empty() {
        return Err(Error::new_spanned(
            &signature.generics,
            format!("a message cannot be generic; {HELPERS}"),
        ));
    }
    if let ReturnType::Type(_, ty) = &signature.output {
        advice::check_reply(ty)?;
    }

    let Some(ReceiverKind::Reference(_, _, mutability)) = signature.receiver().map(|receiver| &receiver.kind)
    else {
        return Err(Error::new_spanned(
            signature.receiver(),
            format!("a handler takes `&mut self`, and a query `&self`; {HELPERS}"),
        ));
    };

    let only_reads = mutability.is_none();
    match (actor, function::parameters(signature).find(|parameter| function::is_context(parameter))) {
        (Actor::Entity, Some(context)) if only_reads => Err(Error::new_spanned(
            context,
            "a method with `&self` is a query, which has no context; take `&mut self`, or remove this parameter",
        )),
        (Actor::Entity, _) => Ok(only_reads),
        (Actor::ReplicatedWorker, None) if only_reads => Ok(signature.asyncness.is_none()),
        (Actor::ReplicatedWorker, None) => Err(Error::new_spanned(
            signature.receiver(),
            "a replicated worker keeps only what it changes with `cx.commit(self, change)`; take `cx: &mut Context<Self>`, \
             or `&self` for a query",
        )),
        _ => Ok(false),
    }
}

const HELPERS: &str = "a method that is no message belongs in another `impl` block";

/// Rejects references, lifetimes and `impl Trait` at any depth.
pub(crate) fn check_owned(ty: TokenStream, what: &str) -> Result<()> {
    ty.into_iter().try_for_each(|token| match &token {
        TokenTree::Group(group) => check_owned(group.stream(), what),
        _ if matches!(&*token.to_string(), "&" | "'" | "impl") => Err(Error::new_spanned(
            token,
            format!("{what} travels between nodes, so it needs an owned type such as `String`; {HELPERS}"),
        )),
        _ => Ok(()),
    })
}
