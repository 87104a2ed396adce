//! The Raft node, on virtual time and on real disks.

mod cluster;
mod disk;
mod world;
