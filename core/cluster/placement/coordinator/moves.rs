//! Decides when a partition may move, and waits for its primary to release it.

pub(super) mod first_move;
pub(super) mod follow_up;
pub(super) mod late_releases;
pub(super) mod pending_draft;
