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

/// Returns a router that serves `routes` and their description.
pub(crate) fn with_description(
    routes: Routes<GatewayState>,
    security: &Security<'_>,
) -> Router<GatewayState> {
    let Routes {
        router,
        mut described,
    } = routes
        .add(
            openapi,
            Route::get("/api/openapi.json", "get_openapi")
                .summary(Section::Gateway, "Get the OpenAPI document"),
        )
        .add(
            docs,
            Route::get("/api/docs", "get_docs").summary(Section::Gateway, "Show the API reference"),
        );
    described.extend(dashboard::functions());
    described.extend(dashboard::pages());
    described.extend(login_routes());
    let document = document(&described, security);
    let reference = reference::content(&described, &document);
    router.layer(Extension(Arc::new(Description { document, reference })))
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
