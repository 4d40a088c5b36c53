//! The WebSocket that sends the cluster view to the page: its frames, and how often they are sent.

pub mod codec;
pub mod pace;
