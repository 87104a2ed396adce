//! The cookies, HTTP tokens and certificates of a node. They can be read again from their files while the node runs.
//!
//! ```text
//!  SIGHUP, `tumen reload`, POST /reload ─▶ files ─ all valid ─▶ cookies · tokens      for new connections and requests
//!                                             └ one invalid ─▶ nothing changes
//! ```

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tumen_actors::transport::tls::Tls;
use tumen_actors::transport::{Cookie, Cookies};

use super::token_role::Role;
use crate::config::{Config, ConfigErrors, FileSecrets, Reading, Secret};

/// The secrets that a node accepts at present. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    cookies: Cookies,
    tokens: Arc<[ArcSwapOption<Secret>; 4]>,
    tls: Option<Tls>,
}

/// Result of [`Admin::reload_secrets`](crate::Admin::reload_secrets).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecretsReloaded {
    /// Number of cookies that the node accepts. 0 if it has none, or none from a file.
    pub cookies: usize,
    /// Number of HTTP tokens that the node accepts. 0 if it has none, or none from a file.
    pub http_tokens: usize,
    /// `true` if any secret or certificate has changed.
    pub changed: bool,
}

impl Secrets {
    pub(crate) fn new(config: &Config) -> Result<Self, ConfigErrors> {
        let (FileSecrets { mut tokens, tls, notes, .. }, warnings) = config.read_secrets(Reading::Start)?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        notes.iter().for_each(|note| tracing::warn!("{note}"));
        tokens[Role::Operate as usize].clone_from(&config.http_token);
        Ok(Self {
            cookies: Cookies::new(config.cookie.as_ref().map(cookies).unwrap_or_default()),
            tokens: Arc::new(tokens.map(ArcSwapOption::from_pointee)),
            tls: tls.map(|credentials| Tls::new(config.tls_mode, credentials)),
        })
    }

    #[cfg(test)]
    pub(crate) fn with_token(token: Option<Secret>) -> Self {
        let tokens = Arc::new([None, None, None, token].map(ArcSwapOption::from_pointee));
        Self { cookies: Cookie::none().into(), tokens, tls: None }
    }

    /// Replaces the secrets that come from files.
    pub(crate) fn replace(&self, FileSecrets { cookie, tokens, tls, notes }: FileSecrets) -> SecretsReloaded {
        notes.iter().for_each(|note| tracing::warn!("{note}"));

        let count = |secret: &Option<Secret>| secret.as_ref().map_or(0, |secret| secret.accepted().count());
        let cookies_count = count(&cookie);
        let http_tokens = tokens.iter().map(count).sum();
        let mut changed = false;
        if let Some(cookie) = cookie {
            changed |= self.cookies.replace(cookies(&cookie));
        }
        for (present, token) in self.tokens.iter().zip(tokens).filter(|(_, token)| token.is_some()) {
            let token = token.map(Arc::new);
            changed |= present.swap(token.clone()) != token;
        }
        if let Some((present, credentials)) = self.tls.as_ref().zip(tls) {
            changed |= present.replace(credentials);
        }
        SecretsReloaded { cookies: cookies_count, http_tokens, changed }
    }

    pub(crate) const fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    pub(crate) fn cookies(&self) -> Cookies {
        self.cookies.clone()
    }

    /// Returns the HTTP tokens of a role. This node presents those of [`Role::Operate`] to others.
    pub(crate) fn tokens(&self, role: Role) -> Option<Arc<Secret>> {
        self.tokens[role as usize].load_full()
    }
}

fn cookies(secret: &Secret) -> Vec<Cookie> {
    secret.accepted().map(|cookie| Cookie::new(cookie.as_bytes())).collect()
}
