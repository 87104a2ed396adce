//! The variables with which libpq protects a connection. Each supplies a parameter that the connection string omits, or
//! causes a warning.

use super::parameters::Parameters;
use crate::arbiter::error::UrlError;

/// The variables with their parameters. Of two for one parameter, the first counts.
const HEEDED: [(&str, &str); 11] = [
    ("PGSSLMODE", "sslmode"),
    ("PGREQUIRESSL", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLSNI", "sslsni"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version"),
    ("PGCHANNELBINDING", "channel_binding"),
];

/// These may be meant for the application's own client, so they don't keep the node from starting.
const IGNORED: [&str; 7] = [
    "PGSSLCRL",
    "PGSSLCRLDIR",
    "PGSSLCOMPRESSION",
    "PGGSSENCMODE",
    "PGREQUIREAUTH",
    "PGREQUIREPEER",
    "PGSERVICE",
];

/// The names of the variables that were set.
#[derive(Clone)]
pub(super) struct Variables {
    pub(super) heeded: Vec<&'static str>,
    pub(super) ignored: Vec<&'static str>,
}

impl Variables {
    /// Completes the parameters. `read` returns the value of a variable, and an empty one counts as none.
    pub(super) fn apply(parameters: &mut Parameters, read: &dyn Fn(&str) -> Option<String>) -> Self {
        let read = |variable: &str| read(variable).filter(|value| !value.is_empty());
        let mut heeded = Vec::new();
        for (variable, name) in HEEDED {
            let value = match (variable, read(variable)) {
                ("PGREQUIRESSL", Some(value)) => value.starts_with('1').then(|| "require".to_owned()),
                (_, value) => value,
            };
            if let Some(value) = value
                && parameters.set_default(name, value)
            {
                heeded.push(variable);
            }
        }

        let ignored = IGNORED.into_iter().filter(|variable| read(variable).is_some()).collect();
        Self { heeded, ignored }
    }

    /// Names the variables in an error, whose cause the string alone may not show.
    pub(super) fn explain(&self, err: UrlError) -> UrlError {
        if self.heeded.is_empty() {
            return err;
        }
        UrlError::WithVariables { reason: Box::new(err), variables: self.heeded.join(", ") }
    }

    pub(super) fn log(&self) {
        if !self.heeded.is_empty() {
            tracing::info!(
                variables = self.heeded.join(", "),
                "arbiter's connection uses variables of libpq"
            );
        }
        if !self.ignored.is_empty() {
            tracing::warn!(
                variables = self.ignored.join(", "),
                "arbiter's connection ignores unsupported variables of libpq"
            );
        }
    }
}
