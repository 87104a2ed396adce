//! Conversion of a typed kind of child into the untyped form that the runtime hosts, with bytes as input and output.
//!
//! ```text
//!  receives::<Charge>() ─┐
//!  receives::<Report>() ─┴▶ table, sorted by message id ─▶ decode ─▶ Receive::receive ─▶ encode
//! ```

use std::any::type_name;
use std::fmt;
use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::calls::body::Input;
use tumen_actors::calls::kept_reply::KeptReply;
use tumen_actors::calls::worker::FunctionIndex;
use tumen_actors::names::children::child::{ChildHost, ChildStartInfo, FactoryError};
use tumen_actors::supervision::Failure;
use tumen_core::Kind;
use tumen_core::cluster::deploys::stored_names::{Owner, Usage};
use tumen_core::encoding::Encoding;
use tumen_core::names::children::shards;
use tumen_core::partitions::request::{MessageId, Reply};

use super::arguments;
use super::child::{Child, Receive};
use super::context::{ChildContext, RunFunction, RunHandler, function_of, handler_of};
use super::schedules::run_offered;
use crate::error::{ChildError, Error, sources};
use crate::json::{JsonRoute, Receiver};
use crate::message::Message;
use crate::message::table::{
    MessageTable, SameName, SortedMessages, find_function, find_message, names_of, rejected,
};
use crate::methods::describe_route;
use crate::node::children::child_kind::ChildKind;
use crate::node::deploys::program_types::TypeForm;
use crate::node::{Application, NodeCell};
use crate::schema::names::TypeProbe;

/// The messages that a child handles. The builder passes this list to your closure:
/// `.child::<Billing>(|c| c.receives::<Charge>())`.
pub struct ChildHandlers<C> {
    table: MessageTable,
    routes: Vec<JsonRoute>,
    child: PhantomData<fn(&mut C)>,
}

impl<C: Child> ChildHandlers<C> {
    const fn empty() -> Self {
        Self { table: MessageTable::empty(), routes: Vec::new(), child: PhantomData }
    }

    /// Registers messages of type `M`. Registering the same type again has no effect.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # async fn f<Counter: Receive<Add>>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.child::<Counter>(|c| c.receives::<Add>());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn receives<M: Message>(mut self) -> Self
    where
        C: Receive<M>,
    {
        self.table.add_with::<M>(handler_of::<C, M>(), None, function_of::<C, M>());
        self
    }

    /// Like [`Self::receives`], but also accepts the message as JSON at
    /// `POST /children/{kind}/{name of the child}/{name}`. The message's name consists of 1 to 128 letters,
    /// digits and `._-@:`.
    #[must_use]
    pub fn receives_http<M: Message>(mut self, name: &'static str) -> Self
    where
        C: Receive<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::Child, C::KIND, name));
        self.receives::<M>()
    }

    describe_route!(C);
}

impl<C> fmt::Debug for ChildHandlers<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.fmt(f)
    }
}

/// Returns the validated name of the kind.
pub(crate) fn kind_of<C: Child>() -> Result<Kind, ChildError> {
    Kind::new(C::KIND).map_err(|err| ChildError::Kind { child: type_name::<C>(), why: err })
}

/// Converts a kind of child, with its start function and its message types, into an untyped value.
pub(crate) fn child_kind<C: Child>(
    application: &mut Application,
    register: impl FnOnce(ChildHandlers<C>) -> ChildHandlers<C>,
) -> Result<ChildKind, ChildError> {
    let kind = kind_of::<C>()?;
    let ChildHandlers { table, routes, .. } = register(C::register_child_methods(ChildHandlers::empty()));
    let table = register_messages(application, C::KIND, table, routes)?;
    let owner = Owner::Child(C::KIND.to_owned());
    application.types.add_messages(&owner, &table);
    if C::HAS_PARAMETERS {
        application.types.add(&owner, "start", Usage::Arguments, TypeForm::Parameters(C::child_parameters()));
    } else {
        application.types.add(&owner, "Args", Usage::Arguments, TypeForm::Stored(TypeProbe::of::<C::Args>()));
    }

    let node = application.node();
    let start = move |info: ChildStartInfo| -> BoxFuture<'static, Result<Box<dyn ChildHost>, FactoryError>> {
        Box::pin(start_child::<C>(Arc::clone(&table), node.clone(), info))
    };
    Ok(ChildKind {
        kind,
        start: Arc::new(start),
        read_args: arguments::from_json::<C>,
        accepts_args: |stored| arguments::read::<C>(stored).is_ok(),
        supervision: C::SUPERVISION,
    })
}

fn register_messages(
    application: &mut Application,
    kind: &'static str,
    table: MessageTable,
    routes: Vec<JsonRoute>,
) -> Result<SortedMessages, ChildError> {
    application.json.routes.extend(routes);
    let table = table.sorted().map_err(|SameName { name, first, second }| ChildError::Message {
        kind,
        name,
        first,
        second,
    })?;
    application.add_methods(&table);
    application.message_names.push(names_of(&table));
    Ok(table)
}

