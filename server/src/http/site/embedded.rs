//! Serves the files that `wiber_page` has put into the executable.

use std::{
    io::Read as _,
    sync::{LazyLock, OnceLock},
};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use flate2::read::GzDecoder;

/// A file of the web page.
pub struct EmbeddedFile {
    /// The URL path, such as `/favicon.svg`.
    pub path: &'static str,
    pub content_type: &'static str,
    /// A hash of the content.
    pub hash: &'static str,
    /// The uncompressed content. `None` if the file has compressed forms. Few clients need uncompressed files, and
    /// embedding them would add 4 MB to the program.
    pub plain: Option<&'static [u8]>,
    /// The compressed forms with their `Content-Encoding`, the preferred one first.
    pub compressed: &'static [(&'static str, &'static [u8])],
}

static FILES: OnceLock<&[EmbeddedFile]> = OnceLock::new();

/// Sets the files to serve. Only the first call counts.
pub(crate) fn embed(files: &'static [EmbeddedFile]) {
    FILES.get_or_init(|| files);
}

fn files() -> &'static [EmbeddedFile] {
    FILES.get().copied().unwrap_or_default()
}

pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    files().iter().map(|file| file.path)
}

/// Answers a request for an embedded file. Passes any other request on.
pub(super) async fn serve(request: Request, next: Next) -> Response {
    match files().iter().find(|file| file.path == request.uri().path()) {
        Some(file) if matches!(*request.method(), Method::GET | Method::HEAD) => {
            file_response(file, request.headers())
        }
        _ => next.run(request).await,
    }
}

fn file_response(file: &EmbeddedFile, asked: &HeaderMap) -> Response {
    // Use a weak `ETag`, because the same tag is sent for every compression of the file.
    let tag = format!("W/\"{}\"", file.hash);
    let caching = [(header::ETAG, tag.as_str()), (header::VARY, "accept-encoding")];
    if header_items(asked, header::IF_NONE_MATCH).any(|cached| cached == tag) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    let content_type = [(header::CONTENT_TYPE, file.content_type)];
    match file
        .compressed
        .iter()
        .find(|(encoding, _)| accepts(asked, encoding))
    {
        Some(&(encoding, bytes)) => (
            caching,
            content_type,
            [(header::CONTENT_ENCODING, encoding)],
            bytes,
        )
            .into_response(),
        None => (caching, content_type, uncompressed_content(file)).into_response(),
    }
}

/// Returns the uncompressed content of a file. The file is decompressed only once, when the first client that accepts
/// no compression requests it.
fn uncompressed_content(file: &EmbeddedFile) -> &'static [u8] {
    static UNPACKED: LazyLock<Vec<OnceLock<Vec<u8>>>> =
        LazyLock::new(|| vec![OnceLock::new(); files().len()]);
    let unpack = || {
        let packed = file.compressed.iter().find(|(encoding, _)| *encoding == "gzip");
        let mut content = Vec::new();
        GzDecoder::new(packed.expect("a file has its content or gzip").1)
            .read_to_end(&mut content)
            .expect("the build has packed the file");
        content
    };
    file.plain.unwrap_or_else(|| {
        let at = files().iter().position(|other| other.path == file.path);
        UNPACKED[at.expect("the file is embedded")].get_or_init(unpack)
    })
}

/// Returns whether `Accept-Encoding` names `encoding` with a weight above 0.
fn accepts(asked: &HeaderMap, encoding: &str) -> bool {
    header_items(asked, header::ACCEPT_ENCODING).any(|item| {
        let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse::<f32>();
        name.trim().eq_ignore_ascii_case(encoding) && weight.is_ok_and(|weight| weight > 0.0)
    })
}

/// Returns the items of a header whose value is a comma-separated list.
fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}
