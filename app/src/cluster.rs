//! The parts of the Cluster page. Other pages show some of them, too.

pub mod badge;
pub mod consequence;
pub mod controls;
pub mod event_list;
pub mod facts;
pub mod figure;
pub mod headline;
pub mod icons;
pub mod members;
pub mod overview;
pub mod row;
pub mod scales;

pub mod trouble;
