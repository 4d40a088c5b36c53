//! A node's data folder and its backups. This crate does not depend on the Raft engine, because the `wiber` command
//! also uses it.

pub mod atomic_file;
pub mod backup;
pub mod data_dir;
pub mod identity;
mod in_place;
pub mod known_cluster;
pub mod log_version;
pub mod origin;
pub mod repair;
mod replace;
pub mod restore;
pub mod unstarted;
