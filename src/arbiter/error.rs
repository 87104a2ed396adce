//! Why a built-in arbiter cannot be used. No error contains a password, a token or a key.

/// Why the URL is rejected. The text continues a sentence about the setting.
#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError {
    #[error("is not the URL of an arbiter; write kubernetes://LEASE or postgres://USER@HOST/DATABASE")]
    UnknownScheme,
    #[error("is ambiguous; in a user, a password or a parameter write @ as %40, / as %2F and ? as %3F")]
    Ambiguous,
    #[error(
        "needs tumen's feature `{0}`; enable it in Cargo.toml, or install the command with `--features {0}`"
    )]
    NeedsFeature(String),
    #[cfg(any(feature = "kubernetes", feature = "postgres"))]
    #[error("has a parameter without a value")]
    NoValue,

    #[cfg(feature = "kubernetes")]
    #[error("has the unknown parameter {0}; choose from namespace and credentials")]
    UnknownParameter(String),
    #[cfg(feature = "kubernetes")]
    #[error(
        "has an invalid name; write kubernetes://LEASE or kubernetes://LEASE?namespace=NAME, with lower-case \
         letters, digits and hyphens"
    )]
    InvalidName,

    #[cfg(feature = "postgres")]
    #[error("is not valid for Postgres: {0}; correct or remove that parameter")]
    RejectedByClient(String),
    #[cfg(feature = "postgres")]
    #[error("has no host; write postgres://USER@HOST/DATABASE")]
    NoHost,
    #[cfg(feature = "postgres")]
    #[error("has both a password and password_file; remove one of them")]
    TwoPasswords,
    #[cfg(feature = "postgres")]
    #[error(
        "has an unknown or invalid parameter after the password; correct or remove it. If it is a part of the password, \
         write & as %26 in a URL, or quote the password"
    )]
    AfterPassword,
    #[cfg(feature = "postgres")]
    #[error("has an unsupported or unknown {name}; choose from {}", choices.join(", "))]
    UnknownChoice { name: &'static str, choices: &'static [&'static str] },
    #[cfg(feature = "postgres")]
    #[error("has an invalid {name}; {advice}")]
    Invalid { name: &'static str, advice: &'static str },
    #[cfg(feature = "postgres")]
    #[error("has a quote that does not end; in a value write ' as \\'")]
    OpenQuote,
    #[cfg(feature = "postgres")]
    #[error("has no authority to verify the server with; add sslrootcert=FILE or sslrootcert=system")]
    NoAuthority,
    #[cfg(feature = "postgres")]
    #[error("has only one of sslcert and sslkey; set both")]
    UnpairedCertificate,
    #[cfg(feature = "postgres")]
    #[error("{reason} (it takes parameters from {variables})")]
    WithVariables { reason: Box<Self>, variables: String },
}

/// Why the client of a store cannot be created from the node's files and environment.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[cfg(any(feature = "kubernetes", feature = "postgres"))]
    #[error("{} {reason}", path.display())]
    NoText { path: std::path::PathBuf, reason: crate::text::TextError },
    #[cfg(any(feature = "kubernetes", feature = "postgres"))]
    #[error("{} must contain one line of text", .0.display())]
    NotOneLine(std::path::PathBuf),
    #[cfg(any(feature = "kubernetes", feature = "postgres"))]
    #[error(transparent)]
    Pem(#[from] tumen_actors::transport::tls::PemError),

    #[cfg(feature = "kubernetes")]
    #[error(
        "the API server is unknown; run in a pod, or set KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT"
    )]
    UnknownServer,
    #[cfg(feature = "kubernetes")]
    #[error("{0}; give the pod `automountServiceAccountToken: true`")]
    NoToken(Box<Self>),

    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Tls(rustls::Error),
    #[cfg(feature = "postgres")]
    #[error(
        "sslrootcert=system finds no authorities; install the package ca-certificates, or set SSL_CERT_FILE"
    )]
    NoSystemAuthorities,
    #[cfg(feature = "postgres")]
    #[error("tumen cannot check the revocation list {}, the default of sslcrl; move it away", .0.display())]
    RevocationList(std::path::PathBuf),
    #[cfg(feature = "postgres")]
    #[error("{} cannot be used with {}: {reason}", key.display(), certificate.display())]
    WrongKey { key: std::path::PathBuf, certificate: std::path::PathBuf, reason: rustls::Error },
}
