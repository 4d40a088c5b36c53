//! The socket on which the page gets the view: its frames, and how often they come.

pub mod codec;
pub mod pace;
