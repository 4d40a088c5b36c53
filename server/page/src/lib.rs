//! The files of the web page: wasm, scripts, stylesheet and fonts. The build script in `build/` makes them.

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

pub static FILES: &[EmbeddedFile] = include!(concat!(env!("OUT_DIR"), "/site.rs"));
