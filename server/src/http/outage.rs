//! Fails a page's read early during an outage of the cluster. Otherwise the client library would look for a majority
//! for many seconds, and the page's waiting polls would use up all of the browser's connections.

use std::time::Duration;

use axum::http::StatusCode;
use wiber_api::{attention::outage_reason, node_state::ClusterSummary};

use crate::request::{ApiError, GatewayState};

/// The interval between two checks for an outage. A read fails only after two consecutive checks find an outage, so
/// that an election has time to finish.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn fail_fast_on_outage<T>(
    gateway: &GatewayState,
    read: impl Future<Output = Result<T, ApiError>>,
) -> impl Future<Output = Result<T, ApiError>> {
    let mut read = Box::pin(read);
    async move {
        let (mut was_out, unavailable) = (false, StatusCode::SERVICE_UNAVAILABLE);
        loop {
            let refusal = match tokio::time::timeout(CHECK_INTERVAL, &mut read).await {
                Ok(Err(refusal)) if refusal.status() == unavailable => Some(refusal),
                Ok(answer) => return answer,
                Err(_) => None,
            };
            let why = outage_reason(&ClusterSummary::of_nodes(&gateway.cluster.view().nodes).verdict);
            if let Some(why) = why.filter(|_| was_out || refusal.is_some()) {
                return Err(ApiError::new(unavailable, format!("Not read, because {why}.")));
            }
            refusal.map_or(Ok(()), Err)?;
            was_out = why.is_some();
        }
    }
}
