//! The web page: renders the app on the server. Its scripts, styles and fonts come from [`site`].
//!
//! A path that is neither a file nor a page gets the status 404. Browsers get the app's "not found" page with it, and
//! scripts get a JSON error.

use axum::{
    Router,
    extract::{Request, State},
    http::{Method, StatusCode, header, request::Parts},
    middleware::from_fn_with_state,
    response::{Html, IntoResponse, Response},
    routing::get,
};
use leptos::{
    config::LeptosOptions,
    nonce::{provide_nonce, use_nonce},
    prelude::{Owner, RenderHtml as _, provide_context, use_context},
};
use leptos_axum::{
    LeptosRoutes as _, ResponseOptions, generate_route_list, render_app_to_stream_with_context,
};

use wiber_app::{App, foot::GatewayCommit, player_document, prefix::Prefix, rest::Answers, shell};

use super::{
    access::provide_service, headers::page_policy, prefix::provide_prefix, rest::no_such_path, site,
};
use crate::request::GatewayState;

/// Returns the options of Leptos. If cargo-leptos runs the gateway, it passes the options for live reload in the
/// environment.
pub(crate) fn options() -> LeptosOptions {
    if std::env::var_os("LEPTOS_OUTPUT_NAME").is_some()
        && let Ok(config) = leptos::config::get_config_from_env()
    {
        return config.leptos_options;
    }
    LeptosOptions::builder().output_name("wiber").build()
}

/// Returns the routes of pages and server functions. The pages get their data from `api`.
pub(super) fn routes(gateway: &GatewayState, api: Router) -> Router<GatewayState> {
    let options = gateway.leptos.clone();
    let files = gateway.page_files.clone();
    let no_file = Router::new().fallback(not_found).with_state(gateway.clone());
    let state = gateway.clone();
    Router::new()
        .leptos_routes_with_context(
            gateway,
            generate_route_list(App),
            move || provide_page_contexts(&state),
            move || shell(options.clone(), &files),
        )
        .route_layer(from_fn_with_state(api, super::page_data::render_with_data))
        .route_layer(axum::middleware::from_fn(super::functions::released::check))
        .route("/player.html", get(static_player))
        .fallback_service(site::service(no_file))
}

/// Serves the HTML page that plays recordings without a gateway. The manual's website hosts a copy of this page.
async fn static_player(State(gateway): State<GatewayState>) -> Response {
    Owner::new_root(None).with(|| {
        provide_nonce();
        provide_context(Prefix(".".to_owned()));
        let policy = use_nonce().and_then(|nonce| page_policy(&nonce));
        let headers = policy.map(|policy| [(header::CONTENT_SECURITY_POLICY, policy)]);
        (headers, Html(player_document(&gateway.page_files).to_html())).into_response()
    })
}

/// Gives the app's components and server functions access to the cluster, and sets the page's content security policy.
fn provide_page_contexts(gateway: &GatewayState) {
    provide_context(GatewayCommit(gateway.commit));
    provide_service(gateway);
    provide_prefix();
    provide_context(wiber_app::role::IsPlayground(
        std::env::var_os(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_some(),
    ));
    provide_context(wiber_app::role::ServesUsers(gateway.app_figures.is_some()));
    if let Some(answers) = use_context().and_then(|mut parts: Parts| parts.extensions.remove::<Answers>()) {
        provide_context(answers);
    }
    if let (Some(response), Some(nonce)) = (use_context::<ResponseOptions>(), use_nonce())
        && let Some(policy) = page_policy(&nonce)
    {
        response.insert_header(header::CONTENT_SECURITY_POLICY, policy);
    }
}

/// Answers an unknown path: browsers get the app's "not found" page, scripts a JSON error.
async fn not_found(State(gateway): State<GatewayState>, request: Request) -> Response {
    let accepts = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    if request.method() != Method::GET || !accepts.is_some_and(|accept| accept.contains("text/html")) {
        return no_such_path(request.uri().path()).into_response();
    }
    let state = gateway.clone();
    let options = gateway.leptos.clone();
    let render = render_app_to_stream_with_context(
        move || provide_page_contexts(&state),
        move || shell(options.clone(), &gateway.page_files),
    );
    let mut response = render(request).await;
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}
