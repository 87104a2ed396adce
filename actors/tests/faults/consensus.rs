//! The Raft node, on virtual time and on real disks.

mod cluster;
mod disk;
mod older_leader;
mod world;
