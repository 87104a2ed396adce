//! The methods with which a node starts a child of a known type.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_core::backoff::Backoff;
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::{ChildStatus, Name, Owner, Specification};

use super::arguments::{keep_stored_args, rewrite};
use super::{Child, ChildRef, ChildSpec};
use crate::audit;
use crate::error::{Error, Result};
use crate::node::Node;

/// Pauses between the requests for a name that is taken, or that a child is about to give up.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(250));

impl Node {
    /// Prefer [`Self::spawn_child`], which does the same and returns a reference with the child's methods.
    #[doc(hidden)]
    pub async fn start_child<C: Child>(&self, name: impl AsRef<[u8]>, args: C::Args) -> Result<ChildRef<C>> {
        self.start_child_with(name, args, ChildSpec::new()).await
    }

    /// Prefer [`Self::spawn_child_with`], which does the same and returns a reference with the child's methods.
    #[doc(hidden)]
    pub async fn start_child_with<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
        spec: ChildSpec,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let (mut spec, value) = spec.of_child::<C>(&args)?;
        drop(args);
        keep_stored_args(self, &name, &mut spec, rewrite::<C>);
        self.name_client().start(&name, spec, value).await?;
        Ok(ChildRef::of(name))
    }

    /// Prefer [`Self::get_or_spawn_child`], which does the same and returns a reference with the child's methods.
    #[doc(hidden)]
    pub async fn get_or_start_child<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let (spec, value) = ChildSpec::new().of_child::<C>(&args)?;
        drop(args);
        self.get_or_start(&name, spec, value).await?;
        Ok(ChildRef::of(name))
    }

    pub(super) async fn get_or_start(&self, name: &Name, spec: Specification, value: Bytes) -> Result<()> {
        let deadline = Instant::now() + self.config().start_deadline;
        let mut delay = RETRY_BACKOFF.first;
        loop {
            let spec = match self.name_client().child_info(name).filter(|child| child.spec.kind == spec.kind)
            {
                Some(child) if matches!(child.stage, ChildStatus::Running { .. }) => {
                    return Ok(());
                }
                // A start with the child's own specification waits until it runs.
                Some(child) if !matches!(child.stage, ChildStatus::Stopping { moves: false, .. }) => {
                    Specification::clone(&child.spec)
                }
                _ => spec.clone(),
            };

            let kind = spec.kind.clone();
            let started = self.name_client().start(name, spec, value.clone()).await;
            let is_taken =
                matches!(started, Err(Error::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. }))));
            let is_foreign =
                self.names().table().claim(name).is_some_and(
                    |claim| !matches!(claim.owner, Owner::Child(child) if child.spec.kind == kind),
                );
            if !is_taken || is_foreign || Instant::now() >= deadline {
                return started.map(drop);
            }

            // Another node was faster, and this one learns of it in a moment.
            tokio::time::sleep(delay).await;
            delay = RETRY_BACKOFF.next(delay);
        }
    }

    /// Prefer [`Self::spawn_child`]: a singleton is a child that is always restarted. This method also writes an audit record.
    #[doc(hidden)]
    pub async fn start_singleton<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let started = self.start_child(name.as_bytes(), args).await;
        audit::record_program_call(self.name(), &format!("start singleton {name}"), &started);
        started
    }

    /// Prefer [`Self::child`], which returns a reference with the child's methods.
    #[doc(hidden)]
    pub fn singleton<C: Child>(&self, name: impl AsRef<[u8]>) -> Result<ChildRef<C>> {
        ChildRef::named(name)
    }
}
