//! Checks the singletons and the sets of a builder.

use std::sync::Arc;

use bytes::Bytes;
use tumen_core::Kind;
use tumen_core::SortedMap;
use tumen_core::names::children::declared::{DeclaredWork, Shape};
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::shards::{COUNT_MAX, Mapping};
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::{Name, Specification};
use tumen_core::supervision::Restart;

use crate::error::{Error, Result};

/// Maximum length of a set's arguments in bytes. Its record has the size of other metadata.
const ARGS_LEN_MAX: usize = 15 << 10;

pub(crate) fn singleton(name: Name, spec: Specification) -> DeclaredWork {
    DeclaredWork {
        name,
        spec: Arc::new(spec),
        shape: Shape::Singleton { former_names: Vec::new() },
        job: None,
    }
}

/// Checks a set. `child` is the specification with the public value.
pub(crate) fn set(
    name: &str,
    count: u32,
    mapping: Mapping,
    child: Result<(Specification, Bytes)>,
) -> Result<DeclaredWork> {
    let rejection = |err: String| Error::Registration(format!("the set of shards {name:?} {err}"));
    let (spec, value) = child?;
    Kind::new(name).map_err(|err| rejection(format!("has an invalid name: {err}")))?;
    if count > COUNT_MAX {
        return Err(rejection(format!("has the count {count}, and the limit is {COUNT_MAX}")));
    }
    if spec.restart != Restart::Permanent
        || *spec.strategy() != PlacementStrategy::Uniform
        || !value.is_empty()
    {
        return Err(rejection(
            "restarts and places its shards itself; remove `restart`, `placing`, `placed_by` and `value` from its ChildSpec"
                .to_owned(),
        ));
    }

    let len = spec.args.len();
    if len > ARGS_LEN_MAX {
        return Err(rejection(format!("has {len} bytes of arguments, and the limit is {ARGS_LEN_MAX}")));
    }
    Ok(DeclaredWork {
        name: Name::new(name)?,
        spec: Arc::new(spec),
        shape: Shape::Set { count, mapping },
        job: None,
    })
}

/// Adds a previous name to a singleton.
pub(crate) fn add_former_name(declared: &mut [Result<DeclaredWork>], from: &[u8], to: &[u8]) -> Result<()> {
    let to = Name::new(to)?;
    let found = declared.iter_mut().flatten().find(|work| work.name == to);
    let Some(DeclaredWork { shape: Shape::Singleton { former_names }, .. }) = found else {
        return Err(Error::Registration(format!(
            "there is no singleton {to}; call `singleton` before `renamed_singleton`"
        )));
    };
    former_names.push(Name::new(from)?);
    Ok(())
}

/// Returns the declarations, or the first error among them. Only equal singletons may share a name, and they count once.
pub(crate) fn all(declared: Vec<Result<DeclaredWork>>) -> Result<Vec<DeclaredWork>> {
    let mut by_name: SortedMap<Name, DeclaredWork> = SortedMap::new();
    for work in declared {
        let work = work?;
        match by_name.get(&work.name) {
            None => drop(by_name.insert(work.name.clone(), work)),
            Some(first) if !first.is_set() && !work.is_set() && is_same_child(&first.spec, &work.spec) => {}
            Some(DeclaredWork { name, .. }) => {
                return Err(Error::Registration(format!(
                    "the name {name} is taken by another set of shards or a singleton; choose another one"
                )));
            }
        }
    }
    Ok(by_name.into_iter().map(|(_, work)| work).collect())
}
