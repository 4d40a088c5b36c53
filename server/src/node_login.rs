//! The TLS settings and the user with which the gateway connects to the nodes.

use std::{net::IpAddr, path::Path};

use wiber_api::service::ServiceError;
use wiber_net::{
    admin::AdminError,
    login::{self, Login, LoginError},
};
use wiber_protocol::{config::ConfigFile, denial};

/// The reason why the nodes would refuse the gateway.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeLoginError {
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error("the nodes require one of the `users` of cluster.yaml; set WIBER_USER and WIBER_PASSWORD_FILE")]
    NoUser,
    #[error("cannot follow the files of the login: {0}")]
    Follow(#[from] std::io::Error),
}

/// Reads the CA and the password for the configuration `file` at `path`, and uses them for all connections to nodes.
pub(crate) fn install(file: &ConfigFile, path: &Path) -> Result<(), NodeLoginError> {
    let tls = file.tls.as_ref();
    let connector = Login::default().read(tls.map(|tls| (path, tls)))?;
    let are_local = file.nodes.iter().all(|node| is_loopback(&node.host));
    let is_trusted = tls.is_none_or(|tls| tls.optional || (tls.trust_loopback && are_local));
    if file.users.is_some() && connector.user().is_none() && !is_trusted {
        return Err(NodeLoginError::NoUser);
    }
    login::install(connector);
    Login::default().follow(tls.map(|tls| (path, tls)), |text| tracing::warn!("{text}"))?;
    Ok(())
}

/// Returns the error for a visitor if `reason` says that the nodes denied the gateway access.
pub(crate) fn denied(reason: &str) -> Option<ServiceError> {
    let detail = format!(
        "The gateway has no access to the nodes for this: {}.",
        reason.trim_start_matches("ERR ")
    );
    if denial::is_of_command(reason) {
        Some(ServiceError::Forbidden(detail))
    } else {
        denial::is_of_connection(reason).then_some(ServiceError::Unavailable(detail))
    }
}

/// Returns the error for a visitor after a request to the admin port of the node `id` has failed.
pub(crate) fn unanswered(id: &str, error: &AdminError) -> ServiceError {
    denied(&error.to_string())
        .unwrap_or_else(|| ServiceError::Unavailable(format!("{id} does not answer: {error}.")))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}
