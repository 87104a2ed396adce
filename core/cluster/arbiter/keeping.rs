//! What the arbiter's record says about its [copy](crate::names::cluster_copy) of the cluster.

/// What the record says about the copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Keeping {
    /// True if a copy was stored, and only nodes that keep it up have written the record since.
    pub has_copy: bool,
    /// The trouble with the last attempt to store one.
    pub trouble: Option<CopyTrouble>,
}

/// Why an operator has to look after the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CopyTrouble {
    /// It has reached three quarters of the store's limit.
    Large,
    /// It would exceed that limit. The store has an earlier one, if any.
    Outgrown,
    /// It has not been stored for half a window.
    Failing,
}

impl CopyTrouble {
    /// The name in the record. It never changes.
    const fn name(self) -> &'static str {
        match self {
            Self::Large => "large",
            Self::Outgrown => "outgrown",
            Self::Failing => "failing",
        }
    }
}

impl Keeping {
    /// Reads the values of the record's keys `copy` and `copy_trouble`.
    pub(super) fn parse(copy: Option<&str>, trouble: Option<&str>) -> Self {
        let troubles = [CopyTrouble::Large, CopyTrouble::Outgrown, CopyTrouble::Failing];
        Self {
            has_copy: copy == Some("true"),
            trouble: troubles.into_iter().find(|it| trouble == Some(it.name())),
        }
    }

    /// Returns these keys, each after a space.
    pub(super) fn text(self) -> String {
        let trouble = self.trouble.map(|it| format!(" copy_trouble={}", it.name()));
        format!(" copy={}{}", self.has_copy, trouble.unwrap_or_default())
    }

    /// Returns whether the copy may lack more than the last few seconds.
    pub const fn is_behind(self) -> bool {
        matches!(self.trouble, Some(CopyTrouble::Outgrown | CopyTrouble::Failing))
    }
}
