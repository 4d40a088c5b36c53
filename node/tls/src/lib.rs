//! TLS and passwords for the connections of Wiber. The client library, the node, the gateway and the commands share this
//! crate. `docs/operate/security.md` describes what it protects.

mod connector;
mod credentials;
mod expiry;
mod failure;
mod files;

mod node;
mod plain;
mod stream;
mod web;

pub use crate::{
    connector::Connector,
    credentials::{Credentials, CredentialsError},
    expiry::Expiry,
    failure::{explain, is_denied},
    files::{TlsError, certificates, provider, server_config},
    node::{NodeTls, can_name},
    plain::NO_TLS_ALERT,
    stream::{Chain, Halves, Stream},
    web::{web_config, web_failure},
};
