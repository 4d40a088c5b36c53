//! The code that the gateway and the page share: the documents of the HTTP API, the view of the cluster, and the texts that
//! describe them. No Leptos and no I/O; also compiles to wasm.

pub mod activity;
pub mod attention;
pub mod bidi;
pub mod board;
pub mod console;
pub mod election;
pub mod faults;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod goals;
pub mod injected;
pub mod invariants;
pub mod job_page;
pub mod live;
pub mod log_match;
pub mod message;
pub mod node_state;
pub mod people;
pub mod preview;
pub mod recording;
pub mod role;
pub mod search;
pub mod service;
pub mod slowdown;
pub mod sort;
pub mod stage;
pub mod view;
pub mod words;
