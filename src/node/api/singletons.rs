//! Pauses, resumes and removes the singletons that a builder declares.

use tumen_actors::names::NameFailure;
use tumen_core::names::children::declared::pause::{self, Paused};
use tumen_core::names::children::jobs::JobOrder;
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::{Name, directory_of};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::jobs;
use crate::node::handle::Node;
use crate::node::membership::unavailability::Explained;

/// # Singletons
impl Admin<'_> {
    /// Resumes a declared singleton that [`Node::terminate_child`] has paused. The singleton starts with its saved state.
    /// The method doesn't wait for that start, and changes nothing if the singleton isn't paused.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.terminate_child("billing").await?;
    /// node.admin().resume_singleton("billing").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Nothing changed if there is no such singleton. After a timeout, retry the call.
    pub async fn resume_singleton(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        self.node.partition_client().check_not_restoring()?;
        let resumed =
            jobs::send(self.node, &name, JobOrder::SetPaused(false)).await.explained(self.node.runtime());
        audit::record_program_call(self.node.name(), &format!("resume the singleton {name}"), &resumed);
        resumed
    }

    /// Deletes the saved state and the schedules of a singleton, and of the children below it. The singleton must be
    /// paused, or no member may declare it any more. A singleton that is still declared stays paused.
    ///
    /// # Errors
    /// Nothing changed if there is no such singleton, or if it is declared and not paused. After a timeout, retry the call.
    pub async fn remove_singleton(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        let removed = self.delete_singleton(&name).await;
        audit::record_program_call(self.node.name(), &format!("remove the singleton {name}"), &removed);
        removed
    }

    async fn delete_singleton(&self, name: &Name) -> Result<()> {
        let node = self.node;
        node.names()
            .catch_up(directory_of(name), node.config().call_deadline)
            .await
            .explained(node.runtime())?;
        if node.names().table().job(name).is_some() {
            return Err(Error::invalid(format!(
                "{name} is a job; nothing changed; run `tumen jobs remove {name}`"
            )));
        }
        if !node.is_declared_singleton(name).await {
            return node.delete_undeclared(name).await;
        }

        if Paused::read(node.names().table(), name).is_none() {
            return Err(Error::invalid(format!(
                "a member declares the singleton {name}, or does not respond; nothing changed; deploy without the singleton, or \
                 pause it with `tumen singletons stop {name}`"
            )));
        }
        node.delete_paused_state(name).await
    }
}

impl Node {
    /// Pauses a declared singleton, and terminates any other child.
    pub(crate) async fn stop_child(&self, name: &Name) -> Result<()> {
        if !self.is_declared_singleton(name).await {
            return self.delete_undeclared(name).await;
        }

        self.partition_client().check_not_restoring()?;
        self.names().pause(name, self.config().call_deadline).await.explained(self.runtime())
    }

    /// Returns false only if it is certain that no member declares the child with this name.
    async fn is_declared_singleton(&self, name: &Name) -> bool {
        let table = self.names().table();
        let declarations = self.declarations();
        let may_be_declared = match table.claim(name) {
            Some(_) => table.declaration(name).is_some_and(|record| record.renamed_to.is_none()),
            None => declarations.is_known_singleton(name) || Paused::read(table, name).is_some(),
        };
        may_be_declared && !Box::pin(declarations.collect()).await.none_declares(name, false)
    }

    async fn delete_undeclared(&self, name: &Name) -> Result<()> {
        let within = self.config().call_deadline;
        if self.names().table().claim(name).is_some() || Paused::read(self.names().table(), name).is_none() {
            return self.names().terminate(name, within).await.explained(self.runtime());
        }
        self.delete_paused_state(name).await?;
        self.names().remove_meta(&pause::key_of(name), within).await.map(drop).explained(self.runtime())
    }

    async fn delete_paused_state(&self, name: &Name) -> Result<()> {
        match self.names().terminate(name, self.config().call_deadline).await {
            // The singleton has no state.
            Err(NameFailure::Refused(Refused::NotFound(_))) => Ok(()),
            deleted => deleted.explained(self.runtime()),
        }
    }
}
