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
        let opened = self.arbiter.as_ref().map(|url| url.location.open(&self.cluster, self.arbiter_window));
        opened
            .transpose()
            .map_err(|err| Error::System { what: "cannot use the arbiter", why: io::Error::other(err) })
    }
}
