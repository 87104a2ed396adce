//! The errors of an entity's state.

use tumen_core::encoding;

/// Why this program can't read a stored state. It stays stored.
#[derive(Debug, thiserror::Error)]
pub enum ReadStateError {
    /// The bytes are no value of the entity's type.
    #[error(transparent)]
    Malformed(encoding::Error),
    /// The application's migration returned this error.
    #[error("{0}")]
    Migration(String),
    /// A newer version of the application wrote it.
    #[error("it has STATE_VERSION {stored}, this program {known}")]
    NewerVersion {
        /// Version of the stored state.
        stored: u32,
        /// Version of this program's type.
        known: u32,
    },
    /// The type would take the handle of a collection for data.
    #[error("it has a collection where this version has a text or a JSON value")]
    CollectionAsText,
    /// This program doesn't have the entity's type.
    #[error("its kind is not registered")]
    UnknownKind,
    /// The application's code panicked.
    #[error("reading it panicked")]
    Panicked,
}

/// Why the state after a handler can't be stored. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum WriteStateError {
    /// Its serialisation failed.
    #[error(transparent)]
    Unwritable(encoding::Error),
    /// It doesn't own one of its collections.
    #[error("it has a collection twice, or one that belongs to another entity or was deleted")]
    ForeignCollection,
    /// It would lose data that only another version of the application knows.
    #[error(
        "{0}; deploy the version that wrote this data, or erase the data with `tumen kinds rewrite KIND \
         --drop-unknown-fields`"
    )]
    LosesUnknownData(Box<dyn std::error::Error + Send + Sync>),
    /// Its own type can't decode it.
    #[error("it would not read back: {0}; a field with skip_serializing_if needs #[serde(default)] too")]
    NoReadBack(encoding::Error),
    /// Its own type decodes it without one of its collections.
    #[error(
        "it would not read back with all its collections; in an untagged enum, put the variant with the \
         collection first"
    )]
    LosesCollection,
}
