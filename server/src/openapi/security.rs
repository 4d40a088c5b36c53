//! Describes tokens, roles and the login.

use axum::response::Html;
use serde_json::{Value, json};
use wiber_api::role::UserRole;

use super::{Describe, Route, Routes, Section};
use crate::request::GatewayState;

/// The facts about access control that the description needs.
pub(crate) struct Security<'a> {
    /// The path prefix of the gateway's public URL. Empty if there is none.
    pub(crate) prefix: &'a str,
    pub(crate) cookie_name: String,
    /// Whether requests from the gateway's own machine need no token.
    pub(crate) trusts_loopback: bool,
}

impl Security<'_> {
    pub(super) fn schemes(&self) -> Value {
        json!({
            "bearer": {"type": "http", "scheme": "bearer", "description": "A token of `wiber-gateway --show-tokens`."},
            "cookie": {
                "type": "apiKey",
                "in": "cookie",
                "name": self.cookie_name,
                "description": "The token of a browser. The name ends in the port that the browser uses.",
            },
        })
    }

    /// Returns the alternative security requirements of `route`. An empty object stands for a request without a token.
    pub(super) fn requirements(&self, route: &Route) -> Vec<Value> {
        if route.section == Section::Login {
            return Vec::new();
        }
        let role = route.role.name();
        let mut ways = vec![json!({"bearer": [role]}), json!({"cookie": [role]})];
        ways.extend(self.trusts_loopback.then(|| json!({})));
        ways
    }
}

/// Returns the routes that the access check answers itself.
pub(super) fn login_routes() -> Routes<GatewayState> {
    Routes::new(Section::Login)
        .declare(UserRole::Look, "GET /login")
        .summary("page_login", "Show the login page")
        .with_description_part(Html::<String>::describe)
        .declare(UserRole::Look, "POST /login")
        .summary("log_in", "Log in")
        .with_description_part(|operation| {
            let fields = json!({
                "token": {"type": "string", "description": "A token, or a link that contains one."},
                "next": {"type": "string", "description": "The path to open afterwards."},
            });
            let form = json!({"type": "object", "required": ["token"], "properties": fields});
            operation.set_body("application/x-www-form-urlencoded", &form);
            operation.add_status(303, "Sets the cookie and redirects to `next`.");
            for status in [401, 413] {
                operation.add_status(status, "The login page, with the reason.");
            }
        })
        .declare(UserRole::Look, "POST /logout")
        .summary("log_out", "Log out")
        .with_description_part(|operation| {
            operation.add_status(303, "Deletes the cookie and redirects to the dashboard.");
        })
}
