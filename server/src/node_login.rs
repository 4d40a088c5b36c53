//! The TLS settings and the user that the gateway uses to connect to the nodes.

use std::{net::IpAddr, path::Path, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_api::service::ServiceError;
use wiber_net::{
    admin::AdminError,
    login::{self, Login, LoginError},
};
use wiber_protocol::{config::ConfigFile, denial};

const WATCH_PERIOD: Duration = Duration::from_secs(1);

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
/// Returns whether the gateway or the cluster has a login.
pub(crate) fn install(file: &ConfigFile, path: &Path) -> Result<bool, NodeLoginError> {
    let tls = file.tls.as_ref();
    let own = Login::default().or_usual("gateway", file);
    let connector = own.read(tls.map(|tls| (path, tls)))?;
    let are_local = file.nodes.iter().all(|node| is_loopback(&node.host));
    let is_trusted = tls.is_some_and(|tls| tls.optional)
        || file.trusts_loopback(login::is_insecure()) && (are_local || tls.is_none());
    let has_user = connector.user().is_some();
    if file.users.is_some() && !has_user && !is_trusted {
        return Err(NodeLoginError::NoUser);
    }
    login::install(connector);
    own.watch_files(tls.map(|tls| (path, tls)), |text| tracing::warn!("{text}"))?;
    Ok(has_user || file.users.is_some())
}

/// Returns once `lockout` has reported a refused login for [`denial::PATIENCE`] without a break. The gateway then ends.
///
/// While the gateway runs nodes of its own, this only logs the error and keeps waiting, because ending the gateway
/// would stop those nodes.
pub(crate) async fn await_lockout(lockout: impl Fn() -> Option<String>, has_own_nodes: impl Fn() -> bool) {
    let mut since = Instant::now();
    loop {
        sleep(WATCH_PERIOD).await;
        match lockout() {
            None => {}
            Some(_) if since.elapsed() < denial::PATIENCE => continue,
            Some(reason) if has_own_nodes() => {
                tracing::error!(
                    "no node accepts the gateway, which runs on only to supervise its nodes. {reason}"
                );
            }
            Some(reason) => return tracing::error!("the gateway ends, because no node accepts it. {reason}"),
        }
        since = Instant::now();
    }
}

/// Returns the error for a visitor if `reason` says that the nodes denied the gateway access.
pub(crate) fn access_denied_error(reason: &str) -> Option<ServiceError> {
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
pub(crate) fn admin_request_error(id: &str, error: &AdminError) -> ServiceError {
    access_denied_error(&error.to_string())
        .unwrap_or_else(|| ServiceError::Unavailable(format!("{id} does not answer: {error}.")))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gateway_ends_only_after_an_unbroken_denial_and_without_own_nodes() {
        for (accepted_at, supervises_until, ends_at) in [(0, 0, 30), (20, 0, 50), (0, 100, 120)] {
            let began = Instant::now();
            let second = || began.elapsed().as_secs();
            await_lockout(
                || (second() != accepted_at).then(String::new),
                || second() < supervises_until,
            )
            .await;
            assert_eq!(second(), ends_at);
        }
    }
}
