//! What methods and hooks have in common: their attributes, their context, and the way in which a handler calls them.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Error, FnArg, ImplItemFn, PatType, PathSegment, Result, ReturnType, Signature, Type};

use super::Target;
use crate::tokens::{at, take};

/// The attributes of a function that the macro reads and the compiler doesn't know.
pub(super) struct Options {
    pub(super) http: Vec<Attribute>,
    pub(super) was: Vec<Attribute>,
    pub(super) returned: Vec<Attribute>,
    /// For each parameter after `self`.
    pub(super) parameters: Vec<ParameterOptions>,
}

pub(super) struct ParameterOptions {
    pub(super) default: Vec<Attribute>,
    pub(super) was: Vec<Attribute>,
    pub(super) serde: Vec<Attribute>,
    pub(super) doc: Vec<Attribute>,
}

impl Options {
    pub(super) fn take(function: &mut ImplItemFn) -> Self {
        let parameters = function.sig.inputs.iter_mut().filter_map(|input| match input {
            FnArg::Typed(PatType { attrs, .. }) => Some(ParameterOptions {
                default: take(attrs, "default"),
                was: take(attrs, "was"),
                serde: take(attrs, "serde"),
                doc: take(attrs, "doc"),
            }),
            FnArg::Receiver(_) => None,
        });
        let parameters = parameters.collect();
        let attributes = &mut function.attrs;
        Self {
            http: take(attributes, "http"),
            was: take(attributes, "was"),
            returned: take(attributes, "returned"),
            parameters,
        }
    }

    /// Refuses the attributes of a message on a function that is none.
    pub(super) fn check_no_message(&self, why: &str) -> Result<()> {
        let of_parameters = self.parameters.iter().flat_map(|it| [&it.default, &it.was, &it.serde]);
        match [&self.http, &self.was].into_iter().chain(of_parameters).flatten().next() {
            Some(attribute) => Err(Error::new_spanned(attribute, format!("{why}; remove this attribute"))),
            None => Ok(()),
        }
    }
}

pub(super) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(path) => path.path.segments.last(),
        Type::Group(group) => last_segment(&group.elem),
        _ => None,
    }
}

/// The parameters after `self`.
pub(super) fn parameters(signature: &Signature) -> impl Iterator<Item = &PatType> {
    signature.inputs.iter().filter_map(|input| match input {
        FnArg::Typed(parameter) => Some(parameter),
        FnArg::Receiver(_) => None,
    })
}

/// True if the parameter has the type with this name, or is a reference to it.
pub(super) fn has_type(parameter: &PatType, name: &str) -> bool {
    let ty = if let Type::Reference(reference) = &*parameter.ty { &reference.elem } else { &parameter.ty };
    last_segment(ty).is_some_and(|segment| segment.ident == name)
}

pub(super) fn is_context(parameter: &PatType) -> bool {
    has_type(parameter, "EntityContext")
}

/// Passes the variable `returned` to a parameter that takes it by value or by reference.
pub(super) fn returned_argument(parameter: &PatType) -> TokenStream {
    if matches!(*parameter.ty, Type::Reference(_)) { quote!(&returned) } else { quote!(returned) }
}

/// Place of the return type, or of the name if there is none.
pub(super) fn output_span(signature: &Signature) -> Span {
    at(match &signature.output {
        ReturnType::Type(_, ty) => ty.span(),
        ReturnType::Default => signature.ident.span(),
    })
}

/// Returns `<T as Returns<..>>` for the return type. The compiler finds out whether that is a `Result`, so aliases work.
pub(super) fn returns(target: &Target, signature: &Signature) -> TokenStream {
    let ty = match &signature.output {
        ReturnType::Type(_, ty) => target.resolve(ty),
        ReturnType::Default => quote!(()),
    };
    quote_spanned! {output_span(signature)=>
        <#ty as ::tumen::__private::Returns<{
            #[allow(unused_imports)]
            use ::tumen::__private::IsNoResult as _;
            ::tumen::__private::ReturnType::<#ty>::IS_RESULT
        }>>
    }
}

/// Returns the call of a function with `self` and these arguments.
pub(super) fn call(signature: &Signature, arguments: &[TokenStream]) -> TokenStream {
    let name = &signature.ident;
    let wait = signature.asyncness.map(|_| quote!(.await));
    quote_spanned!(at(name.span())=> Self::#name(self, #(#arguments),*) #wait)
}

/// As [`call`], as an expression of the type `tumen::Result`.
pub(super) fn fallible_call(
    target: &Target,
    signature: &Signature,
    arguments: &[TokenStream],
) -> TokenStream {
    let returns = returns(target, signature);
    let call = call(signature, arguments);
    quote_spanned!(output_span(signature)=> #returns::into_result(#call).map_err(::tumen::__private::MethodError::into_error))
}
