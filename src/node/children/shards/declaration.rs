//! The sets that are registered with a node's builder.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt;
use tumen_actors::names::children::child::{ChildFactory, ChildStartInfo, FactoryError};
use tumen_core::Kind;

use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::shards::{self, COUNT_MAX, Mapping, SetCommand};
use tumen_core::names::{Name, Specification};
use tumen_core::supervision::Restart;

use crate::error::{Error, Result};
use crate::node::children::child_kind::ChildKind;

/// Maximum length of a set's arguments in bytes. Its record has the size of other metadata.
const ARGS_LEN_MAX: usize = 15 << 10;

/// A set that the cluster should run.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredSet {
    pub(crate) name: Name,
    pub(crate) count: u32,
    pub(crate) mapping: Mapping,
    pub(crate) spec: Arc<Specification>,
}

impl DeclaredSet {
    /// Checks a line of the builder. `child` is the specification with the public value.
    pub(crate) fn new(
        name: &str,
        count: u32,
        mapping: Mapping,
        child: Result<(Specification, Bytes)>,
    ) -> Result<Self> {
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
        Ok(Self { name: Name::new(name)?, count, mapping, spec: Arc::new(spec) })
    }

    /// Returns the order that creates the set, and leaves an existing one as it is.
    pub(crate) fn creation(&self) -> SetCommand {
        let spec = Arc::clone(&self.spec);
        if self.mapping == Mapping::Ranges {
            return SetCommand::Declare { spec, count: self.count, is_agreed: false };
        }
        SetCommand::Create { spec, count: self.count, mapping: self.mapping }
    }
}

/// Adapts the factory of a kind to shards. One whose stored arguments this version can't read starts with the declared ones.
pub(crate) fn factory_of(kind: &ChildKind, sets: &[DeclaredSet], start: ChildFactory) -> ChildFactory {
    let declared: Vec<DeclaredSet> = sets.iter().filter(|it| it.spec.kind == kind.kind).cloned().collect();
    let accepts_args = kind.accepts_args;

    Arc::new(move |mut info: ChildStartInfo| {
        let Some((set, _)) = shards::set_of(&info.name) else { return start(info) };
        if let Some(set) = declared.iter().find(|it| it.name == set)
            && !accepts_args(&info.args)
        {
            info.args = set.spec.args.clone();
        }
        Box::pin(start(info).map_err(|err| match err {
            FactoryError::Ignored => FactoryError::Failed(
                "a shard can't decline to run, because its keys need an owner".to_owned(),
            ),
            failed @ (FactoryError::Failed(_) | FactoryError::Rejected(_)) => failed,
        }))
    })
}
