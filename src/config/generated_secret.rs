//! The cookie and the token of nodes for which none is configured. All nodes and commands of one user share them, so they
//! don't depend on `state_dir`.

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use tumen_actors::{durable, private_files};

use super::data_location::user_state_dir;
use super::{Secret, Value, Warning, secret_file};

/// A secret that tumen generates. Only for the packages `tumen-cli` and `tumen-demo`; it may change in every version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeneratedSecret {
    /// The cookie.
    Cookie,
    /// The HTTP token of the role `operate`.
    Token,
}

impl GeneratedSecret {
    /// Returns the secret's file, if the user has a state directory.
    pub fn path(self) -> Option<PathBuf> {
        Some(user_state_dir()?.join(self.name()))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Cookie => "cookie",
            Self::Token => "token",
        }
    }

    /// Returns the secret, if a node has stored it.
    pub fn read(self) -> Option<Secret> {
        secret_file::read_secret_file(&self.path()?).ok()
    }

    /// Returns the stored secret, or stores a new one. If that fails, the new one is known only to this node.
    pub(crate) fn obtain(self) -> Secret {
        let random = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let stored = match self.path() {
            Some(path) => read_or_create(&path, &random).map_err(|err| format!("{} {err}", path.display())),
            None => Err("neither HOME nor XDG_STATE_HOME is set".to_owned()),
        };
        stored.unwrap_or_else(|why| {
            let (others, setting) = match self {
                Self::Cookie => ("no other node can connect", "--cookie-file"),
                Self::Token => ("the tumen command and the dashboard can't be used", "--http-token-file"),
            };
            tracing::warn!(why, "generated {} not stored, so {others}; set {setting}", self.name());
            Secret::parse(&random).expect("hexadecimal digits are a valid secret")
        })
    }
}

fn read_or_create(path: &Path, random: &str) -> Result<Secret, String> {
    if !path.exists() {
        private_files::create_dir_all(path.parent().unwrap_or(path))
            .and_then(|()| durable::create_once(path, 0o600, format!("{random}\n").as_bytes()))
            .map_err(|err| format!("cannot be created: {err}"))?;
    }
    if private_files::is_open_to_others(path) {
        tracing::warn!("{}", Warning::ReadableSecret { path: path.to_owned() });
    }
    secret_file::read_secret_file(path)
}
