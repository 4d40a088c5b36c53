//! Tests the client library with scripted nodes.

mod answers;
mod clusters;
mod group;
mod jobs;
mod metered;
mod ordered;
mod publish;
mod read;
mod request;
mod revoke;
mod send;
mod subscribe;
mod support;