async fn start_child<C: Child>(
    table: SortedMessages,
    node: NodeCell,
    info: ChildStartInfo,
) -> Result<Box<dyn ChildHost>, FactoryError> {
    let args = arguments::read::<C>(&info.args)
        .map_err(|err| FactoryError::Failed(format!("the arguments cannot be read: {err}")))?;
    let mut cx = ChildContext::new(info, node.wait().await);
    if let Some((set, index)) = shards::set_of(cx.name()) {
        let shard = cx.node_handle().shard_client().place_in(&set, index);
        cx.shard = Some(shard.map_err(FactoryError::Failed)?);
    }
    let child = C::start(args, &mut cx).await.inspect_err(|err| sources::log(err, "start of a child"));
    let child = child.map_err(|err| match err {
        Error::Ignore => FactoryError::Ignored,
        err if err.is_passing() => FactoryError::Rejected(err.to_string()),
        err => FactoryError::Failed(err.to_string()),
    })?;
    match cx.take_requested_end() {
        None => {
            cx.spawner.commit();
            Ok(Box::new(TypedChild { child, cx, table }))
        }
        Some(Ok(())) => Err(FactoryError::Ignored),
        Some(Err(err)) => Err(FactoryError::Failed(err.text)),
    }
}

/// A running child.
struct TypedChild<C> {
    child: C,
    cx: ChildContext<C>,
    table: SortedMessages,
}

impl<C: Child> ChildHost for TypedChild<C> {
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply> {
        self.handle_input(message, Input::Encoded(body), false)
    }

    fn handle_input<'a>(
        &'a mut self,
        message: MessageId,
        input: Input<'a>,
        is_cast: bool,
    ) -> BoxFuture<'a, Reply> {
        self.cx.replies.is_for_cast = is_cast;
        match find_message(&self.table, message) {
            Some(entry) => {
                entry.handler.get::<RunHandler<C>>()(&mut self.child, &mut self.cx, input, entry.encoding)
            }
            None => rejected(message, format!("{} does not receive messages of type {message}", C::KIND)),
        }
    }

    fn function_of(&self, message: MessageId) -> Option<FunctionIndex> {
        find_function(&self.table, message)
    }

    fn call_function(
        &mut self,
        FunctionIndex(index): FunctionIndex,
        input: Input<'_>,
        is_cast: bool,
    ) -> Reply {
        self.cx.replies.is_for_cast = is_cast;
        let entry = &self.table[index];
        let function = entry.function.expect("`function_of` returns only entries with a function");
        function.get::<RunFunction<C>>()(&mut self.child, &mut self.cx, input, entry.encoding)
    }

    fn has_exit_request(&self) -> bool {
        self.cx.has_requested_end()
    }

    fn exit_request(&mut self) -> Option<Result<(), Failure>> {
        self.cx.take_requested_end()
    }

    fn take_kept_reply(&mut self) -> Option<Arc<KeptReply>> {
        self.cx.replies.take_present()
    }

    fn remaining_work(&mut self) -> Option<BoxFuture<'_, ()>> {
        self.child.remaining_child_work(&mut self.cx)
    }

    fn handle_started(&mut self, waker: Waker) {
        self.cx.start_schedules(waker);
    }

    fn next_timer(&self) -> Option<Instant> {
        let timer = self.cx.timers.next_due();
        self.cx.schedules.due_before(timer).or(timer)
    }

    fn limit_of_next_timer(&self) -> Option<&'static str> {
        if self.cx.schedules.due_before(self.cx.timers.next_due()).is_some() {
            return self.cx.schedules.limit_of_offered();
        }
        self.cx.timers.limit_of_next()
    }

    fn name_of_next_timer(&self) -> Option<Arc<str>> {
        if self.cx.schedules.due_before(self.cx.timers.next_due()).is_some() {
            return None;
        }
        self.cx.timers.name_of_next()
    }

    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        if self.cx.schedules.due_before(self.cx.timers.next_due()).is_some() {
            return run_offered(&mut self.child, &mut self.cx);
        }
        let Some((handler, body, cause)) = self.cx.timers.fire() else {
            return Box::pin(ready(Ok(Bytes::new())));
        };
        let handling = Box::pin(async move {
            let reply = handler.get::<RunHandler<C>>()(
                &mut self.child,
                &mut self.cx,
                Input::Encoded(body),
                Encoding::Named,
            )
            .await;
            self.cx.replies.without_caller(reply)
        });
        call_chain::for_timer(&cause, handling)
    }

    fn wants_to_stop(&self) -> bool {
        self.cx.is_stopped()
    }

    fn hand_over(&mut self) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move { self.child.on_handover(&mut self.cx).await })
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        let stored = self.cx.schedules.finish(C::SUPERVISION.stop_limit() / 2);
        Box::pin(async move {
            join(self.child.on_stop(&mut self.cx), stored).await;
        })
    }
}
