//! The items that the package `tumen-cli` uses. They may change in every version.

pub use crate::config::secret_file::read_secret_file;
pub use crate::http::health::console::files::console_file;
pub use crate::http::security::guard::is_foreign;
pub use crate::node::api::signals::Signals;

/// The JSON of the HTTP interface.
pub mod shapes {
    pub use crate::http::shapes::*;
}

/// Finds the rows that a partition has lost in a backup.
pub mod lost_rows {
    pub use crate::http::backup::lost_rows::*;
}

/// Makes a backup from a data directory.
pub mod salvage {
    pub use crate::http::backup::salvage::*;
}

/// Decodes the files that users write.
pub mod text {
    pub use crate::text::*;
}

/// The HTTPS client.
pub mod https {
    pub use crate::https::*;
}
