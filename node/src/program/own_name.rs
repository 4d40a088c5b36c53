//! Waits until the node's host name resolves to this machine. After a boot, and in a new container, that can take a while.

use std::{net::TcpListener, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_net::{listening, names};

/// Maximum wait for the host name to resolve. After this time, the node tries to listen anyway, and reports the error
/// if that fails.
const MAX_WAIT: Duration = Duration::from_mins(2);

pub(super) async fn await_own_host_name(host: &str) {
    names::Lookups::of([host]).wait().await;
    let is_own = || {
        names::known(host)
            .iter()
            .any(|address| TcpListener::bind(address).is_ok())
    };
    if !listening::is_host_name(host) || is_own() {
        return;
    }
    let found = names::known(host)
        .first()
        .map_or("none".to_owned(), |address| address.ip().to_string());
    super::cli::print_to_stderr(format!(
        "waiting up to {} s until DNS gives {host} an address of this machine; it has {found}",
        MAX_WAIT.as_secs()
    ));
    let since = Instant::now();
    while !is_own() && since.elapsed() < MAX_WAIT {
        sleep(listening::ADDRESS_CHECK_INTERVAL).await;
    }
}
