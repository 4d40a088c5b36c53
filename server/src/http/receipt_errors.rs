//! Words the errors of the queue routes that take a receipt.

use axum::{extract::FromRequestParts, http::request::Parts};
use wiber_protocol::work_op::Expiry;

use crate::{
    openapi::Describe,
    request::{ApiError, GatewayState, PathOf},
};

/// An extractor with the queue in a request's path.
pub(super) struct ReceiptErrors {
    gateway: GatewayState,
    queue: String,
}

impl FromRequestParts<GatewayState> for ReceiptErrors {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, gateway: &GatewayState) -> Result<Self, ApiError> {
        let PathOf(queue) = PathOf::from_request_parts(request, gateway).await?;
        let gateway = gateway.clone();
        Ok(Self { gateway, queue })
    }
}

impl Describe for ReceiptErrors {}

impl ReceiptErrors {
    /// Awaits the handler of a group's route. If the receipt is from another queue and the path's queue does not exist,
    /// answers `no_queue`. A worker treats `receipt_expired` as routine, so it would never notice a mistyped name.
    pub(super) async fn explain<T>(
        self,
        handler: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let error = match handler.await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if error.mentions(&Expiry::Foreign.to_string()) {
            let client = self.gateway.messages.running_client()?;
            client
                .find_queue(&self.queue)
                .await?
                .ok_or_else(ApiError::no_queue)?;
        }
        Err(error.for_queue())
    }
}
