//! The routes `/api/openapi.json` and `/api/docs`.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    http::{HeaderName, header},
    response::Html,
};
use leptos::nonce::Nonce;
use serde_json::Value;

use super::{
    Route, Routes, Section, Security, dashboard, document::document, reference, security::login_routes,
};
use crate::request::GatewayState;

struct Description {
    document: Value,
    /// The content of the reference page, as HTML.
    reference: String,
}

/// Returns a router that serves `routes` and their description. Also returns all routes of the gateway.
pub(crate) fn with_description(
    routes: Routes<GatewayState>,
    security: &Security<'_>,
) -> (Router<GatewayState>, Arc<[Route]>) {
    let routes = routes
        .section(Section::Gateway)
        .for_look("GET /api/openapi.json", openapi)
        .summary("get_openapi", "Get the OpenAPI document")
        .for_look("GET /api/docs", docs)
        .summary("get_docs", "Show the API reference")
        .merge(dashboard::functions())
        .merge(dashboard::pages())
        .merge(login_routes());
    let document = document(&routes.described, security);
    let reference = reference::content(&routes.described, &document);
    let description = Extension(Arc::new(Description { document, reference }));
    (routes.router.layer(description), routes.described.into())
}

async fn openapi(Extension(description): Extension<Arc<Description>>) -> Json<Value> {
    Json(description.document.clone())
}

async fn docs(
    Extension(description): Extension<Arc<Description>>,
) -> ([(HeaderName, String); 1], Html<String>) {
    let nonce = Nonce::new();
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src 'self'; \
         font-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    );
    let page = reference::page(&description.reference, &nonce);
    ([(header::CONTENT_SECURITY_POLICY, policy)], Html(page))
}
