//! Tests that run simulated clusters with chosen settings, and tests of the simulator itself.

mod assertions;
mod determinism;
mod distance;
mod filling;
mod fuzz;
mod healthy;
mod mutants;
mod restored;
mod session;
mod sweeps;
