//! The hooks `on_…`. A hook may be `async` or not, may return nothing, and names only the parameters that it needs.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, ImplItemFn, Result};

use super::function::{self, Options};
use super::{Target, question_marks};
use crate::tokens::{at, copy};

/// An `async` method of an actor's trait that takes `&mut self` and the context.
pub(crate) struct Hook {
    pub(crate) name: &'static str,
    parameter: Option<Parameter>,
    output: Output,
}

/// The parameter before the context.
#[derive(Clone, Copy)]
struct Parameter {
    name: &'static str,
    ty: &'static str,
}

/// The return type of the trait's method.
#[derive(Clone, Copy)]
pub(super) enum Output {
    Nothing,
    Result,
    /// The user's hook returns an `Option` of anything that converts into bytes.
    Bytes,
}

impl Hook {
    pub(super) const fn new(name: &'static str, output: Output) -> Self {
        Self { name, parameter: None, output }
    }

    pub(super) const fn taking(self, name: &'static str, ty: &'static str) -> Self {
        Self { parameter: Some(Parameter { name, ty }), ..self }
    }

    /// Returns the trait's method, which calls the user's.
    pub(super) fn expand(
        &self,
        target: &Target,
        hook: &mut ImplItemFn,
        options: &Options,
    ) -> Result<TokenStream> {
        prepare(hook, options)?;
        let argument = self.parameter.map(|it| format_ident!("{}", it.name).into_token_stream());
        let call = self.call(target, hook, argument)?;

        let parameter = self.parameter.map(|Parameter { name, ty }| format!("{name}: {ty},"));
        let parameter: TokenStream = parameter.unwrap_or_default().parse()?;
        let output = match self.output {
            Output::Nothing => quote!(()),
            Output::Result => quote!(::tumen::Result<()>),
            Output::Bytes => quote!(::core::option::Option<::tumen::__private::Bytes>),
        };

        let cfg = copy(&hook.attrs, "cfg");
        let name = &hook.sig.ident;
        let context = target.actor.context();
        Ok(quote_spanned! {at(name.span())=>
            #(#cfg)*
            #[allow(unused_variables)]
            async fn #name(&mut self, #parameter cx: #context) -> #output {
                #call
            }
        })
    }

    /// Returns the call of the user's hook. `argument` is for its parameter that isn't the context.
    pub(crate) fn call(
        &self,
        target: &Target,
        hook: &ImplItemFn,
        mut argument: Option<TokenStream>,
    ) -> Result<TokenStream> {
        let signature = &hook.sig;
        let mistake = |span| {
            let first = self.parameter.map(|Parameter { name, ty }| format!("`{name}: {ty}` and "));
            let why = format!(
                "the hook `{}` takes `&mut self`, and may take {}`cx: &mut {}<Self>`",
                self.name,
                first.unwrap_or_default(),
                target.actor.context_name()
            );
            Error::new(span, why)
        };
        signature.receiver().ok_or_else(|| mistake(signature.ident.span()))?;

        let arguments = function::parameters(signature).map(|parameter| {
            function::context_argument(parameter)
                .or_else(|| argument.take())
                .ok_or_else(|| mistake(parameter.span()))
        });
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        let call = function::call(signature, &arguments);

        Ok(match self.output {
            Output::Nothing => call,
            Output::Result => function::fallible_call(target, signature, &arguments),
            Output::Bytes => quote_spanned! {function::output_span(signature)=>
                ::core::option::Option::map(#call, ::core::convert::Into::into)
            },
        })
    }
}

/// Checks the attributes of any function that a trait calls, and lets its `?` pass on all errors.
pub(crate) fn prepare(hook: &mut ImplItemFn, options: &Options) -> Result<()> {
    question_marks::widen(hook);
    options.check_no_message("a hook is no message")?;
    match options.returned.first() {
        Some(returned) => {
            Err(Error::new_spanned(returned, "a hook cannot have #[returned]; give the method another name"))
        }
        None => Ok(()),
    }
}
