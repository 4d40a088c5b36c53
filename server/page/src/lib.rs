//! The files of the web page: wasm, scripts, stylesheet and fonts. The build script in `build/` makes them.

use wiber_gateway::EmbeddedFile;

pub static FILES: &[EmbeddedFile] = include!(concat!(env!("OUT_DIR"), "/site.rs"));
