//! Lets `?` pass on any error in a method that returns a `Result`.
//!
//! Where Rust has a conversion, `?` uses it as always. Any other error becomes a `tumen::Error` first. `From` cannot do that:
//! a type that converts from all errors cannot be an error itself.

use quote::quote_spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ExprTry, ImplItemFn, Item, ReturnType, Type};

use super::function::last_segment;
use crate::tokens::at;

pub(crate) fn widen(function: &mut ImplItemFn) {
    if let ReturnType::Type(_, output) = &function.sig.output
        && last_segment(output).is_some_and(|segment| segment.ident == "Result")
    {
        QuestionMarks { output }.visit_block_mut(&mut function.block);
    }
}

struct QuestionMarks<'a> {
    output: &'a Type,
}

impl VisitMut for QuestionMarks<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        // A `?` in these doesn't leave the method.
        if matches!(expression, Expr::Closure(_) | Expr::Async(_) | Expr::Const(_) | Expr::TryBlock(_)) {
            return;
        }
        visit_mut::visit_expr_mut(self, expression);
        let Expr::Try(ExprTry { attrs, expr, question_token }) = expression else { return };
        let output = self.output;
        *expression = Expr::Verbatim(quote_spanned! {at(question_token.span)=>
            #(#attrs)*
            (match ::tumen::__private::QuestionMark::into_result(#expr) {
                ::core::result::Result::Ok(__value) => __value,
                ::core::result::Result::Err(__error) => {
                    #[allow(unused_imports)]
                    use ::tumen::__private::{ConvertDirectly as _, ConvertThroughError as _, ConvertToText as _};
                    let __conversion = ::tumen::__private::conversion::<_, #output>(&__error);
                    return ::core::result::Result::Err((&&&__conversion).convert(__error));
                }
            })
        });
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
