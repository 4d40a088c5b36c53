//! Serves the connections of the admin port. Limits the number of connections, the size of a request's head, and the
//! time that a client has to send the head.

use std::{sync::Arc, time::Duration};

use axum::{Router, middleware::from_fn_with_state};
use hyper_util::service::TowerToHyperService;
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;
use wiber_net::{
    accept::{Accepted, Acceptor, RefusalAnswer},
    http::{self, HeadLimits},
    listening::Listener,
};

use super::login;
use crate::security::Gate;

const HEAD_LIMITS: HeadLimits = HeadLimits {
    timeout: Duration::from_secs(10),
    bytes: 16 * 1024,
};
/// Timeout for the requests that are still in progress at the shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts the connections that `gate` admits, until `shutdown` is cancelled. Returns when all connections have ended.
pub(super) async fn serve(listener: Listener, gate: Arc<Gate>, router: Router, shutdown: CancellationToken) {
    let mut acceptor = Acceptor::new(listener, gate.limit(), RefusalAnswer::Http, shutdown.clone())
        .allowing_pauses(Arc::default());
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = acceptor.next() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let Some(Accepted { stream, slot, .. }) = accepted else {
            break;
        };
        let (gate, router, shutdown) = (gate.clone(), router.clone(), shutdown.clone());
        let serve = move |stream, caller| {
            let router = router.layer(from_fn_with_state(caller, login::authenticate_request));
            http::serve(
                wiber_net::probes::ProbeRestoreGuard::new(stream),
                TowerToHyperService::new(router),
                HEAD_LIMITS,
                shutdown,
            )
        };
        connections.spawn(async move {
            tokio::select! {
                biased;
                () = slot.vanished() => {}
                served = gate.admit(stream, serve) => if let Some(Err(error)) = served {
                    tracing::debug!(target: "admin", "connection ended: {error}");
                },
            }
            drop(slot);
        });
    }
    drop(acceptor);
    let all = async { while connections.join_next().await.is_some() {} };
    if timeout(DRAIN_TIMEOUT, all).await.is_err() {
        connections.shutdown().await;
    }
}
