//! The Leptos app: pages, components and server functions. Compiles natively for the server (feature `ssr`) and to wasm
//! for the browser (feature `hydrate`).
//!
//! - [`app`]: the HTML document and the routes
//! - [`live`]: the live view, from which all components get the state of the cluster
//! - [`api`]: the server functions that the pages call
//! - [`cluster`]: the start page

// The compiler's default limit is too low for the deeply nested types of Leptos pages.
#![recursion_limit = "256"]
#![allow(
    clippy::large_types_passed_by_value,
    reason = "closures capture structs of signal handles by copy"
)]

pub mod api;
pub mod app;
mod catalog;
pub mod clients;
pub mod cluster;
pub mod cluster_page;
pub mod conversation;
pub mod election;
pub mod faults;
pub mod foot;
pub mod goals;
pub mod group;
pub mod head;
pub mod invariants;
pub mod job;
mod job_table;
pub mod keys;
pub mod lazy;
pub mod live;
pub mod markup;
pub mod message;
pub mod messages;
mod moderation;
pub mod names;
pub mod node;
pub mod pages;
pub mod past;
pub mod people;
pub mod player;
pub mod prefix;
pub mod queues;
pub mod reactive;
pub mod reconnect;
pub mod recordings;
pub mod rest;
pub mod role;
mod sample;
mod schedules;
pub mod search;
pub mod terminal;
pub mod theme;
pub mod time;
pub mod timeline;
pub mod topic;
pub mod topics;
pub mod ui;
pub mod workers;
mod zone;

#[cfg(all(test, feature = "ssr"))]
mod page_tests;

pub use app::{App, PageFiles, player_document, shell};
