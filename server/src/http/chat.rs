//! Gives each of the backend's rows in the table of calls the route `POST /api/chat/{call}`.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{FromRequest, Request as HttpRequest, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use schemars::SchemaGenerator;
use serde_json::json;
use wiber_api::role::UserRole;
use wiber_protocol::chat::calls::{Call, ForBackend, Role};

use super::{body::RawBody, rooms::change_error};
use crate::{
    openapi::{Describe, Operation, Routes, Section},
    request::{ApiError, Arguments, CALLS_PATH, GatewayState, IsRoutine, NoParams, Params, QueryOf, call_at},
};

/// The calls for which the reference recommends another route.
const USUAL_ROUTES: [(&str, &str); 6] = [
    ("messages", "GET /api/chat/messages"),
    ("blocks", "GET /api/users/{user}/blocks"),
    ("room", "GET /api/rooms/{room}"),
    ("set_room", "PUT /api/rooms/{room}"),
    ("unread_total", "GET /api/users/{user}/unread_total"),
    ("export", "GET /api/chat/export"),
];

pub(super) fn routes() -> Routes<GatewayState> {
    Call::of_backend().fold(Routes::new(Section::Messages), |routes, (call, rules)| {
        let request = format!("POST {CALLS_PATH}{}", call.name);
        let schema = (call.arguments)(&mut SchemaGenerator::default());
        let properties = schema.get("properties").and_then(|all| all.as_object());
        let keys: Vec<String> = properties
            .into_iter()
            .flat_map(|all| all.keys().cloned())
            .collect();
        let handler = move |State(gateway): State<GatewayState>,
                            Extension(role): Extension<UserRole>,
                            _: QueryOf<NoParams>,
                            body: CallBody| async move {
            let params = body.read(&keys)?;
            serve(&gateway, (call, rules), role, &params).await
        };
        let routes = match rules.role {
            Role::Publish | Role::OperateWithoutUser => routes.for_publish(&request, handler),
            Role::Operate => routes.for_operate(&request, handler),
        };
        let routes = routes
            .summary(rules.operation, rules.summary)
            .errors(&[404, 409, 504, 507]);
        match USUAL_ROUTES.iter().find(|(name, _)| *name == call.name) {
            Some((_, usual)) => routes.other_way_of(usual),
            None => routes,
        }
    })
}

async fn serve(
    gateway: &GatewayState,
    (call, rules): (&Call, ForBackend),
    role: UserRole,
    params: &Params,
) -> Result<Response, ApiError> {
    let request = call
        .ask_as_backend(params.to_json().as_bytes())
        .map_err(|unfit| {
            // Drop the line and column, which refer to the rewritten JSON and not to the client's text.
            let reason = unfit.to_string();
            let reason = reason
                .rsplit_once(" at line ")
                .map_or(&*reason, |(reason, _)| reason);
            ApiError::invalid(format!("Wrong arguments: {reason}."))
        })?;
    let is_routine = rules.role == Role::OperateWithoutUser && params.text("user")?.is_some();
    if rules.role == Role::OperateWithoutUser && !is_routine && role != UserRole::Operate {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "The role publish does this only in the name of a user: give `user`, or use a token of the role operate.",
        ));
    }
    let is_change = request.is_change();
    let response = match gateway.messages.running_client()?.make_request(request).await {
        Ok(response) => response,
        Err(error) if is_change => return Err(change_error(error)),
        Err(error) => return Err(error.into()),
    };
    Ok((Extension(IsRoutine(is_routine)), Json(response)).into_response())
}

/// The arguments of a call, from a server function or in the request's body.
enum CallBody {
    Passed(Arguments),
    Raw(RawBody),
}

impl CallBody {
    fn read(self, keys: &[String]) -> Result<Arc<Params>, ApiError> {
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        match self {
            Self::Passed(Arguments(params)) => Ok(params),
            Self::Raw(RawBody(json)) => {
                let params = Params::from_json(&json, &keys)?;
                params.check_names(&keys, false)?;
                Ok(Arc::new(params))
            }
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for CallBody {
    type Rejection = ApiError;

    async fn from_request(mut request: HttpRequest, state: &S) -> Result<Self, ApiError> {
        match request.extensions_mut().remove() {
            Some(arguments) => Ok(Self::Passed(arguments)),
            None => RawBody::from_request(request, state).await.map(Self::Raw),
        }
    }
}

impl Describe for CallBody {
    fn describe(operation: &mut Operation<'_>) {
        let (call, rules) = call_at(operation.rest_path()).expect("the route is that of a call");
        let arguments = json!((call.arguments)(operation.generator));
        operation.set_body("application/json", &arguments);
        let answer = json!((rules.answer)(operation.generator));
        operation.add_answer("application/json", &answer);
    }
}
