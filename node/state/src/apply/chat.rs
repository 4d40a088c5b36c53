//! Applies what happens in conversations and rooms.

mod deleting;
mod markers;
mod participants;
mod rooms;

pub(super) use self::participants::is_searched;
