//! The files of the web page: wasm, scripts, stylesheet and fonts. The build script in `build/` makes them.

pub struct EmbeddedFile {
    /// The URL path, such as `/favicon.svg`.
    pub path: &'static str,
    pub content_type: &'static str,
    /// A hash of `plain`.
    pub hash: &'static str,
    pub plain: &'static [u8],
    /// The compressed forms with their `Content-Encoding`, the preferred one first.
    pub compressed: &'static [(&'static str, &'static [u8])],
}

pub static FILES: &[EmbeddedFile] = include!(concat!(env!("OUT_DIR"), "/site.rs"));
