//! Messaging between people: conversations, rooms, and the calls about them.

pub mod call_lines;
pub mod calls;
pub mod conversation;
pub mod data;
pub mod directory;
pub mod export;
mod grant;
pub mod import;
mod json;
pub mod labels;
pub mod list_lines;
pub mod message;
pub mod op;
pub mod people;
pub mod portable;
pub mod raw;
pub mod rooms;
pub mod update;
