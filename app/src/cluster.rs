//! The parts of the Cluster page. Other pages show some of them, too.

pub mod badge;
pub mod consequence;
pub mod contents;
pub mod controls;
pub mod event_list;
pub mod facts;
pub mod headline;
pub mod icons;
mod measures;
pub mod members;
pub mod overview;
pub(crate) mod row;
pub mod stage;
pub mod trouble;
