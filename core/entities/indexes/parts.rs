//! The types of the parts of an index's values.

/// The type of a value in an index, or of a part of a tuple.
#[derive(Clone, Copy, Debug)]
pub enum PartType {
    /// An integer of up to 64 bits.
    Integer,
    /// A text.
    Text,
    /// `false` or `true`.
    Bool,
    /// An `f32`.
    ShortFloat,
    /// An `f64`.
    Float,
    /// A point in time.
    Time,
    /// The name of a variant. The function returns all names.
    Enum(fn() -> &'static [String]),
    /// A part that may be none.
    Optional(&'static Self),
}

impl PartType {
    /// The type without its `Option`.
    #[must_use]
    pub const fn plain(self) -> Self {
        match self {
            Self::Optional(part) => *part,
            part => part,
        }
    }

    /// Returns whether a part of this type may be none.
    pub const fn is_optional(self) -> bool {
        matches!(self, Self::Optional(_))
    }

    /// Returns whether it has the names of variants. Their order means nothing to the application.
    pub const fn is_enum(self) -> bool {
        matches!(self.plain(), Self::Enum(_))
    }

    /// Its number in a fingerprint, which must never change. A further variant of an enum changes no row, so the names don't count.
    pub(super) const fn number(self) -> u64 {
        match self {
            Self::Integer => 0,
            Self::Text => 1,
            Self::Bool => 2,
            Self::ShortFloat => 3,
            Self::Float => 4,
            Self::Time => 5,
            Self::Enum(_) => 6,
            Self::Optional(part) => 256 + part.number(),
        }
    }
}
