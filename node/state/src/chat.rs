//! The parts of the state that concern people: participants, rooms, lists, and the queues that announce messages.
//!
//! `topic/chat.rs` has what a conversation's topic keeps, and `apply/chat/` has the rules.

pub(crate) mod app_queues;
pub(crate) mod participant;
pub(crate) mod people;
pub(crate) mod rooms;
