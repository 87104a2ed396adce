//! The items that the package `tumen-cli` uses. They may change in every version.

pub use crate::config::secret_file::read_secret_file;
#[cfg(feature = "http")]
pub use crate::http::health::console::files::console_file;
#[cfg(feature = "http")]
pub use crate::http::security::guard::is_foreign;
pub use crate::node::api::signals::Signals;

/// The JSON of the HTTP interface.
#[cfg(feature = "http")]
pub mod shapes {
    pub use crate::http::shapes::*;
}

/// Finds the rows that a partition has lost in a backup.
#[cfg(feature = "http")]
pub mod lost_rows {
    pub use crate::http::backup::lost_rows::*;
}

/// Makes a backup from a data directory.
#[cfg(feature = "http")]
pub mod salvage {
    pub use crate::http::backup::salvage::*;
}

/// Decodes the files that users write.
pub mod text {
    pub use crate::text::*;
}

/// The HTTPS client.
#[cfg(any(feature = "http", feature = "kubernetes", feature = "otlp"))]
pub mod https {
    pub use crate::https::*;
}
