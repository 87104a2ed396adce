//! The same scenarios on the real and on the simulated network.

mod lab;
mod network;
mod processes;
mod simulated;
