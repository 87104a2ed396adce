//! The application's own rules for its messages, events and lookups: the pages that may use them, and the hook that admits clients.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::OriginalUri;
use axum::http::Method;
use axum::http::header::{COOKIE, HeaderMap, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::{Authority, Uri};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
#[cfg(feature = "entities")]
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tumen_actors::call_chain;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{ActorName, HandlerKind, Role, Supervision};

use crate::error::{Error, Result};
#[cfg(feature = "entities")]
use crate::http::entities::indexes;
use crate::http::workers::calls::{segment, sending_delay};
#[cfg(feature = "entities")]
use crate::json::JsonRoute;
use crate::json::Receiver;
use crate::node::Node;

/// Maximum length of an identity in bytes. It travels with each call.
const IDENTITY_LEN_MAX: usize = 4096;

type Hook = Arc<dyn Fn(Access) -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// A client's request to send a message, watch events, look up entities or open a WebSocket. The hook that
/// you pass to [`Builder::authorize`](crate::Builder::authorize) decides whether to allow the request.
#[derive(Clone)]
pub struct Access {
    pub(crate) node: Node,
    pub(crate) hook: Hook,
    pub(crate) request: Parts,
    pub(crate) target: Target,
    pub(crate) identity: Arc<Mutex<Option<Arc<str>>>>,
    pub(crate) found_by: Option<&'static str>,
}

impl Access {
    pub(crate) fn new(node: Node, hook: Hook, head: &Parts, target: Target) -> Self {
        let mut request = head.clone();
        // A nested router has removed its prefix, without which two routes may look alike.
        if let Some(OriginalUri(whole)) = head.extensions.get() {
            request.uri = whole.clone();
        }
        Self { node, hook, request, target, identity: Arc::default(), found_by: None }
    }

    /// The receiver's role: [`Role::Entity`], [`Role::Worker`], or [`Role::Child`], which includes singletons. It is
    /// [`Role::Callback`] for a [socket](Self::socket).
    pub const fn role(&self) -> Role {
        self.target.role
    }

    /// The receiver's kind.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let is_public = access.kind() == "catalog";
    /// # Ok(()) }
    /// ```
    pub const fn kind(&self) -> &str {
        self.target.kind
    }

    /// The receiver's key, or the name of a child, after URL decoding. It is empty for a lookup and for a
    /// socket.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access, user: &str) -> Result<()> {
    /// let is_own_cart = access.kind() == "cart" && access.key() == user;
    /// # Ok(()) }
    /// ```
    pub fn key(&self) -> &str {
        &self.target.key
    }

    /// The name of the message in the path. It is `None` if the client wants to watch events, use an
    /// [index](Self::index) or open a [socket](Self::socket).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let only_reads = matches!(access.message(), None | Some("size"));
    /// # Ok(()) }
    /// ```
    pub const fn message(&self) -> Option<&str> {
        self.target.message
    }

    /// The delay of a durable message that the client [sends](crate::Builder::allow_sending), which may be
    /// zero. It is `None` if the client makes a call or watches events.
    pub const fn delay(&self) -> Option<Duration> {
        self.target.delay
    }

    /// The path as the client wrote it, if the request opens a WebSocket through a `SocketUpgrade`. In that
    /// case, the kind and the key are empty.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let enters_lobby = access.socket() == Some("/rooms/lobby");
    /// # Ok(()) }
    /// ```
    pub fn socket(&self) -> Option<&str> {
        (self.target.role == Role::Callback).then(|| self.request.uri.path())
    }

    /// The name of the index, if the request is a [lookup](crate::Builder::allow_lookups).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let is_by_customer = access.kind() == "invoice" && access.index() == Some("customer");
    /// # Ok(()) }
    /// ```
    pub fn index(&self) -> Option<&str> {
        Some(self.target.lookup.as_ref()?.index)
    }

    /// The value that a lookup searches for, as the client wrote it. For a tuple, `part` selects the element,
    /// starting at 0.
    ///
    /// Returns `None` if the lookup can match several values in this part, if it searches for [a missing
    /// value](Self::is_none), or if the request is not a lookup.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access, user: &str) -> Result<()> {
    /// let lists_own = access.index() == Some("customer") && access.value(0) == Some(user);
    /// # Ok(()) }
    /// ```
    pub fn value(&self, part: usize) -> Option<&str> {
        self.target.lookup.as_ref()?.values.get(part)?.as_deref()
    }

    /// Returns whether a lookup searches for the entities in which this optional part is `None`.
    pub fn is_none(&self, part: usize) -> bool {
        self.target.lookup.as_ref().is_some_and(|lookup| lookup.values.get(part) == Some(&None))
    }

    /// The name of an index, if an authorised lookup in that index found this entity and wants to run a query on it. In
    /// every other respect, the request looks like a call of that query. The query runs only if the entity still
    /// matches the lookup.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let is_on_own_list = access.found_by() == Some("customer") && access.message() == Some("summary");
    /// # Ok(()) }
    /// ```
    pub const fn found_by(&self) -> Option<&str> {
        self.found_by
    }

    /// The value of a cookie. Also returns `None` if the request has several different values for the cookie, because a
    /// page on a sibling domain can add one.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let session: Option<&str> = access.cookie("session");
    /// # Ok(()) }
    /// ```
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let lines = self.request.headers.get_all(COOKIE).iter();
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut values =
            pairs.filter_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        let first = values.next()?;
        if values.any(|other| other != first) {
            return None;
        }
        std::str::from_utf8(first).ok()
    }

    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.request.headers.get(name)?.to_str().ok()
    }

    /// The request without its body. It has the full path, including the prefix of any nested router.
    pub const fn request(&self) -> &Parts {
        &self.request
    }

    /// The node, for example to look up a session.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Sessions;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// let sessions = access.node().resource::<Sessions>()?;
    /// # Ok(()) }
    /// ```
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Sets the client's identity, for example its user id. If the hook allows the request, the handler can read this
    /// text with [`identity`]. Each identity has its own idempotency keys, so give a retry the same identity.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(access: tumen::http::Access) -> Result<()> {
    /// access.set_identity("ann")?; // the handler reads it with `tumen::http::identity()`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The identity is empty, or longer than 4,096 bytes.
    pub fn set_identity(&self, identity: &str) -> Result<()> {
        *self.identity.lock() = Some(checked_identity(identity)?);
        Ok(())
    }

    /// Returns the request for the query of an entity that this lookup has found. It has the method and path of a direct
    /// call, so that a rule for lookups or for `GET` admits no query by accident.
    #[cfg(feature = "entities")]
    pub(crate) fn for_found(&self, route: &JsonRoute, key: &str) -> Self {
        const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
        // The path of the lookup ends with the five segments `/indexes/KIND/INDEX/query/NAME`.
        let prefix = self.request.uri.path().rsplitn(6, '/').last().unwrap_or_default();
        let escaped_key = utf8_percent_encode(key, RESERVED);
        let path = format!("{prefix}/entities/{}/{escaped_key}/{}", route.kind, route.name);
        let mut request = self.request.clone();
        request.method = Method::POST;
        request.uri = path.parse().unwrap_or_default();
        request.extensions.insert(OriginalUri(request.uri.clone()));

        let message = Some(route.name);
        let target = Target { key: key.to_owned(), message, lookup: None, ..self.target };
        let found_by = self.target.lookup.as_ref().map(|lookup| lookup.index);
        let hook = Arc::clone(&self.hook);
        Self { node: self.node.clone(), hook, request, target, identity: Arc::default(), found_by }
    }

    /// Runs the hook.
    pub(crate) async fn decide(self) -> Result<bool> {
        let node = self.node.clone();
        let hook = Arc::clone(&self.hook);
        let name = ActorName::new(Role::Callback, "authorize", "");
        let watched = node.runtime().lease_guard().actor_tracker().watch(name, Supervision::new());
        let decision = pin!(async { hook(self).await });
        let decided = watched
            .run(HandlerKind::Other, decision)
            .without_lease()
            .within(node.config().call_deadline)
            .await;
        // The text of a panic is in the log. It is not for a client that nobody has admitted.
        decided.unwrap_or_else(|_| Err(CallError::NotReady.into()))
    }
}

