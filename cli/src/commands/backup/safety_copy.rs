//! The backup that a command takes before it replaces data.

use std::path::{Path, PathBuf};

use clap::Args;
use tumen::__cli::shapes::UnregisteredKinds;

use super::archive::file_error;
use super::create::{self, now_ms};
use super::restore::unfinished;
use crate::commands::client::{CliError, Client};
use crate::commands::confirmation::Consent;
use crate::commands::output::print_error;

// The flags of a command that replaces data. clap would show a doc comment as its help.
#[derive(Debug, Args)]
pub(crate) struct SafetyCopy {
    /// Directory for the backup of the cluster that the command takes before it replaces data. Default: a new directory
    /// replaced-CLUSTER-TIME next to the command's input.
    #[arg(long, value_name = "DIR", value_parser = crate::commands::paths::parser())]
    copy_to: Option<PathBuf>,
    /// Replace data without taking that backup first.
    #[arg(long, conflicts_with = "copy_to")]
    no_copy: bool,
}

impl SafetyCopy {
    /// Lets the operator confirm the `loss`, and then backs up the cluster. `input` is the path of the data that replaces the
    /// cluster's, and `kept` lists the kinds and subjects that stay.
    ///
    /// # Errors
    /// The operator has not confirmed, or the copy is not complete.
    pub(super) fn confirm_and_take(
        &self,
        client: &Client,
        consent: &Consent,
        loss: &str,
        input: &Path,
        kept: &[String],
    ) -> Result<(), CliError> {
        if self.no_copy {
            return consent.ask(&format!("{loss} No copy is kept."));
        }
        if unfinished(client)?.is_some() {
            return consent.ask(&format!("{loss} No copy is kept, because a restore is unfinished."));
        }

        let contents = create::contents(client)?;
        let dir = match &self.copy_to {
            Some(dir) => dir.clone(),
            None => {
                let name = format!("replaced-{}-{}", contents.cluster, now_ms());
                std::path::absolute(input).map_err(file_error(input))?.with_file_name(name)
            }
        };
        consent.ask(&format!("{loss} The present data is first backed up to {}.", dir.display()))?;

        // No command replaces the data of these kinds.
        let mut without = client.get::<UnregisteredKinds>("/backup")?.value.unregistered;
        without.extend(contents.kinds.iter().filter(|one| !one.backs_up).map(|one| one.kind.clone()));
        without.extend_from_slice(kept);
        create::take_copy(client, contents, &dir, &without).map_err(|reason| {
            CliError::Backup(format!(
                "the present data could not be backed up, so nothing was changed. Choose another place with --copy-to, or go \
                 without a copy with --no-copy. The cause: {reason}"
            ))
        })?;
        print_error(&format_args!(
            "the previous data is saved in {}; delete it once you no longer need it",
            dir.display()
        ));
        Ok(())
    }
}
