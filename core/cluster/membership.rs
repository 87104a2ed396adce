//! Membership.

pub mod bootstrap;
pub mod departures;
pub mod gossip;
pub mod greeting;
pub mod labels;
pub mod local_view;
pub mod loopback;
pub mod member;
pub mod seed_refusals;
pub mod sides;
pub(crate) mod silent_members;
pub mod start_marks;