/// Omits the request, because it contains secrets.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("target", &self.target).finish_non_exhaustive()
    }
}

/// Returns the identity of the client on whose behalf the current handler or query runs, as set by [the
/// hook](Access::set_identity) or [`with_identity`]. The identity propagates through the calls that a handler awaits.
///
/// `None` means that the client is unknown, so don't grant any permission for it. Sent (durable) messages, casts,
/// effects, timers and tasks have no identity. Neither does a request that was authorised only by its token.
///
/// In a worker's `apply`, in `on_activate` and in a read on a replica, the identity may or may not be set, so don't rely
/// on it there. A retry with another identity is a new request, so a request can run twice during the deploy that first
/// introduces identities.
///
/// ```no_run
/// # use tumen::prelude::*;
/// # async fn f() -> Result<()> {
/// let user = tumen::http::identity().ok_or_else(|| Error::rejected("log in first"))?;
/// # Ok(()) }
/// ```
pub fn identity() -> Option<String> {
    call_chain::identity().as_deref().map(str::to_owned)
}

/// Runs `work` on behalf of a client. The handlers that `work` calls see this [`identity`], and its idempotency keys
/// belong to that client. You can use this in routes, middleware, handlers and any other code, and it replaces an outer
/// identity. A task that `work` spawns has no identity.
///
/// ```no_run
/// # use tumen::prelude::*;
/// # async fn check_out() -> Result<u64> { Ok(250) }
/// # async fn f() -> Result<()> {
/// let cents = tumen::http::with_identity("ann", check_out())?.await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// The identity is empty, or longer than 4,096 bytes. `work` has not run.
pub fn with_identity<F: IntoFuture>(
    identity: &str,
    work: F,
) -> Result<impl Future<Output = F::Output> + use<F>> {
    Ok(call_chain::for_client_with_keys(checked_identity(identity)?, work.into_future()))
}

