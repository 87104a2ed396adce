//! The rules that a node applies to a resolved configuration when it starts, for a check without a node.

use super::{Config, ConfigErrors, Origin, Problem, Program, Value, path};

impl Config {
    /// Checks what the start of `tumen node` checks before it opens a port or a store, and returns all warnings. Only for the
    /// package `tumen-cli`; it may change in every version.
    ///
    /// # Errors
    /// All problems together.
    #[doc(hidden)]
    pub fn check_start(&self) -> Result<Vec<String>, ConfigErrors> {
        let mut problems = Vec::new();
        let mut warnings: Vec<String> = self.warnings.iter().map(ToString::to_string).collect();
        warnings.extend_from_slice(&self.notes);

        match self.read_files_for_check() {
            Ok((secrets, about_files)) => {
                warnings.extend(about_files.iter().map(ToString::to_string));
                warnings.extend(secrets.notes);
            }
            Err(errors) => problems.extend(errors.0),
        }

        let mut reject = |name: &str, reason: &str| {
            let line = self.origins.get(name).map(Origin::line).unwrap_or_default();
            problems.push(Problem(line + reason));
        };
        if let Err(errors) = self.check_seeds(self.arbiter.is_some()) {
            errors.0.iter().for_each(|problem| reject("caller", &problem.0));
        }
        if let Err(reason) = self.check_arbiter(self.arbiter.is_some()) {
            reject("arbiter", reason);
        }
        if let Err(reason) = self.open_arbiter() {
            // Only a pod has the credentials for a Lease, and its file is checked before the pod exists.
            if self.arbiter.as_ref().is_some_and(|url| url.show().starts_with("kubernetes:")) {
                warnings.push(format!("on this machine a node would not start: {reason}"));
            } else {
                reject("arbiter", &reason.to_string());
            }
        }
        if let Some(reason) = self.data_dir_fault() {
            reject("data_dir", &reason);
        }
        if let Err(errors) = self.check_data_location() {
            problems.extend(errors.0);
        }

        if problems.is_empty() { Ok(warnings) } else { Err(ConfigErrors(problems)) }
    }

    fn check_data_location(&self) -> Result<(), ConfigErrors> {
        let mut config = self.clone();
        // `tumen node` has a key-value store.
        config.locate_data(Program { has_arbiter: self.arbiter.is_some(), replicates: true })?;

        // A file without a name is shared by several nodes, whose previous directories are unknown.
        if !self.is_given("name") {
            return Ok(());
        }
        let bound = self.listen.0.to_string().parse();
        let address = bound.map(|bound| self.advertised(bound));
        let address = address.unwrap_or_else(|_| self.advertise.as_ref().unwrap_or(&self.listen.0).clone());
        config.check_previous_data_dir(&address.to_string())
    }

    fn data_dir_fault(&self) -> Option<String> {
        let dir = self.data_dir.as_ref()?;
        if self.caller {
            let reason = "has the data of a node, which a caller would withhold from its cluster";
            return path::has_data(dir).then(|| format!("{} {reason}", dir.display()));
        }

        let existing = dir.ancestors().find(|path| path.exists())?;
        existing
            .is_file()
            .then(|| format!("data_dir needs a directory, and {} is a file", existing.display()))
    }
}
