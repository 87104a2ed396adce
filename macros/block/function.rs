//! What methods and hooks have in common: their attributes, their context, and the way in which a handler calls them.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, FnArg, GenericArgument, ImplItemFn, PatType, PathArguments, PathSegment, Result,
    ReturnType, Signature, Type,
};

use super::Target;
use crate::tokens::{at, take};

/// The attributes of a function that the macro reads and the compiler doesn't know.
pub(crate) struct Options {
    pub(crate) http: Vec<Attribute>,
    pub(crate) was: Vec<Attribute>,
    pub(crate) idempotent: Vec<Attribute>,
    pub(crate) deadline: Vec<Attribute>,
    pub(crate) ends_with_caller: Vec<Attribute>,
    pub(crate) limit: Vec<Attribute>,
    pub(crate) returned: Vec<Attribute>,
    pub(crate) waits: Vec<Attribute>,
    /// For each parameter after `self`.
    pub(crate) parameters: Vec<ParameterOptions>,
}

pub(crate) struct ParameterOptions {
    pub(crate) default: Vec<Attribute>,
    pub(crate) was: Vec<Attribute>,
    pub(crate) serde: Vec<Attribute>,
    pub(crate) doc: Vec<Attribute>,
}

impl Options {
    pub(crate) fn take(function: &mut ImplItemFn) -> Self {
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
            idempotent: take(attributes, "idempotent"),
            deadline: take(attributes, "deadline"),
            ends_with_caller: take(attributes, "ends_with_caller"),
            limit: take(attributes, "limit"),
            returned: take(attributes, "returned"),
            waits: take(attributes, "waits"),
            parameters,
        }
    }

    /// Rejects the attributes of a message on a function that is not a message.
    pub(crate) fn check_no_message(&self, why: &str) -> Result<()> {
        let of_parameters = self.parameters.iter().flat_map(|it| [&it.default, &it.was, &it.serde]);
        let own = [
            &self.http,
            &self.was,
            &self.idempotent,
            &self.deadline,
            &self.ends_with_caller,
            &self.limit,
            &self.waits,
        ];
        match own.into_iter().chain(of_parameters).flatten().next() {
            Some(attribute) => Err(Error::new_spanned(attribute, format!("{why}; remove this attribute"))),
            None => Ok(()),
        }
    }
}

pub(crate) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(path) => path.path.segments.last(),
        Type::Group(group) => last_segment(&group.elem),
        _ => None,
    }
}

/// The parameters after `self`.
pub(crate) fn parameters(signature: &Signature) -> impl Iterator<Item = &PatType> {
    signature.inputs.iter().filter_map(|input| match input {
        FnArg::Typed(parameter) => Some(parameter),
        FnArg::Receiver(_) => None,
    })
}

/// True if the parameter has the type with this name, or is a reference to it.
pub(crate) fn has_type(parameter: &PatType, name: &str) -> bool {
    let ty = if let Type::Reference(reference) = &*parameter.ty { &reference.elem } else { &parameter.ty };
    last_segment(ty).is_some_and(|segment| segment.ident == name)
}

/// Returns the `T` of a parameter whose type is `name<T>`.
pub(crate) fn type_argument<'a>(parameter: &'a PatType, name: &str) -> Option<&'a Type> {
    let segment = last_segment(&parameter.ty).filter(|segment| segment.ident == name)?;
    let PathArguments::AngleBracketed(generics) = &segment.arguments else { return None };
    let GenericArgument::Type(ty) = generics.args.first()? else { return None };
    Some(ty)
}

pub(crate) fn is_context(parameter: &PatType) -> bool {
    // An application may have a `Context` of its own, which a message takes by value.
    let is_reference = matches!(*parameter.ty, Type::Reference(_));
    has_type(parameter, "EntityContext")
        || (is_reference
            && ["ChildContext", "Context", "EffectContext", "EffectContextOf"]
                .iter()
                .any(|name| has_type(parameter, name)))
}

/// Passes the variable `cx`, if the parameter is a context. The compiler reports that of another actor at the parameter.
pub(crate) fn context_argument(parameter: &PatType) -> Option<TokenStream> {
    is_context(parameter).then(|| quote_spanned!(at(parameter.ty.span())=> cx))
}

/// Passes the variable `returned` to a parameter that takes it by value or by reference.
pub(crate) fn returned_argument(parameter: &PatType) -> TokenStream {
    if matches!(*parameter.ty, Type::Reference(_)) { quote!(&returned) } else { quote!(returned) }
}

/// Place of the return type, or of the name if there is none.
pub(crate) fn output_span(signature: &Signature) -> Span {
    at(match &signature.output {
        ReturnType::Type(_, ty) => ty.span(),
        ReturnType::Default => signature.ident.span(),
    })
}

/// Returns `<T as Returns<..>>` for the return type. The compiler finds out whether that is a `Result`, so aliases work.
pub(crate) fn returns(target: &Target, signature: &Signature) -> TokenStream {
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

/// Returns the call of a function with these arguments, after `self` if it has a receiver.
pub(crate) fn call(signature: &Signature, arguments: &[TokenStream]) -> TokenStream {
    let name = &signature.ident;
    let wait = signature.asyncness.map(|_| quote!(.await));
    let receiver = signature.receiver().map(|_| quote_spanned!(at(name.span())=> self,));
    quote_spanned!(at(name.span())=> Self::#name(#receiver #(#arguments),*) #wait)
}

/// As [`call`], as an expression of the type `tumen::Result`.
pub(crate) fn fallible_call(
    target: &Target,
    signature: &Signature,
    arguments: &[TokenStream],
) -> TokenStream {
    let returns = returns(target, signature);
    let call = call(signature, arguments);
    quote_spanned!(output_span(signature)=> #returns::into_result(#call).map_err(::tumen::__private::MethodError::into_error))
}
