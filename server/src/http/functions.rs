//! Serves the server functions: each call is passed on to the handler of its REST route.

pub(super) mod released;

use std::sync::Arc;

use axum::{Router, body::Body, extract::State, http::request::Parts, response::Response, routing::post};
use tower::ServiceExt as _;
use wiber_api::words::percent_encode;

use super::{access::inner_request, body::RawBody};
use crate::{
    openapi::Function,
    request::{ApiError, Arguments, GatewayState, Params, TextRule},
};

/// The rule for a name that must fit into a path. Each route checks its own, lower limit.
const PATH_NAME_RULE: TextRule = ("a name", |text| (1..=4_096).contains(&text.len()));

pub(super) fn routes(functions: Vec<Function>, rest: &Router) -> Router<GatewayState> {
    functions
        .into_iter()
        .map(Arc::new)
        .fold(Router::new(), |router, function| {
            router.route(
                &function.path,
                post(call).with_state((function.clone(), rest.clone())),
            )
        })
}

async fn call(
    State((function, rest)): State<(Arc<Function>, Router)>,

    head: Parts,
    RawBody(body): RawBody,
) -> Result<Response, ApiError> {
    if head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(ApiError::invalid(
            "A server function takes no query: send its arguments as a JSON object in the body.",
        ));
    }
    let keys: Vec<&str> = function.keys.iter().map(String::as_str).collect();
    let arguments = Params::from_json(if body.is_empty() { b"{}" } else { &body }, &keys)?;
    arguments.check_names(&keys, false)?;
    let fill = |part: &str| match part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) {
        Some(name @ "offset") => arguments.required_number(name).map(|offset| offset.to_string()),
        Some(name) => {
            Params::given(name, arguments.text_that(name, PATH_NAME_RULE)?).map(|text| percent_encode(&text))
        }
        None => Ok(part.to_owned()),
    };
    let path = function
        .route
        .split('/')
        .map(fill)
        .collect::<Result<Vec<_>, _>>()?;
    let mut request = inner_request(&head.extensions)
        .expect("the access check has accepted the request")
        .method(&function.method)
        .uri(path.join("/"))
        .extension(Arguments(Arc::new(arguments)))
        .body(Body::empty())
        .expect("short, encoded names make a valid path");
    *request.headers_mut() = head.headers;
    let Ok(response) = rest.oneshot(request).await;
    Ok(response)
}