fn checked_identity(identity: &str) -> Result<Arc<str>> {
    let len = identity.len();
    if !(1..=IDENTITY_LEN_MAX).contains(&len) {
        return Err(Error::runtime_rejection(format!(
            "an identity has 1 to {IDENTITY_LEN_MAX} bytes, not {len}; nothing changed"
        )));
    }
    Ok(identity.into())
}

/// A message, a stream of events or an index that the application has registered for HTTP.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    role: Role,
    kind: &'static str,
    key: String,
    message: Option<&'static str>,
    delay: Option<Duration>,
    lookup: Option<LookupTarget>,
    /// True for a message whose reply is a stream.
    pub(crate) is_stream: bool,
}

#[derive(Clone, Debug)]
struct LookupTarget {
    index: &'static str,
    values: Vec<Option<String>>,
}

impl Target {
    /// The target of each WebSocket.
    #[cfg(feature = "ws")]
    pub(crate) const SOCKET: Self = Self {
        role: Role::Callback,
        kind: "",
        key: String::new(),
        message: None,
        delay: None,
        lookup: None,
        is_stream: false,
    };

    /// Decodes the path as its handler does. `None`: the request is for anything else.
    pub(crate) fn of(method: &Method, uri: &Uri, node: &Node) -> Option<Self> {
        let json = node.json();
        let root = match uri.path().split('/').collect::<Vec<_>>()[..] {
            ["", "indexes", _, _] | ["", "indexes", _, _, "count"] | ["", "indexes", _, _, "query", _]
                if method == Method::GET =>
            {
                return Self::of_lookup(uri, node);
            }
            ["", root, _, _, _] => root,
            ["", root @ "entities", _, _, _, "if-exists"] if method == Method::POST => root,
            _ => return None,
        };
        let kind = segment(uri, 1).ok()?;
        let key = segment(uri, 2).ok()?;
        let name = segment(uri, 3).ok()?;
        if method == Method::GET && root == "entities" && name == "events" {
            let (&kind, _) = json.events.get_key_value(kind.as_str())?;
            return Some(Self {
                role: Role::Entity,
                kind,
                key,
                message: None,
                delay: None,
                lookup: None,
                is_stream: false,
            });
        }
        if method != Method::POST {
            return None;
        }
        let route = json.routes.iter().find(|it| it.root() == root && it.kind == kind && it.name == name)?;
        let role = match route.receiver {
            Receiver::Worker => Role::Worker,
            Receiver::Child => Role::Child,
            Receiver::EntityHandler | Receiver::EntityQuery => Role::Entity,
        };
        // The handler rejects invalid parameters.
        let delay = sending_delay(route, uri).unwrap_or_default();
        Some(Self {
            role,
            kind: route.kind,
            key,
            message: Some(route.name),
            delay,
            lookup: None,
            is_stream: route.is_stream,
        })
    }

