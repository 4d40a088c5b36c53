//! The login page. It contains its styles and its font, because a browser without a token cannot load any file.

use std::sync::LazyLock;

use axum::{
    http::header,
    response::{Html, IntoResponse, Response},
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use leptos::{nonce::Nonce, prelude::*};
use wiber_api::role::UserRole;
use wiber_app::theme::BEFORE_PAINT;

static STYLE: LazyLock<String> = LazyLock::new(|| {
    let font = include_bytes!("../../../../style/public/fonts/charis-sil-latin-400-normal.woff2");
    format!(
        "@font-face {{ font-family: 'Charis SIL'; src: url(data:font/woff2;base64,{}) }}\n{}{}{}{}",
        BASE64_STANDARD.encode(font),
        include_str!("../../../../style/tokens.css"),
        include_str!("../../../../style/base.css"),
        include_str!("../../../../style/lede.css"),
        include_str!("../../../../style/login.css"),
    )
});

/// The content of the login page.
pub(super) struct LoginPage<'a> {
    pub(super) prefix: &'a str,
    /// The browser's current role, if it is already logged in.
    pub(super) role: Option<UserRole>,
    /// Why the request was refused.
    pub(super) problem: Option<&'a str>,
    /// The path to open after the login, without the gateway's path prefix.
    pub(super) next: &'a str,
}

impl IntoResponse for LoginPage<'_> {
    fn into_response(self) -> Response {
        let nonce = Nonce::new();
        let policy = format!(
            "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; font-src data:; \
             img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
        );
        let (style, content) = (&*STYLE, self.content().to_html());
        let document = format!(
            r#"<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Log in · Wiber</title>
<link rel="icon" href="data:,">
<script nonce="{nonce}">{BEFORE_PAINT}</script>
<style nonce="{nonce}">{style}</style>
{content}
</html>"#
        );
        ([(header::CONTENT_SECURITY_POLICY, policy)], Html(document)).into_response()
    }
}

impl LoginPage<'_> {
    fn content(&self) -> impl IntoView + use<> {
        let prefix = self.prefix;
        let problem = self
            .problem
            .map(|problem| view! { <p class="alarm" role="alert">{problem.to_owned()}</p> });
        let log_out = self.role.map(|_| {
            view! {
                <form method="post" action=format!("{prefix}/logout")>
                    <a href=format!("{prefix}/")>"Back to the cluster"</a>
                    <button class="btn">"Log out"</button>
                </form>
            }
        });
        view! {
            <main class="login">
                <h1>"Log in to Wiber"</h1>
                <p>{self.role.map_or("Paste a token or a login link.", UserRole::explanation)}</p>
                {problem}
                <form method="post" action=format!("{prefix}/login")>
                    <input type="hidden" name="next" value=self.next.to_owned() />
                    <label for="token">"Token"</label>
                    <input id="token" name="token" type="password" autocomplete="current-password" required autofocus />
                    <button class="btn primary">"Log in"</button>
                </form>
                <p class="small">
                    "Ask the cluster’s operator for a link. On the gateway’s machine, "
                    <code>"wiber-gateway --show-tokens"</code>
                    " prints one for each role."
                </p>
                {log_out}
            </main>
        }
    }
}
