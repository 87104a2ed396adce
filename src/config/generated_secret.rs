//! The cookie and the token of nodes for which none is configured.
//!
//! A node keeps them in its state directory. A new `state_dir` starts with those of the user's own state directory, so that
//! all nodes and commands of one user share them. A user without a home, as in a container, has only `state_dir`.

use std::path::Path;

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
    const fn name(self) -> &'static str {
        match self {
            Self::Cookie => "cookie",
            Self::Token => "token",
        }
    }

    /// Returns the secret, if a node has stored it in `state_dir`, or else in the user's state directory.
    pub fn read(self, state_dir: Option<&Path>) -> Option<Secret> {
        let read_in = |dir: &Path| secret_file::read_secret_file(&dir.join(self.name())).ok();
        state_dir.and_then(read_in).or_else(|| read_in(&user_state_dir()?))
    }

    /// Returns the stored secret, or stores a new one. If that fails, the new one is known only to this node.
    pub fn obtain(self, state_dir: Option<&Path>) -> Secret {
        let random = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let of_user = || {
            let dir = user_state_dir().ok_or("neither HOME nor XDG_STATE_HOME is set")?;
            read_or_create(&dir.join(self.name()), || random.clone())
        };
        let first_value = || of_user().map_or_else(|_| random.clone(), |secret| secret.expose().to_owned());
        let stored = match state_dir {
            Some(dir) => {
                read_or_create(&dir.join(self.name()), first_value).or_else(|err| of_user().or(Err(err)))
            }
            None => of_user(),
        };

        stored.unwrap_or_else(|why| {
            let (others, setting) = match self {
                Self::Cookie => ("no other node can connect", "--cookie-file"),
                Self::Token => ("the tumen command and the dashboard can't be used", "--http-token-file"),
            };
            tracing::warn!(
                why,
                "generated {} not stored, so {others}; set {setting} or --state-dir",
                self.name()
            );
            Secret::parse(&random).expect("hexadecimal digits are a valid secret")
        })
    }
}

fn read_or_create(path: &Path, value: impl FnOnce() -> String) -> Result<Secret, String> {
    if !path.exists() {
        private_files::create_dir_all(path.parent().unwrap_or(path))
            .and_then(|()| durable::create_once(path, 0o600, format!("{}\n", value()).as_bytes()))
            .map_err(|err| format!("{} cannot be created: {err}", path.display()))?;
    }
    if private_files::is_open_to_others(path) {
        tracing::warn!("{}", Warning::ReadableSecret { path: path.to_owned() });
    }
    secret_file::read_secret_file(path).map_err(|err| format!("{} {err}", path.display()))
}
