//! TCP and HTTP code that the node, the gateway and the commands share. It opens a node's ports, accepts connections,
//! serves HTTP and WebSockets on them, sends requests to a node's admin port, reads secrets, and raises the limit of open files.

pub mod accept;
pub mod admin;
pub mod authority;
pub mod channels;
pub mod data_root;
pub mod expiry;
pub mod files;
pub mod hangup;
pub mod http;
pub mod listening;
pub mod login;
pub mod open_files;
pub mod pending;
pub mod ports;
pub mod probes;
mod refusal;
pub mod secrets;
pub mod signals;
pub mod vanished;
pub mod websocket;

pub use wiber_names as names;
pub use wiber_tls as tls;
