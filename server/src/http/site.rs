//! The files of the web page: wasm, script, stylesheet, fonts.
//!
//! The files are part of the executable ([`embedded`]). If `LEPTOS_SITE_ROOT` is set, they come from that folder instead.
//! cargo-leptos sets this variable.

mod embedded;

use std::path::PathBuf;

use axum::{
    Router,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    middleware::{Next, from_fn},
    response::Response,
};
use tower_http::services::ServeDir;
use wiber_app::PageFiles;

pub use self::embedded::EmbeddedFile;
pub(crate) use self::embedded::embed;

/// The `Cache-Control` of a file whose name contains a hash of its content.
const CACHE_FOREVER: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
/// The `Cache-Control` of a file that can change under the same name. The browser must ask before each use whether the
/// cached file is still current.
const REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");

/// The start of the URL paths of wasm, script and stylesheet. An optional hash and the extension follow.
const BUILT_FILES_PREFIX: &str = "/pkg/wiber.";

fn folder() -> Option<PathBuf> {
    let folder = std::env::var_os("LEPTOS_SITE_ROOT")?;
    (!folder.is_empty()).then(|| folder.into())
}

/// Finds the files that the HTML document links to. Logs a warning if the script or the wasm is missing, because the
/// page then cannot update itself.
pub(crate) fn page_files() -> PageFiles {
    let (paths, advice): (Vec<String>, _) = match folder() {
        // An unreadable folder counts as empty, which the warning below reports.
        Some(folder) => (
            (std::fs::read_dir(folder.join("pkg"))
                .into_iter()
                .flatten()
                .flatten())
            .map(|entry| format!("/pkg/{}", entry.file_name().display()))
            .collect(),
            "unset LEPTOS_SITE_ROOT to use the page inside the gateway",
        ),
        None => (
            embedded::paths().map(str::to_owned).collect(),
            "build the gateway with ./dev run, with --release or with WIBER_BUILD_PAGE=1",
        ),
    };
    let find = |extension: &str| {
        let is_wanted = |path: &&String| path.starts_with(BUILT_FILES_PREFIX) && path.ends_with(extension);
        paths.iter().find(is_wanted).cloned()
    };
    let files = PageFiles {
        stylesheet: find(".css").unwrap_or_else(|| format!("{BUILT_FILES_PREFIX}css")),
        script_and_wasm: find(".js").zip(find(".wasm")),
    };
    if files.script_and_wasm.is_none() {
        tracing::warn!("the web page has no wasm and will not update itself: {advice}");
    }
    files
}

/// Returns a service that answers requests for files, and passes all other requests to `no_file`.
pub(super) fn service(no_file: Router) -> Router {
    let files = match folder() {
        Some(folder) => Router::new().fallback_service(
            ServeDir::new(folder)
                .append_index_html_on_directories(false)
                .precompressed_br()
                .precompressed_gzip()
                .call_fallback_on_method_not_allowed(true)
                .fallback(no_file),
        ),
        None => no_file.layer(from_fn(embedded::serve)),
    };
    files.layer(from_fn(set_caching))
}

async fn set_caching(request: Request, next: Next) -> Response {
    let after_name = request.uri().path().strip_prefix(BUILT_FILES_PREFIX);
    let is_hashed = after_name.is_some_and(|rest| rest.contains('.'));
    let mut response = next.run(request).await;
    let status = response.status();
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        let value = if is_hashed { CACHE_FOREVER } else { REVALIDATE };
        response.headers_mut().insert(header::CACHE_CONTROL, value);
    }
    response
}
