//! The concurrency limits of one node: those that the application declares, and the last resort for its other methods.
//! A message without either only reads two numbers here.

mod last_resorts;
mod permits;

use std::cell::Cell;
use std::panic::catch_unwind;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::overload::{Durations, Request, Size, Sort, Tenant, Work};
use tumen_core::partitions::request::MessageId;

pub(crate) use self::last_resorts::{LastResorts, Watch};
pub use self::permits::Permit;
pub use self::permits::{ConcurrencyLimit, LimitReport};

/// Number of buckets for method ids. A method without a limit needs a lookup only if it shares a bucket with a limited
/// method.
const BUCKETS: usize = 1024;

thread_local! {
    /// If the running handler holds a permit: the number of permit holders that wait for the calls it makes.
    static HOLDERS: Cell<u8> = const { Cell::new(0) };
}

/// The limits of one node.
#[derive(Default)]
pub struct Limits {
    /// Empty if the application declares none.
    declared: OnceLock<Declared>,
    last_resorts: LastResorts,
}

/// A limit that the application declares.
#[derive(Debug)]
pub struct DeclaredLimit {
    /// Its name.
    pub name: String,
    /// Its size, unless an operator has changed that.
    pub size: Size,
    /// Its permits.
    pub permits: Arc<ConcurrencyLimit>,
    tenant_of_key: Option<fn(&str) -> &str>,
}

/// A method that uses a declared limit.
pub(crate) struct LimitedMethod {
    pub(crate) limit: Arc<DeclaredLimit>,
    /// The durations of the method's recent calls, across all actors.
    pub(crate) durations: Mutex<Durations>,
}

struct Declared {
    limits: Vec<Arc<DeclaredLimit>>,
    /// Each id of each registered message, with the message's name.
    methods: SortedMap<MessageId, (&'static str, Option<Arc<LimitedMethod>>)>,
    has_limited: Box<[bool; BUCKETS]>,
}

/// Restores the previous number of holders when dropped, even after a panic.
pub struct Holding(u8);

impl Limits {
    /// Sets the limits. Call this once. `methods` has the name of each registered message, and the name of its limit.
    pub fn declare(&self, limits: Vec<DeclaredLimit>, methods: &[(&'static str, Option<&'static str>)]) {
        if limits.is_empty() {
            return;
        }
        let limits: Vec<_> = limits.into_iter().map(Arc::new).collect();
        let mut by_id = SortedMap::new();
        let mut has_limited = Box::new([false; BUCKETS]);

        for &(name, limit) in methods {
            let limit = limits.iter().find(|it| Some(it.name.as_str()) == limit);
            let method = limit.map(|limit| {
                Arc::new(LimitedMethod { limit: Arc::clone(limit), durations: Mutex::default() })
            });
            for (id, _) in MessageId::all_of(name) {
                has_limited[bucket_of(id)] |= method.is_some();
                by_id.insert(id, (name, method.clone()));
            }
        }
        self.declared.get_or_init(|| Declared { limits, methods: by_id, has_limited });
    }

    /// The declared limits.
    #[inline]
    pub fn declared(&self) -> &[Arc<DeclaredLimit>] {
        self.declared.get().map_or(&[], |declared| &declared.limits)
    }

    /// Finds a declared limit.
    pub fn named(&self, name: &str) -> Option<&Arc<DeclaredLimit>> {
        self.declared().iter().find(|limit| limit.name == name)
    }

    /// The limits of the last resort, each with its kind and its method.
    pub fn imposed(&self) -> Vec<(String, MessageId, Arc<ConcurrencyLimit>)> {
        self.last_resorts.limits()
    }

    /// The watchdog calls this twice a second. Returns the highest utilisation of a declared limit.
    pub(crate) fn end_round(&self) -> f64 {
        self.last_resorts.end_round();
        self.declared().iter().map(|limit| limit.permits.end_round()).fold(0.0, f64::max)
    }

    /// Returns the method if it uses a declared limit.
    #[inline]
    pub(crate) fn of_method(&self, id: MessageId) -> Option<&Arc<LimitedMethod>> {
        let declared = self.declared.get()?;
        if declared.has_limited[bucket_of(id)] { declared.find(id) } else { None }
    }

    #[inline]
    pub(crate) const fn last_resorts(&self) -> &LastResorts {
        &self.last_resorts
    }
}

impl Declared {
    /// Finds a method by id. The sender may have the message's type in another module, which changes part of the id.
    #[inline(never)]
    fn find(&self, id: MessageId) -> Option<&Arc<LimitedMethod>> {
        let names = self.methods.iter().map(|(id, (name, _))| (*id, *name));
        let moved =
            || self.methods.get(&id.find_moved(names.filter(|(other, _)| other.0 >> 32 == id.0 >> 32))?);
        self.methods.get(&id).or_else(moved)?.1.as_ref()
    }
}

impl DeclaredLimit {
    /// Creates a limit whose tenant is `tenant_of_key` of an actor's key, or else the caller's identity.
    pub fn new(name: String, size: Size, tenant_of_key: Option<fn(&str) -> &str>) -> Self {
        Self { name, size, permits: ConcurrencyLimit::new(size), tenant_of_key }
    }

    /// Returns the tenant of a handler, if it has one. It has none if the application's function panics.
    pub(crate) fn tenant(&self, key: Option<&str>, identity: Option<&Arc<str>>) -> Option<Tenant> {
        let Some(tenant_of_key) = self.tenant_of_key else { return identity.cloned().map(Tenant::Named) };
        let key = key?;
        catch_unwind(|| Tenant::Named(tenant_of_key(key).into())).ok()
    }

    /// Returns the request of a cast, a timer or a sent message.
    pub fn request_without_caller(&self, key: Option<&str>) -> Request {
        let tenant = self.tenant(key, None).unwrap_or(Tenant::Background);
        Request { tenant, depth: 0, work: Work::New, sort: Sort::Handler }
    }
}

impl Permit {
    /// Marks the calls that this thread makes as calls from this permit's holder, until the result is dropped.
    pub fn hold(&self) -> Holding {
        Holding(HOLDERS.replace(self.depth().saturating_add(1)))
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        HOLDERS.set(self.0);
    }
}

/// Returns the number of permit holders that would wait for a call made now. Returns `None` if the running handler
/// holds no permit.
#[inline]
pub(crate) fn holders() -> Option<u8> {
    Some(HOLDERS.get()).filter(|holders| *holders > 0)
}

/// The high bits of a message's id stay the same when its type moves to another module.
#[inline]
const fn bucket_of(id: MessageId) -> usize {
    (id.0 >> 32) as usize % BUCKETS
}