    #[cfg(feature = "entities")]
    fn of_lookup(uri: &Uri, node: &Node) -> Option<Self> {
        let kind = segment(uri, 1).ok()?;
        let name = segment(uri, 2).ok()?;
        let (kind, index) =
            node.indexes().all().find(|(own, it)| it.is_http && *own == kind && it.name == name)?;
        // The handler rejects invalid parameters.
        let lookup =
            Some(LookupTarget { index: index.name, values: indexes::values(uri).unwrap_or_default() });
        Some(Self {
            role: Role::Entity,
            kind,
            key: String::new(),
            message: None,
            delay: None,
            lookup,
            is_stream: false,
        })
    }

    #[cfg(not(feature = "entities"))]
    const fn of_lookup(_: &Uri, _: &Node) -> Option<Self> {
        None
    }
}

/// The rules that an application has passed to its builder.
#[derive(Default)]
pub(crate) struct AccessRules {
    pub(crate) origins: Vec<String>,
    pub(crate) hook: Option<Hook>,
    /// The longest delay of a sent message that the hook can admit. `None`: it admits no sent message.
    pub(crate) delay_max: Option<Duration>,
    /// True if the hook can admit lookups. An older hook would take one for a watch.
    pub(crate) allows_lookups: bool,
}

impl AccessRules {
    pub(crate) const NONE: Self =
        Self { origins: Vec::new(), hook: None, delay_max: None, allows_lookups: false };

    /// Rejects an origin that no browser would send.
    pub(crate) fn check(&self) -> Result<()> {
        let Some(wrong) = self.origins.iter().find(|origin| !is_origin(origin)) else { return Ok(()) };
        Err(Error::Registration(format!(
            "{wrong:?} is not an origin; write each as a browser sends it, such as \"https://shop.example\" or \
             \"http://localhost:5173\", without a wildcard, a path, a final slash or the default port"
        )))
    }

    /// Returns the reason why the hook can't admit a request, if that is a lookup or a sent message which the application has
    /// not allowed.
    pub(crate) fn rejection(&self, target: &Target) -> Option<String> {
        if target.lookup.is_some() && !self.allows_lookups {
            return Some("the application does not allow lookups; use a token, or allow them with Builder::allow_lookups".to_owned());
        }

        // A sent message is stored, and runs when the hook's decision may no longer hold.
        let delay = target.delay?;
        match self.delay_max {
            Some(max) if delay <= max => None,
            Some(max) => Some(format!(
                "the delay is too long; the application allows delay_ms up to {}",
                max.as_millis()
            )),
            None => Some(
                "the application does not allow send=true; omit it, or allow it with Builder::allow_sending"
                    .to_owned(),
            ),
        }
    }

    /// Returns whether a request comes from a page of an allowed origin.
    pub(crate) fn lists_origin(&self, headers: &HeaderMap) -> bool {
        let is_sender = |origin: &String| {
            headers.get(ORIGIN).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(origin.as_bytes()))
        };
        self.origins.iter().any(is_sender)
    }
}

fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return false };
    let Ok(authority) = host.parse::<Authority>() else { return false };
    !scheme.is_empty()
        && !text.contains(['*', '@', ',', ' '])
        && !matches!((scheme, authority.port_u16()), ("http", Some(80)) | ("https", Some(443)))
}
