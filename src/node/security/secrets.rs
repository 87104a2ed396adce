//! The cookies, HTTP tokens and certificates of a node. They can be read again from their files while the node runs.
//!
//! ```text
//!  SIGHUP, `tumen reload`, POST /reload ─▶ files ─ all valid ─▶ cookies · tokens      for new connections and requests
//!                                             └ one invalid ─▶ nothing changes
//! ```

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tumen_actors::transport::tls::Tls;
use tumen_actors::transport::{Cookie, Cookies};

use super::token_role::Role;
use crate::config::{Config, ConfigErrors, FileSecrets, GeneratedSecret, Reading, Secret};

/// The secrets that a node accepts at present. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    cookies: Cookies,
    tokens: Arc<[ArcSwapOption<Secret>; 4]>,
    tls: Option<Tls>,
    /// False if the token of the role `operate` is a generated one, or missing.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    has_configured_token: bool,
    /// True if programs on this machine need no token.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    is_open: bool,
    reloads: watch::Sender<()>,
}

/// One of the node's tokens that a client has presented.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg(feature = "http")]
pub(crate) struct AcceptedToken {
    pub(crate) role: Role,
    /// The role's tokens at that time.
    pub(crate) tokens: Arc<Secret>,
    /// The token's position among them, from 0.
    pub(crate) nth: usize,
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
    /// A simulated node generates no secrets, because it touches no file and has no port.
    pub(crate) fn new(config: &Config, is_simulated: bool) -> Result<Self, ConfigErrors> {
        let (FileSecrets { mut tokens, tls, notes, .. }, warnings) = config.read_secrets(Reading::Start)?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        notes.iter().for_each(|note| tracing::warn!("{note}"));
        let state_dir = config.state_dir.as_deref();
        let generated_token = || (!is_simulated).then(|| GeneratedSecret::Token.obtain(state_dir));
        tokens[Role::Operate as usize] = config.http_token.clone().or_else(generated_token);
        let cookies = match &config.cookie {
            Some(cookie) => Cookies::new(cookies(cookie)),
            None if is_simulated => Cookie::none().into(),
            None => Cookies::generated(cookies(&GeneratedSecret::Cookie.obtain(state_dir))),
        };

        Ok(Self {
            cookies,
            tokens: Arc::new(tokens.map(ArcSwapOption::from_pointee)),
            tls: tls.map(|credentials| Tls::new(config.tls_mode, credentials)),
            has_configured_token: config.http_token.is_some(),
            is_open: config.http_token.is_none() && (config.http_open || is_simulated),
            reloads: watch::Sender::default(),
        })
    }

    #[cfg(test)]
    pub(crate) fn with_token(token: Option<Secret>) -> Self {
        let has_configured_token = token.is_some();
        let tokens = Arc::new([None, None, None, token].map(ArcSwapOption::from_pointee));
        Self {
            cookies: Cookie::none().into(),
            tokens,
            tls: None,
            has_configured_token,
            is_open: !has_configured_token,
            reloads: watch::Sender::default(),
        }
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
        self.reloads.send_replace(());
        SecretsReloaded { cookies: cookies_count, http_tokens, changed }
    }

    pub(crate) const fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    pub(crate) fn cookies(&self) -> Cookies {
        self.cookies.clone()
    }

    /// Returns the HTTP tokens of a role.
    #[cfg(feature = "http")]
    pub(crate) fn tokens(&self, role: Role) -> Option<Arc<Secret>> {
        self.tokens[role as usize].load_full()
    }

    #[cfg(feature = "http")]
    pub(crate) const fn has_configured_token(&self) -> bool {
        self.has_configured_token
    }

    #[cfg(feature = "http")]
    pub(crate) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Waits until a reload has taken the token away from its role.
    #[cfg(feature = "http")]
    pub(crate) async fn revoked(self, token: AcceptedToken) {
        let presented = token.tokens.accepted().nth(token.nth);
        let is_revoked =
            || self.tokens(token.role).is_none_or(|now| now.accepted().all(|it| Some(it) != presented));
        // This sender is alive, so the wait can't fail.
        drop(self.reloads.subscribe().wait_for(|()| is_revoked()).await);
    }
}

fn cookies(secret: &Secret) -> Vec<Cookie> {
    secret.accepted().map(|cookie| Cookie::new(cookie.as_bytes())).collect()
}
