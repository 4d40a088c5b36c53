//! A deterministic simulator of whole clusters, described in `docs/internals/simulation.md`.
//!
//! The nodes' own code runs in one thread, with simulated time, disks, network and random numbers. One number, the
//! seed, decides everything: the same seed gives the same trace, byte for byte.
//!
//! In this crate, a simulation is everything that happens for one seed. A process is one lifetime of a node, from its
//! start to its end. A simulation contains many processes of the same node.

#[cfg(not(any(tokio_unstable, doc, doctest)))]
compile_error!(
    "RUSTFLAGS replaces the flags of .cargo/config.toml: add `--cfg erase_components --cfg tokio_unstable` to it"
);

mod cleaning;
pub mod clients;
pub mod clock;
pub mod cluster;
pub mod count;
pub mod dice;
mod directed;
pub mod disk;
mod faults;
pub mod feature;
mod filling;
mod firewall;
pub mod full_disk;
mod full_queue;
mod full_work_queue;
mod fuzz;
mod history;
pub mod host;
mod hung_disk;
mod members;
pub mod mutants;
pub mod network;
mod printed;
pub mod process;
mod restore_queue;
mod restored;
pub mod run;
mod settings;
mod settle;
mod steady;
mod step_faults;
mod stuck_follower;
mod topic_names;
mod wait;
pub mod world;
