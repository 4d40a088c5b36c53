//! The gateway of a Wiber cluster: starts and monitors the nodes, merges their status into one view of the cluster, and
//! serves the web page, the HTTP API and the WebSockets.
//!
//! | module | what it does |
//! |---|---|
//! | [`program`] | the command line |
//! | [`lifetime`] | runs the gateway until a signal ends it |
//! | [`gateway`] | starts and shuts down everything below |
//! | [`supervisor`] | starts, stops and finds the node processes |
//! | [`node_events`] | reads the event stream of every node |
//! | [`cluster`] | keeps the view of the whole cluster |
//! | [`trace`] | keeps the nodes' trace events, and tells from them the way of a message and the steps of an election |
//! | [`recording`] | keeps the view's last ten minutes, for rewinding and saving |
//! | [`activity`], [`invariants`] | keep each node's recent times, and check the nodes' reports against each other |
//! | [`messages`] | publishes and reads messages through the client library |
//! | [`http`], [`ws`] | the HTTP routes and the WebSocket routes |
//! | [`app_port`], [`app_figures`] | the port for applications' users, and its counters |
//! | [`reach`] | the address, the public URL and the tokens with which other machines reach the gateway |
//! | [`request`] | what these routes share: handler state, parameters, error answers |
//! | [`connection_limits`] | shares the file descriptors |
//! | [`connections`] | the limits, the budget and the timeout of the clients' connections |
//! | [`node_connections`] | lets waiting clients share a connection to a node |
//! | [`openapi`] | registers routes together with their description, and makes the API reference of them |
//! | [`logging`] | the gateway's own log |
//! | [`tail`] | follows the log file of a node |
//! | [`faults`] | injects and heals faults, and plays scenarios |
//! | [`members`] | changes the members of the cluster |
//! | [`own_cluster`] | keeps requests to admin ports away from nodes of another cluster |

// Leptos generates deeply nested types, which exceed the compiler's default limit.
#![recursion_limit = "256"]

mod activity;
mod app_figures;
mod app_port;
mod app_queue;
mod batch_message;
mod cluster;
mod connection_limits;
mod connections;
mod faults;
mod gateway;
mod goals;
mod http;
mod invariants;
mod lifetime;
mod logging;
mod members;
mod messages;
mod moves;
mod node_connections;
mod node_events;
mod node_login;
mod notices;
mod openapi;
mod own_cluster;
mod people;
mod periods;
mod program;
mod reach;
mod recording;
mod reports;
mod request;
mod sample;

mod supervisor;
mod tail;
mod trace;
mod trends;
mod worker;
mod ws;

#[doc(hidden)]
pub use cluster::Observer;
pub use http::EmbeddedFile;
pub use program::main;
