//! Makes the compiler reject a replicated worker's handler that changes `self`. Only the primary would have that change.
//!
//! The handler needs `&mut self` for `cx.commit(self, change)`. So each other use of `self` becomes `(&*self)`.

use quote::quote_spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Expr, Ident, ImplItemFn, Item, Result, UnOp};

use crate::block::actor::Actor;
use crate::block::function::{is_context, parameters};
use crate::block::question_marks::context_name;
use crate::tokens::{at, at_most_one, take};

/// Protects a function if it is a handler, and doesn't have `#[changes_skipped]`.
pub(super) fn protect(function: &mut ImplItemFn) -> Result<()> {
    let exemptions = take(&mut function.attrs, "changes_skipped");
    if let Some(exemption) = at_most_one(&exemptions)? {
        return exemption
            .meta
            .require_path_only()
            .map(drop)
            .map_err(|_| Error::new_spanned(exemption, "#[changes_skipped] takes no arguments"));
    }

    // A hook sets up the fields that aren't replicated.
    let is_hook = Actor::ReplicatedWorker.hooks().iter().any(|hook| function.sig.ident == hook.name);
    let is_handler = !is_hook && parameters(&function.sig).any(is_context);
    if is_handler {
        let context = function.sig.inputs.iter().find_map(context_name).cloned();
        ReadOnly { context }.visit_block_mut(&mut function.block);
    }
    Ok(())
}

struct ReadOnly {
    /// The name of the handler's context.
    context: Option<Ident>,
}

impl ReadOnly {
    /// A function that receives both `self` and the context can commit.
    fn visit_operands(&mut self, operands: Vec<&mut Expr>) {
        let is_context =
            |operand: &Expr| variable_of(operand).is_some_and(|it| Some(it) == self.context.as_ref());
        let may_commit = operands.iter().any(|operand| is_context(operand));
        for operand in operands {
            let is_self = variable_of(operand).is_some_and(|variable| variable == "self");
            if !(may_commit && is_self) {
                self.visit_expr_mut(operand);
            }
        }
    }
}

impl VisitMut for ReadOnly {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        match expression {
            Expr::Path(path) if path.path.is_ident("self") => {
                let span = at(path.path.segments[0].ident.span());
                *expression = Expr::Verbatim(quote_spanned!(span=> (&*#path)));
            }
            Expr::MethodCall(call) => {
                self.visit_operands(std::iter::once(&mut *call.receiver).chain(&mut call.args).collect());
            }
            Expr::Call(call) => {
                self.visit_operands(std::iter::once(&mut *call.func).chain(&mut call.args).collect());
            }
            _ => visit_mut::visit_expr_mut(self, expression),
        }
    }

    /// Within a nested item, `self` is another value.
    fn visit_item_mut(&mut self, _: &mut Item) {}
}

/// Returns the `cx` of `cx` and of `&mut *cx`.
fn variable_of(expression: &Expr) -> Option<&Ident> {
    match expression {
        Expr::Path(path) => path.path.get_ident(),
        Expr::Group(group) => variable_of(&group.expr),
        Expr::Reference(reference) => variable_of(&reference.expr),
        Expr::Unary(unary) if matches!(unary.op, UnOp::Deref(_)) => variable_of(&unary.expr),
        _ => None,
    }
}
