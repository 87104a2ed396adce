//! The setting `arbiter`.

use std::io;
use std::sync::Arc;

use super::{Config, Value};
use crate::arbiter::{Arbiter, ArbiterUrl};
use crate::error::{Error, Result};

impl Value for ArbiterUrl {
    const SHAPE: &'static str = "URL";

    fn parse(text: &str) -> Result<Self, String> {
        Self::read(text)
    }

    fn show(&self) -> String {
        self.shown.clone()
    }
}

impl Config {
    /// Creates the store that the setting `arbiter` names. It connects at its first call.
    pub(crate) fn open_arbiter(&self) -> Result<Option<Arc<dyn Arbiter>>> {
        let Some(url) = &self.arbiter else { return Ok(None) };
        let unusable = |reason| Error::System { what: "cannot use the arbiter", why: reason };
        let arbiter = url.location.open(&self.cluster, self.arbiter_window);
        let arbiter = arbiter.map_err(|err| unusable(io::Error::other(err)))?;

        // A generated cookie can't seal the copy, which has to outlive the node's disk.
        if self.arbiter_copy && self.cookie.is_none() && !url.location.is_local() {
            return Err(unusable(io::Error::other(
                "it is on another machine, and without a cookie its copy of the children wouldn't be encrypted; set cookie_file",
            )));
        }
        Ok(Some(arbiter))
    }
}
