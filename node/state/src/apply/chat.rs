//! Applies what happens in conversations and rooms.

mod amendments;
mod deleting;
mod events;
mod importing;
mod markers;
mod participants;
mod rooms;
mod updates;
