//! An index as its entity declares it.

use std::fmt;
use std::marker::PhantomData;

use tumen_actors::supervision::{Panic, catch_panic};
use tumen_core::entities::indexes::fingerprint;
use tumen_entities::IndexError;

use super::{IndexInfo, IndexValue, IndexValues, Lookup, Match};
use crate::entity::indexes::Declared;
use crate::entity::{Entity, EntityHandlers};
use crate::node::Node;

/// An index on the entity `E`, with values of the type `V`. `#[index]` generates one for you.
///
/// ```no_run
/// use tumen::index::Index;
/// use tumen::prelude::*;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Invoice { due_at: Option<u64> }
///
/// impl Entity for Invoice { const KIND: &'static str = "invoice"; }
///
/// const DUE: Index<Invoice, u64> = Index::new("due", |invoice, values| values.add(invoice.due_at));
///
/// # async fn report(now: u64) -> Result<()> {
/// let node = Node::builder("shop", "node-1").entity::<Invoice>(|e| e.index(DUE)).start().await?;
/// let overdue = DUE.find(&node, ..now).count().await?;
/// # Ok(())
/// # }
/// ```
pub struct Index<E, V> {
    name: &'static str,
    /// The name in its fingerprint.
    first_name: &'static str,
    function: Function<E, V>,
    version: u32,
    source: &'static str,
    description: &'static str,
    is_http: bool,
    is_plain: bool,
}

enum Function<E, V> {
    OfState(fn(&E, &mut Values<V>)),
    WithKey(fn(&E, &str, &mut Values<V>)),
}

/// Collects the values of one entity for an [`Index`].
pub struct Values<V> {
    encoded: Vec<Vec<u8>>,
    value: PhantomData<fn(V)>,
}

impl<E: Entity, V: IndexValue> Index<E, V> {
    /// Declares an index with a [pure function](super#the-function). The name consists of 1 to 128 letters,
    /// digits and `._-@:`.
    pub const fn new(name: &'static str, function: fn(&E, &mut Values<V>)) -> Self {
        Self::of(name, Function::OfState(function))
    }

    /// Like [`Self::new`], but for a function that also reads the entity's key.
    pub const fn with_key(name: &'static str, function: fn(&E, &str, &mut Values<V>)) -> Self {
        Self::of(name, Function::WithKey(function))
    }

    const fn of(name: &'static str, function: Function<E, V>) -> Self {
        Self {
            name,
            first_name: name,
            function,
            version: 1,
            source: "",
            description: "",
            is_http: false,
            is_plain: false,
        }
    }

    /// Sets the version of the function. Default: 1. Change it whenever the function changes, so that the index is rebuilt.
    #[must_use]
    pub const fn version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// Declares that the index was renamed from `first_name`. The index keeps its rows, and nodes that use
    /// either name can serve each other's lookups.
    #[must_use]
    pub const fn was(self, first_name: &'static str) -> Self {
        Self { first_name, ..self }
    }

    /// Makes lookups in this index available over HTTP.
    #[must_use]
    pub const fn http(self) -> Self {
        Self { is_http: true, ..self }
    }

    /// Describes the index in `/openapi.json`.
    #[must_use]
    pub const fn describe(self, description: &'static str) -> Self {
        Self { description, ..self }
    }

    /// Sets the tokens of the function. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub const fn source(self, source: &'static str) -> Self {
        Self { source, ..self }
    }

    /// Declares that the function only returns fields. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub const fn plain(self) -> Self {
        Self { is_plain: true, ..self }
    }

    /// Returns a lookup for the entities with matching values.
    #[allow(clippy::needless_pass_by_value, reason = "callers pass literals and ranges")]
    pub fn find(&self, node: &Node, values: impl Match<V>) -> Lookup<V> {
        Lookup::new(node, E::KIND, self.info(), values.rows(&[]), |_, from| V::read_value(from))
    }

    pub(crate) fn declare(self) -> Declared<E> {
        let function = self.function;
        let values_of = move |entity: &E, key: &str| {
            let mut values = Values { encoded: Vec::new(), value: PhantomData };
            let run = || match function {
                Function::OfState(function) => function(entity, &mut values),
                Function::WithKey(function) => function(entity, key, &mut values),
            };
            catch_panic(run).map_err(|Panic(reason)| IndexError::Panicked(reason))?;
            Ok(values.encoded)
        };
        Declared { info: self.info(), values_of: Box::new(values_of) }
    }

    fn info(&self) -> IndexInfo {
        let Self { name, first_name, version, source, description, is_http, is_plain, .. } = *self;
        let state_version = E::STATE_VERSION;
        let fingerprint = fingerprint(E::KIND, first_name, V::PARTS, version, source, state_version);
        IndexInfo { name, description, parts: V::PARTS, is_http, is_plain, fingerprint, state_version }
    }
}

impl<V> Values<V> {
    /// Adds one value or [several](IndexValues).
    pub fn add(&mut self, values: impl IndexValues<Value = V>) {
        values.write_values(&mut self.encoded);
    }
}

impl<E, V> Clone for Index<E, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E, V> Copy for Index<E, V> {}

impl<E, V> Clone for Function<E, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E, V> Copy for Function<E, V> {}

impl<E, V> fmt::Debug for Index<E, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Index({})", self.name)
    }
}

impl<V> fmt::Debug for Values<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Values({})", self.encoded.len())
    }
}

impl<E: Entity> EntityHandlers<E> {
    /// Registers an index.
    #[must_use]
    pub fn index<V: IndexValue>(mut self, index: Index<E, V>) -> Self {
        self.indexes.push(index.declare());
        self
    }
}
