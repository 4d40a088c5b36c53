//! Applies what happens in conversations and rooms.

mod amendments;
mod deleting;
mod markers;
mod participants;
mod rooms;

pub(super) use self::participants::is_searched;
