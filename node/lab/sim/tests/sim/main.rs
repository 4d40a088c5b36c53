//! Tests that run simulated clusters with chosen settings, and tests of the simulator itself.

mod assertions;
mod chat;
mod conversations;
mod costs;
mod cuts;
mod deadlines;
mod determinism;
mod distance;
mod filling;
mod founding;
mod full_disks;
mod fuzz;
mod gateway;
mod healthy;
mod hung_disks;
mod imports;
mod locators;
mod mutants;
mod pairs;
mod pattern_deletions;
mod restore_queue;
mod restored;
mod session;
mod slow_links;
mod steps;
mod sweeps;
