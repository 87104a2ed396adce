//! Uses what versions before 0.1.14 have stored. No other module of this crate knows about those versions.

pub(crate) mod keyed_calls;
