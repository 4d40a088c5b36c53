//! The player, which steps through the past: the frames of a recording, the steps of a lesson, and the slow replays. All
//! have one [`engine`] and one [`deck`] of controls.

pub mod deck;
pub mod engine;
mod keys;
pub(crate) mod replay;
