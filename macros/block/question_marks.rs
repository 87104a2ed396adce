//! Lets `?` pass on any error in a method that returns a `Result`, and in the tasks that it spawns.
//!
//! Where Rust has a conversion, `?` uses it as always. Any other error becomes a `tumen::Error` first. `From` cannot do that:
//! a type that converts from all errors cannot be an error itself.

use quote::quote_spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Block, Expr, ExprMethodCall, ExprTry, FnArg, Ident, ImplItemFn, Item, Pat, PatIdent, ReturnType, Type,
    parse_quote,
};

use super::function::last_segment;
use crate::tokens::at;

pub(crate) fn widen(function: &mut ImplItemFn) {
    if let Some(context) = function.sig.inputs.iter().find_map(context_name) {
        widen_tasks(&mut function.block, context);
    }

    if let ReturnType::Type(_, output) = &function.sig.output
        && last_segment(output).is_some_and(|segment| segment.ident == "Result")
    {
        widen_block(&mut function.block, output);
    }
}

/// Widens each `?` that leaves this block, whose type is `output`.
pub(crate) fn widen_block(block: &mut Block, output: &Type) {
    QuestionMarks { output }.visit_block_mut(block);
}

/// Returns the name of a parameter that is a context with the method `spawn`.
pub(crate) fn context_name(parameter: &FnArg) -> Option<&Ident> {
    let FnArg::Typed(parameter) = parameter else { return None };
    let Pat::Ident(name) = &*parameter.pat else { return None };
    let Type::Reference(reference) = &*parameter.ty else { return None };

    let ty = &last_segment(&reference.elem)?.ident;
    if ty == "Context" || ty == "ChildContext" || ty == "EntityContext" { Some(&name.ident) } else { None }
}

/// Widens the block of each `context.spawn(name, async { .. })` and its variants. The type of any other async block is unknown here.
fn widen_tasks(body: &mut Block, context: &Ident) {
    SpawnedTasks { context, is_shadowed: false }.visit_block_mut(body);
}

struct SpawnedTasks<'a> {
    context: &'a Ident,
    /// True once the name may mean something else, whose `spawn` takes other futures.
    is_shadowed: bool,
}

impl VisitMut for SpawnedTasks<'_> {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        if !self.is_shadowed
            && ["spawn", "ensure_task", "spawn_then"].iter().any(|name| call.method == name)
            && matches!(&*call.receiver, Expr::Path(receiver) if receiver.path.is_ident(self.context))
            && let Some(Expr::Async(task)) = call.args.iter_mut().nth(1)
        {
            widen_block(&mut task.block, &parse_quote!(::tumen::Result<()>));
            return;
        }

        visit_mut::visit_expr_method_call_mut(self, call);
    }

    fn visit_pat_ident_mut(&mut self, binding: &mut PatIdent) {
        self.is_shadowed |= binding.ident == *self.context;
        visit_mut::visit_pat_ident_mut(self, binding);
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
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
                    use ::tumen::__private::{
                        ConvertBoxed as _, ConvertDirectly as _, ConvertThroughError as _, ConvertToText as _, ConvertWithSources as _,
                    };
                    let __conversion = ::tumen::__private::conversion::<_, #output>(&__error);
                    return ::core::result::Result::Err((&&&&&__conversion).convert(__error));
                }
            })
        });
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
