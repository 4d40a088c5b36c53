//! The document around the content of a page: the dashboard's header and styles.

use std::convert::Infallible;

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, header, request::Parts},
    response::{Html, IntoResponse, Response},
};
use leptos::{nonce::Nonce, prelude::*};
use url::form_urlencoded::Serializer;
use wiber_app::{head::brand, pages::PAGES, prefix::Prefix, role::UserRole, theme::BEFORE_PAINT};

use crate::{
    http::headers::page_policy,
    openapi::{Describe, Operation},
    reach::Grant,
    request::{ApiError, GatewayState},
};

/// What a page needs to know about its request.
pub(super) struct Layout {
    prefix: String,
    stylesheet: String,
    /// The role of the user's token. `None` for a user who needs no token.
    role: Option<UserRole>,
}

impl FromRequestParts<GatewayState> for Layout {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, gateway: &GatewayState) -> Result<Self, Infallible> {
        Ok(Self {
            prefix: parts
                .extensions
                .get()
                .map_or_else(String::new, |Prefix(prefix)| prefix.clone()),
            stylesheet: gateway.page_files.stylesheet.clone(),
            role: parts.extensions.get().map(|grant: &Grant| grant.role),
        })
    }
}

impl Describe for Layout {}

/// An answer for a browser. Its errors are HTML, too.
pub(super) struct Shown(pub(super) Response);

impl IntoResponse for Shown {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Describe for Shown {
    fn describe(operation: &mut Operation<'_>) {
        Html::<String>::describe(operation);
        for status in [403, 404, 409, 422, 503, 504] {
            operation.status(status, "The answer explains the problem.");
        }
    }
}

impl Layout {
    pub(super) fn may_delete(&self) -> bool {
        self.role.is_none_or(|role| role == UserRole::Operate)
    }

    /// Returns the address under which a browser reaches `path`. Empty parameters are left out.
    pub(super) fn link(&self, path: &str, query: &[(&str, &str)]) -> String {
        let given = query.iter().filter(|(_, value)| !value.is_empty());
        let query = Serializer::new(String::new()).extend_pairs(given).finish();
        let mark = if query.is_empty() { "" } else { "?" };
        format!("{}{path}{mark}{query}", self.prefix)
    }

    /// Returns the whole page. A `problem` follows the content and sets the status.
    pub(super) fn page(&self, title: &'static str, content: AnyView, problem: Option<ApiError>) -> Shown {
        let nonce = Nonce::new();
        let policy = page_policy(&nonce).map(|policy| [(header::CONTENT_SECURITY_POLICY, policy)]);
        let status = problem.as_ref().map_or(StatusCode::OK, ApiError::status);
        let document = view! {
            <!DOCTYPE html>
            <html lang="en">
                <head>
                    <meta charset="utf-8" />
                    <meta name="viewport" content="width=device-width, initial-scale=1" />
                    <title>{format!("{title} · Wiber")}</title>
                    <script nonce=nonce.to_string()>{BEFORE_PAINT}</script>
                    <link rel="stylesheet" href=self.link(&self.stylesheet, &[]) />
                    <link rel="icon" href=self.link("/favicon.svg", &[]) type="image/svg+xml" />
                </head>
                <body>
                    {self.header()}
                    <main class="topics">
                        {content}
                        {problem.map(|problem| view! { <p class="alarm" role="alert">{problem.into_detail()}</p> })}
                    </main>
                </body>
            </html>
        };
        Shown((status, policy, Html(document.to_html())).into_response())
    }

    fn header(&self) -> AnyView {
        let role_note = self.role.map(|role| {
            view! {
                <aside class="role-note">
                    {role.explanation()}
                    <a href=self.link("/login", &[])>"Change role or log out"</a>
                </aside>
            }
        });
        view! {
            <div class="head-wrap">
                <header class="head">
                    {brand(self.link("/", &[]))}
                    <nav class="places" aria-label="Pages">
                        {PAGES.map(|(_, path, name)| view! { <a href=self.link(path, &[])>{name}</a> })}
                        <a href=self.link("/topics", &[]) aria-current="page">"Topics"</a>
                    </nav>
                </header>
            </div>
            {role_note}
        }
        .into_any()
    }
}
